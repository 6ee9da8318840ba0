//! What the released build stored opens in this one, and its client keeps working.

use std::fs;

use ledger::level::HIGHEST;
use serde_json::Value;
use trine_cli::devcluster::Server;

use crate::caller::{Caller, PATIENCE, eventually};
use crate::cluster::{Cluster, trine, word};
use crate::load::Load;
use crate::released;
use crate::rolling::same_hashes;

/// Runs a command line whose arguments contain no spaces.
fn run(user: &Caller, line: &str) -> Value {
    user.json(&line.split(' ').collect::<Vec<_>>())
}

/// A cluster of the released build whose vendor directory, license and held seat are all
/// the work of the released command line.
struct Site {
    cluster: Cluster,
    old: Caller,
    new: Caller,
    ca: String,
    held: Value,
}

impl Site {
    fn start() -> Self {
        let cluster = released::cluster();
        let new = cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "a vendor's passphrase");
        let old = released::caller(&new);
        let ca = word(&run(&old, "license request -o request"), "ca_fingerprint");
        run(&old, "vendor init --dir acme --name Acme --firm 6000042");
        run(&old, "trust add acme/vendor.root");
        let mut site = Self { cluster, old, new, ca, held: Value::Null };
        site.issue(&site.old, "--dir acme --seats 9 -o 1.license");
        run(&site.old, "license install 1.license");
        site.held = run(&site.old, "acquire cad --ttl 1h");
        site
    }

    fn issue(&self, vendor: &Caller, rest: &str) {
        let ca = &self.ca;
        run(
            vendor,
            &format!("vendor issue --request request --ca-fingerprint {ca} --product cad {rest}"),
        );
    }

    /// Kills all servers, calls `meanwhile` with each node's data directory, and starts
    /// this build.
    fn restart(&self, meanwhile: impl Fn(&std::path::Path)) {
        let mut servers = self.cluster.servers();
        self.cluster.block_on(async {
            for server in Server::all() {
                servers.kill(server).await.expect("it ends");
            }
            for node in Server::NODES {
                meanwhile(&servers.layout().home(node).join("data"));
            }
            servers.use_program(trine());
            servers.start_all().expect("they start");
            servers.until_healthy(&Server::NODES, "/livez", PATIENCE).await.expect("they live");
        });
    }

    fn until_renewed(&self) {
        let renew = ["renew", &word(&self.held, "lease"), "--token", &word(&self.held, "token")];
        eventually("the seat is renewed", || self.old.run(&renew).status.success().then_some(()));
    }

    /// Raises the level to this build's highest, unless the cluster is there already.
    fn raise_level(&self) {
        assert_eq!(run(&self.new, "cluster status")["cluster"]["level"], released::level());
        released::until_ready_for(&self.new, HIGHEST.number());
        assert_eq!(run(&self.new, "cluster upgrade")["level"], HIGHEST.number());
    }
}

#[test]
fn data_directories_licenses_and_vendor_directories_carry_over() {
    let site = Site::start();
    let Site { cluster, old, new, .. } = &site;
    let load = Load::start(cluster, "cad");
    (0..20).for_each(|_| load.go_on("enough entries for a snapshot"));
    load.finish(cluster);
    site.issue(old, "--dir acme --seats 10 -o 2.license");
    run(old, "vendor init --dir own --name Acme --firm 6000042");
    site.issue(old, "--dir own --seats 1000000 --serial 9 --from-scratch -o own.license");
    run(old, "trust add own/vendor.root");
    let history = old.told(&["--last", "10000"]);

    site.restart(|_| {});
    site.until_renewed();
    // A record may gain fields, but keeps those it had.
    let records = new.told(&["--last", "10000"]);
    for (position, before) in history.iter().enumerate() {
        for (field, value) in before.as_object().expect("a record") {
            assert_eq!(records[position].get(field), Some(value), "{field} of {before}");
        }
    }
    let proved = ["run", "cad", "--vendor-root", "acme/vendor.root", "--", "true"];
    if released::level() < 2 {
        assert_eq!(new.refused(3, &proved).reason, "LEVEL_TOO_LOW");
    }
    run(old, "usage verify");
    site.raise_level();
    new.page(&proved);
    run(new, "vendor protect /bin/sh --dir acme --product cad -o program");
    let protected = ["run", "cad", "--protected", "--", "program", "-c", "true"];
    if released::level() < 2 {
        assert_eq!(new.refused(3, &protected).reason, "NO_CONTENT_KEY");
    } else {
        new.page(&protected);
        old.page(&protected);
    }
    assert_eq!(new.refused(3, &["license", "install", "own.license"]).reason, "FIRM_BOUND");
    old.refused(3, &["license", "install", "own.license"]).says(&["trine serve --dir"]);
    assert_eq!(run(new, "license install 2.license")["serving"], true);
    site.issue(new, "--dir acme -o 3.license");
    let installed = run(old, "license install 3.license");
    assert_eq!((&installed["serial"], &installed["serving"]), (&3.into(), &true.into()));
    new.page(&protected);
    same_hashes(cluster);

    old.page(&["run", "cad", "--", "true"]);
    assert_eq!(run(old, "seats cad")["seats"].as_array().map(Vec::len), Some(1));
    assert_eq!(run(old, "license list")["licenses"][0]["serial"], 3);
    assert_eq!(run(old, "cluster status")["cluster"]["level"], HIGHEST.number());
    old.give_back(&site.held);
    run(new, &format!("license remove {} --yes", word(&installed, "license")));
    run(old, "license install 3.license");
    if released::level() < 2 {
        // The history now has details that the release cannot read.
        old.refused(9, &["usage", "verify"]).says(&["feature level"]);
    } else {
        run(old, "usage verify");
    }
    run(new, "usage verify");
    let key = word(&run(old, "cluster backup-key -o key"), "recipient");
    run(old, &format!("cluster backup new.backup --recipient {key}"));
    run(new, "cluster backup --verify new.backup --identity key");
}

#[test]
fn a_backup_of_the_released_build_is_restored() {
    let site = Site::start();
    let Site { cluster, old, new, .. } = &site;
    let key = word(&run(old, "cluster backup-key -o key"), "recipient");
    let borrows = released::level() >= 2;
    if borrows {
        site.issue(old, "--dir acme --borrow 1d -o 2.license");
        run(old, "license install 2.license");
        // The other commands must not find the borrowed seats.
        run(&old.with("TRINE_BORROW_DIR", "laptop"), "borrow cad --for 1d --count 2");
    }
    run(old, &format!("cluster backup old.backup --recipient {key}"));

    site.restart(|data| {
        let container = fs::read(data.join("container")).expect("a container");
        fs::remove_dir_all(data).expect("a data directory");
        fs::create_dir(data).expect("an empty one");
        fs::write(data.join("container"), container).expect("the container");
    });
    let ports = Server::NODES.map(|node| cluster.servers().ports().client(node));
    let nodes = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    run(new, &format!("--host {nodes} cluster restore old.backup --identity key --quiet 1s --yes"));
    site.until_renewed();
    if borrows {
        let laptop = new.with("TRINE_BORROW_DIR", "laptop");
        assert_eq!(run(&laptop, "borrow")["borrowed"][0]["count"], 2);
        run(&laptop, "return cad");
        assert_eq!(cluster.held("cad").len(), 1);
    }

    // Until the level rises, the released build reads this build's backups too.
    run(new, &format!("cluster backup new.backup --recipient {key}"));
    run(old, "cluster backup --verify new.backup --identity key");
    site.raise_level();
    let granted = run(old, "acquire cad --wait 30s");
    assert!(granted["token"].as_u64() > site.held["token"].as_u64(), "{granted}");
}
