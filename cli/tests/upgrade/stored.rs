//! What a release stored opens in this build after all nodes were stopped. From 0.1.5 on, its
//! command line also keeps working.

use std::fs;

use admin::health;
use devcluster::Server;
use ledger::level::HIGHEST;
use serde_json::Value;

use crate::caller::{Caller, PATIENCE, eventually};
use crate::cluster::{Cluster, trine, word};
use crate::released::{self, run};
use crate::rolling::same_hashes;

/// A cluster of the released build whose vendor directory, license and held seat are all
/// the work of the released command line.
struct Site {
    cluster: Cluster,
    old: Caller,
    new: Caller,
    /// The oldest command line that must work after the upgrade: `old` or `new`.
    kept: Caller,
    ca: String,
    held: Value,
}

impl Site {
    fn start() -> Self {
        let cluster = released::cluster();
        let new = cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "a vendor's passphrase");
        let old = released::caller(&new);
        let kept = if released::is_supported() { old.clone() } else { new.clone() };
        let ca = released::trust_new_vendor(&old);
        let mut site = Self { cluster, old, new, kept, ca, held: Value::Null };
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

    /// Logs more entries than the snapshot interval, and waits until each node has a snapshot.
    fn work_until_snapshots(&self) {
        for _ in 0..60 {
            self.old.page(&["run", "cad", "--", "true"]);
        }
        for node in Server::NODES {
            let port = self.cluster.servers().ports().health(node);
            eventually("a snapshot", || {
                let metrics = self.cluster.block_on(health::get(port, "/metrics"))?.body;
                let line =
                    metrics.lines().find(|it| it.starts_with("trine_raft_snapshot_index"))?;
                (line.rsplit(' ').next()?.parse::<f64>().ok()? > 0.0).then_some(())
            });
        }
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
        eventually("the seat is renewed", || self.kept.run(&renew).status.success().then_some(()));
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
    let Site { cluster, old, new, kept, .. } = &site;
    site.work_until_snapshots();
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
    run(kept, "usage verify");
    site.raise_level();
    new.page(&proved);
    run(new, "vendor protect /bin/sh --dir acme --product cad -o program");
    let protected = ["run", "cad", "--protected", "--", "program", "-c", "true"];
    if released::level() < 2 {
        assert_eq!(new.refused(3, &protected).reason, "NO_CONTENT_KEY");
    } else {
        new.page(&protected);
        kept.page(&protected);
    }
    assert_eq!(new.refused(3, &["license", "install", "own.license"]).reason, "FIRM_BOUND");
    kept.refused(3, &["license", "install", "own.license"]).says(&["trine serve --dir"]);
    assert_eq!(run(new, "license install 2.license")["serving"], true);
    site.issue(new, "--dir acme -o 3.license");
    let installed = run(kept, "license install 3.license");
    assert_eq!((&installed["serial"], &installed["serving"]), (&3.into(), &true.into()));
    new.page(&protected);
    same_hashes(cluster);

    kept.page(&["run", "cad", "--", "true"]);
    assert_eq!(run(kept, "seats cad")["seats"].as_array().map(Vec::len), Some(1));
    assert_eq!(run(kept, "license list")["licenses"][0]["serial"], 3);
    assert_eq!(run(kept, "cluster status")["cluster"]["level"], HIGHEST.number());
    kept.give_back(&site.held);
    run(new, &format!("license remove {} --yes", word(&installed, "license")));
    run(kept, "license install 3.license");
    run(kept, "usage verify");
    run(new, "usage verify");
    let key = word(&run(kept, "cluster backup-key -o key"), "recipient");
    let flag = if released::is_supported() { "" } else { " --without-containers" };
    run(kept, &format!("cluster backup new.backup --recipient {key}{flag}"));
    run(new, "cluster backup --verify new.backup --identity key");
}

#[test]
fn a_backup_of_the_released_build_is_restored() {
    let site = Site::start();
    let Site { cluster, old, new, kept, .. } = &site;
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

    // Until the level rises, a supported release reads this build's backups too.
    run(new, &format!("cluster backup new.backup --recipient {key} --without-containers"));
    run(kept, "cluster backup --verify new.backup --identity key");
    site.raise_level();
    let granted = run(kept, "acquire cad --wait 30s");
    assert!(granted["token"].as_u64() > site.held["token"].as_u64(), "{granted}");
}
