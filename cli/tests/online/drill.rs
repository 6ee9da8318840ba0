//! `trine drill --cluster`: a cluster that others use, drilled while they do.

use serde_json::Value;

use super::caller::eventually;
use super::cluster::Cluster;

/// Nobody's seats are taken before somebody agreed. Then leadership moves under
/// load, and the report says that no seat was lost or doubled.
#[test]
fn a_shared_cluster_is_drilled_once_somebody_agrees() {
    let cluster = Cluster::for_failover();
    let caller = cluster.caller();
    cluster.license("cad", 20);
    let context = cluster.servers().save_context().expect("a context");
    let context = context.to_str().expect("a path in UTF-8");
    // How long anything takes is not this story's.
    std::fs::write(caller.dir().join("limits.toml"), "").expect("written");
    let gently = ["drill", "--cluster", context, "--product", "cad", "--limits", "limits.toml"];
    let words = [&gently[..], &["--scenario", "leader-moved", "--html", "drill.html"]].concat();

    caller.refused(2, &words).says(&["--yes"]);
    assert_eq!(caller.told(&["--product", "cad", "--holder", "drill 0"]).len(), 0);

    let report: Value = eventually("somebody takes over", || {
        let output = caller.run(&[&["--json"], &words[..], &["--yes"]].concat());
        // A follower that is late to take over is no broken limit.
        assert_ne!(output.status.code(), Some(8), "{}", String::from_utf8_lossy(&output.stdout));
        output.status.success().then(|| serde_json::from_slice(&output.stdout).expect("JSON"))
    });
    let [played] = &report["scenarios"].as_array().expect("scenarios")[..] else {
        panic!("one scenario, not {report}");
    };
    assert_eq!(played["scenario"], "leader-moved");
    assert_eq!((&played["lost"], &played["doubled"]), (&0.into(), &0.into()), "{played}");
    let page = std::fs::read_to_string(caller.dir().join("drill.html")).expect("a page");
    assert!(page.contains("leader-moved"), "{page}");
}
