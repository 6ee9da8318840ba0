//! The databases and backups of each release still open. `cli/tests/fixtures/record` made them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

fn fixture(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/fixtures").join(release).join(name)
}

/// A portal that serves a copy of a release's data.
struct Portal {
    process: Child,
    dir: TempDir,
    address: String,
    release: &'static str,
}

impl Portal {
    fn from_database(release: &'static str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let unpacked = Command::new("gzip")
            .arg("-dc")
            .arg(fixture(release, "portal/portal.sqlite.gz"))
            .stdout(File::create(dir.path().join("portal.sqlite")).expect("a file"))
            .status();
        assert!(unpacked.expect("gzip runs").success());
        Self::start(release, dir)
    }

    fn from_backup(release: &'static str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut restore = Command::new(env!("CARGO_BIN_EXE_trine-portal"));
        restore.env_clear().args(["restore", "--dir"]).arg(dir.path());
        let output = restore.arg(fixture(release, "portal.backup")).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        Self::start(release, dir)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(fixture(self.release, name)).expect("a fixture")
    }

    fn start(release: &'static str, dir: TempDir) -> Self {
        // It starts only if the passphrase opens the stored firm key.
        let process = Command::new(env!("CARGO_BIN_EXE_trine-portal"))
            .env_clear()
            .env("TRINE_VENDOR_PASSPHRASE", "development")
            .args(["--json", "serve", "--listen", "127.0.0.1:0", "--dir"])
            .arg(dir.path())
            .stdout(Stdio::piped())
            .spawn();
        let mut portal =
            Self { process: process.expect("it runs"), dir, address: String::new(), release };
        let stdout = BufReader::new(portal.process.stdout.take().expect("stdout is piped"));
        let ready = stdout.lines().next().expect("the portal starts").expect("a line");
        let ready: Value = serde_json::from_str(&ready).expect("JSON");
        portal.address = ready["url"].as_str().expect("a URL").replace("http://", "");
        portal
    }

    /// Sends a request without a body, such as `GET /v1/tickets`, with the recorded API key.
    fn call(&self, request: &str) -> Value {
        self.call_with(request, &self.read("portal.key"))
    }

    /// The recorded key may not read reports or customers, so this makes one that may.
    fn get_with_new_key(&self, path: &str) -> Value {
        let output = Command::new(env!("CARGO_BIN_EXE_trine-portal"))
            .env_clear()
            .args([
                "key",
                "reports",
                "--scope",
                "reports:read,customers:read,tickets:read",
                "--dir",
            ])
            .arg(self.dir.path())
            .output();
        let key = String::from_utf8(output.expect("it runs").stdout).expect("a key");
        self.call_with(&format!("GET /v1/{path}"), &key)
    }

    fn call_with(&self, request: &str, key: &str) -> Value {
        let address = &self.address;
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {}\r\n", key.trim());
        let mut stream = TcpStream::connect(address).expect("a connection");
        write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n").expect("it is sent");
        let reply = io::read_to_string(stream).expect("a reply");
        assert_eq!(reply.split(' ').nth(1), Some("200"), "{request}: {reply}");
        serde_json::from_str(reply.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
    }

    /// The oldest item of a list. Later ones can depend on today's date.
    fn oldest(&self, path: &str) -> Value {
        let list = self.call(&format!("GET /v1/{path}"));
        list["items"].as_array().and_then(|items| items.last()).expect("an item").clone()
    }
}

impl Drop for Portal {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn both(release: &'static str) -> [Portal; 2] {
    [Portal::from_database(release), Portal::from_backup(release)]
}

#[test]
fn the_database_of_0_1_1_opens() {
    let portal = Portal::from_database("0.1.1");
    assert_serves_its_catalog_tickets_and_licenses(&portal);
    assert_eq!(portal.oldest("products?q=VIEW-1")["unrestricted"], true);
}

#[test]
fn the_database_and_backup_of_0_1_2_open() {
    for portal in both("0.1.2") {
        assert_serves_its_catalog_tickets_and_licenses(&portal);
        let product = portal.oldest("products?q=VIEW-1");
        assert_eq!([&product["unrestricted"], &product["unrestricted_keys"]], [false, false]);
        assert_eq!(portal.oldest("tickets?reference=hosted")["terms"]["hosted"], "enterprise");
        assert_eq!(portal.get_with_new_key("devices")["items"][0]["name"], "laptop");
    }
}

#[test]
fn the_databases_and_backups_since_0_1_3_open() {
    for portal in ["0.1.3", "0.1.4", "0.1.5"].into_iter().flat_map(both) {
        assert_serves_its_catalog_tickets_and_licenses(&portal);
        assert_eq!(portal.oldest("tickets?reference=hosted")["terms"]["hosted"], "enterprise");
        assert_eq!(portal.get_with_new_key("devices")["items"][0]["name"], "laptop");
        assert_eq!(portal.oldest("products?q=TRIAL-1")["public_trial"], true);
        let pool = portal.oldest("tickets?reference=pool");
        assert_eq!(pool["terms"]["prices"], json!({"viewer": 5}));
        assert_eq!(pool["terms"]["fields"], json!({"tier": "gold"}));
        assert_eq!(pool["metadata"], json!({"order": "42"}));
        let customer = portal.get_with_new_key(&format!("customers/{}", pool["customer_id"]));
        assert_eq!(customer["metadata"], json!({"region": "north"}));
    }
}

#[test]
fn the_instructions_limits_and_trials_of_0_1_5_are_kept() {
    for portal in both("0.1.5") {
        let product = portal.oldest("products?q=DESK-1");
        assert_eq!(product["activation_instructions"], "Choose Help, then Activate.");
        assert_eq!(portal.oldest("tickets?reference=copied")["terms"]["machine_changes"], 3);
        let trials = portal.get_with_new_key("trials?q=TRIAL-1");
        assert_eq!(trials["items"][0]["customer"], "tess@example.com");
    }
}

/// Reports may gain columns, but a recorded day keeps its rows and figures.
#[test]
fn the_books_since_0_1_4_read_as_they_did() {
    for portal in ["0.1.4", "0.1.5"].into_iter().flat_map(both) {
        let days = portal.read("reports/query");
        for report in ["invoice", "sales", "renewals", "changes"] {
            let recorded = portal.read(&format!("reports/{report}.json"));
            let recorded: Value = serde_json::from_str(&recorded).expect("JSON");
            let present = portal.get_with_new_key(&format!("reports/{report}?{}", days.trim()));
            let [recorded, present] =
                [&recorded, &present].map(|it| it["rows"].as_array().expect("rows"));
            assert!(!recorded.is_empty() && recorded.len() == present.len(), "{report}");
            for (before, now) in recorded.iter().zip(present) {
                for (column, value) in before.as_object().expect("a row") {
                    assert_eq!(now[column], *value, "{report}, {column}");
                }
            }
        }
    }
}

fn assert_serves_its_catalog_tickets_and_licenses(portal: &Portal) {
    let product = portal.oldest("products?q=VIEW-1");
    assert_eq!(product["name"], "viewer");
    assert_eq!(product["allowed"]["seats"], "1..100");

    let ticket = portal.oldest("tickets?reference=activated");
    assert_eq!([&ticket["customer"], &ticket["delivery"]], ["Example Ltd", "confirmed"]);
    assert_eq!(ticket["terms"]["seats"], 20);
    let fetched = portal.call(&format!("POST /v1/tickets/{}/license", ticket["id"]));
    assert_eq!(fetched["license"], portal.read("portal.license"));
    let site = portal.oldest(&format!("tickets/{}/activations", ticket["id"]));
    assert_eq!([&site["cluster"], &site["delivery"]], [&ticket["cluster"], &ticket["delivery"]]);
    let sales = portal.get_with_new_key("reports/sales");
    let first_line = |ticket: &Value| {
        let mut rows = sales["rows"].as_array().expect("rows").iter();
        let line = rows.find(|it| it["ticket_id"] == ticket["id"]).expect("a line");
        json!([line["kind"], line["quantity"], line["units"]])
    };
    assert_eq!(first_line(&ticket), json!(["sale", 20, null]));

    let subscription = portal.oldest("tickets?reference=yearly");
    assert_eq!(subscription["terms"]["subscription"], "anniversary");
    let period = portal.oldest(&format!("tickets/{}/periods", subscription["id"]));
    assert_eq!(period["starts_on"], subscription["starts_on"]);

    let solver = portal.oldest("products?q=solver");
    let imported = portal.oldest(&format!("tickets?product_id={}", solver["id"]));
    assert_eq!([&imported["terms"]["seats"], &imported["terms"]["units"]], [20, 100]);
    assert_eq!(first_line(&imported), json!(["import", 20, 100]));
}
