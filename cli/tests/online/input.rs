//! Files and values as people save and type them.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use admin::connection::Connection;
use admin::context::Purpose;
use devcluster::Server;

use super::caller::{Caller, eventually};
use super::cluster::{Cluster, prepared, word};
use super::shared::shared;

/// A way of saving text.
type Save = fn(&str) -> Vec<u8>;

fn with_bom(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").into_bytes()
}

/// As `>` writes in Windows PowerShell.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn mailed(text: &str) -> Vec<u8> {
    utf16(&format!("You wrote:\n> {}\nThanks\n", text.replace('\n', "\n> ")))
}

fn resave(path: &Path, save: Save) {
    fs::write(path, save(&fs::read_to_string(path).expect("text"))).expect("saved");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[test]
fn a_cluster_runs_on_files_saved_on_windows_or_from_mail() {
    let dir = tempfile::tempdir().unwrap();
    let servers = prepared(dir.path());
    let layout = servers.layout().clone();
    let root = layout.vendor().join("vendor.root");
    Caller::new(dir.path()).json(&[
        "vendor",
        "convert",
        text(&root),
        "--armor",
        "-o",
        text(&root),
        "--force",
    ]);
    resave(&root, mailed);
    resave(&layout.vendor().join("firm.key"), utf16);
    Server::all().for_each(|server| resave(&layout.config(server), utf16));
    for entry in fs::read_dir(layout.pki()).unwrap() {
        let path = entry.unwrap().path();
        resave(&path, if text(&path).ends_with(".pem") { mailed } else { with_bom });
    }
    let cluster = Cluster::start(servers, Some(dir));
    resave(&layout.context(), utf16);
    cluster.license("cad", 2);
    let caller = cluster.caller();
    let token = word(&caller.json(&["token", "issue", "ci", "--days", "1"]), "token");
    for save in [with_bom, utf16] {
        fs::write(caller.dir().join("token"), save(&token)).unwrap();
        caller.with("TRINE_TOKEN_FILE", "token").json(&["acquire", "cad"]);
    }
    assert_eq!(cluster.held("cad").len(), 2);
}

#[test]
fn a_license_goes_by_mail_with_the_names_and_dates_vendors_use() {
    let cluster = Cluster::single();
    let caller = cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "development");
    let file = |name: &str| caller.dir().join(name);
    let ca =
        word(&caller.json(&["license", "request", "--armor", "-o", "request"]), "ca_fingerprint");
    resave(&file("request"), mailed);
    let issue = |end| {
        let common = ["vendor", "issue", "--request", "request", "--ca-fingerprint", &ca];
        let terms = ["--product", "Signal_Blocks", "--seats", "2", "--expiration", end];
        [&common[..], &terms, &["--hosting", "server", "--armor", "-o", "license", "--force"]]
            .concat()
    };
    let past = caller.run(&issue("31-dec-2020"));
    assert!(past.status.success());
    assert!(
        String::from_utf8_lossy(&past.stderr).contains("2020-12-30 23:59:59 UTC, is in the past")
    );

    let issued = caller.json(&issue("9999-12-31"));
    assert_eq!(issued["expiration"], "9999-12-31T00:00:00Z");
    assert_eq!(issued["expired"], false);
    resave(&file("license"), mailed);
    caller.json(&["license", "install", "license"]);
    assert_eq!(caller.json(&["acquire", "SIGNAL_blocks"])["product"], "signal_blocks");
    assert_eq!(cluster.held("Signal_Blocks").len(), 1);
    caller.json(&["license", "show", "Signal_Blocks"]);
    assert_eq!(caller.refused(3, &["seats", "Signal_Block"]).reason, "UNKNOWN_PRODUCT");

    caller.json(&["vendor", "convert", "license", "-o", "binary"]);
    license::package::Package::decode(&fs::read(file("binary")).unwrap()).expect("the binary form");
    caller.refused(2, &["vendor", "convert", "vendor/firm.key", "-o", "key"]).says(&["secret"]);

    // The API takes the text form too.
    assert!(caller.json(&issue("permanent"))["expiration"].is_null());
    let target = cluster.servers().target(Purpose::Operator);
    let operator = cluster.block_on(Connection::to(target)).unwrap().operator();
    let installed = cluster.block_on(operator.install_license(fs::read(file("license")).unwrap()));
    assert_eq!(installed.unwrap().serial, 3);
}

/// Version 0.1.0 encrypted with the mark, as the variables do here.
#[test]
fn a_marked_passphrase_file_opens_what_was_encrypted_with_or_without_the_mark() {
    for (passphrase, save) in [("long enough", utf16 as Save), ("\u{feff}long enough", with_bom)] {
        let dir = tempfile::tempdir().unwrap();
        let caller = Caller::new(dir.path());
        fs::write(dir.path().join("secret"), save("long enough\n")).unwrap();
        let backup = dir.path().join("backup");
        shared().caller().with("TRINE_BACKUP_PASSPHRASE", passphrase).json(&[
            "cluster",
            "backup",
            text(&backup),
            "--without-containers",
        ]);
        caller.json(&["cluster", "backup", "--verify", "backup", "--passphrase-file", "secret"]);

        caller
            .with("TRINE_VENDOR_PASSPHRASE", passphrase)
            .json(&["vendor", "init", "--name", "ACME", "--firm", "7"]);
        let vendor = vendor::directory::VendorDir::new(dir.path().join("vendor"));
        assert_eq!(vendor.open("long enough").unwrap().certificate().firm().0, 7);
    }
}

#[test]
fn endless_and_huge_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let caller = Caller::new(dir.path()).with("TRINE_BACKUP_PASSPHRASE", "long enough");
    for (name, start) in [("zeros", ""), ("header", "age-encryption.org/v1\n-> ")] {
        let path = dir.path().join(name);
        fs::write(&path, start).unwrap();
        File::options().write(true).open(path).unwrap().set_len(3 << 30).unwrap();
    }
    for file in ["/dev/zero", "zeros", "header"] {
        for server in ["node", "balancer"] {
            caller.refused(2, &[server, "--config", file, "--check"]).says(&[file, "larger than"]);
        }
        let client = caller.with("TRINE_CA", file).with("TRINE_TOKEN_FILE", file);
        client.refused(2, &["--host", "127.0.0.1:1", "seats"]).says(&["TRINE_CA", "larger than"]);
        caller.refused(3, &["cluster", "backup", "--verify", file]).says(&[file]);
    }
}

#[test]
fn an_error_names_where_the_value_came_from() {
    let dir = tempfile::tempdir().unwrap();
    let servers = prepared(dir.path());
    let caller = Caller::new(dir.path()).with("TRINE_CONTEXT", servers.save_context().unwrap());
    let acquire = ["acquire", "cad"];
    let stopped = format!("{}@127.0.0.1", servers.target(Purpose::Operator).hosts[0].port());
    let refusal = caller.with("CODEMETER_HOST", stopped).refused(4, &acquire);
    refusal.says(&["CODEMETER_HOST"]);
    assert!(!refusal.text.contains("TRINE_HOST"), "{}", refusal.text);

    fs::write(dir.path().join("empty"), "").unwrap();
    caller
        .with("TRINE_TOKEN_FILE", "empty")
        .refused(2, &acquire)
        .says(&["TRINE_TOKEN_FILE: empty"]);
    caller.with("TRINE_CONTEXT", "missing").refused(2, &acquire).says(&["TRINE_CONTEXT"]);
    fs::remove_file(servers.layout().pki().join("ca.pem")).unwrap();
    caller.refused(2, &acquire).says(&["`ca` in the context file"]);
    caller.refused(2, &["acquire", "cad", "--ttl", "5M"]).says(&["ambiguous", "5m"]);
}

#[test]
fn a_holder_name_stays_text() {
    let cluster = shared();
    cluster.license("formula", 1);
    let (caller, holder) = (cluster.caller(), "=1+1\u{202e}");
    caller.json(&["acquire", "formula", "--holder", holder]);
    assert_eq!(cluster.held("formula")[0]["holder"], holder);
    assert!(caller.page(&["seats", "formula"]).contains(r"=1+1\u{202e}"));
    let csv = eventually("the grant in the history", || {
        Some(caller.page(&["usage", "--product", "Formula", "--csv"]))
            .filter(|csv| csv.contains("granted"))
    });
    assert!(csv.contains(r",'=1+1\u{202e},"), "{csv}");
}

#[test]
fn check_refuses_the_certificate_of_another_container() {
    let dir = tempfile::tempdir().unwrap();
    let layout = prepared(dir.path()).layout().clone();
    let caller = Caller::new(dir.path());
    let config = layout.config(Server::Node(1));
    caller.json(&["node", "enroll", "--config", text(&config)]);
    caller.json(&["pki", "enroll", "node-1.enroll"]);
    let check = ["node", "--config", text(&config), "--check"];
    caller.json(&check);

    let others = shared().servers().layout().pki();
    for (file, cause) in [
        ("node-2.container.pem", "node 2's"),
        ("node-1.container.pem", "is for container 130-"),
        ("node-1.pem", "not a container certificate"),
    ] {
        fs::copy(others.join(file), layout.pki().join("node-1.container.pem")).unwrap();
        caller.refused(2, &check).says(&["tls.container", cause]);
    }
}

#[test]
fn git_does_not_pick_up_new_keys() {
    let dir = tempfile::tempdir().unwrap();
    let git = |words: &[&str]| Command::new("git").args(words).current_dir(&dir).output();
    if git(&["init"]).is_err() {
        return super::skip("git is not installed");
    }
    let caller = Caller::new(dir.path()).with("TRINE_VENDOR_PASSPHRASE", "long enough");
    caller.json(&["pki", "init"]);
    caller.json(&["vendor", "init", "--name", "ACME", "--firm", "7"]);
    let added = String::from_utf8(git(&["add", "--dry-run", "."]).unwrap().stdout).unwrap();
    assert!(added.contains("ca.pem") && !added.contains(".key"), "{added}");
}
