//! An operator sets up a cluster as in `docs/operate/install.md`.
//!
//! Each host is a loopback address and a directory. The balancers are not started, because
//! they listen on all interfaces and their virtual IP needs root.

use devcluster::{Ports, Server};

use super::{as_vendor, install_license, run, words};
use crate::caller::Caller;
use crate::cluster::word;

const NODES: [&str; 3] = ["127.0.0.11", "127.0.0.12", "127.0.0.13"];

#[test]
fn nodes_installed_from_a_plan_form_a_cluster_that_grants_a_seat() {
    let dir = tempfile::tempdir().unwrap();
    let admin = Caller::new(dir.path());
    run(&as_vendor(&admin), "vendor init --dir vendor --name Acme --firm 6000010");
    // The first port of a reserved block. A plan uses four.
    let port = Ports::free().unwrap().client(Server::Node(1));
    let plan = format!(
        "cluster plan --nodes {} --balancers 127.0.0.21,127.0.0.22 --virtual-ip 127.0.0.100/24 \
         --port {port} --vendor-root vendor/vendor.root",
        NODES.join(",")
    );
    run(&admin, &plan);

    let fingerprints = Server::NODES.map(|node| {
        let installed =
            run(&admin, &format!("cluster install cluster/{node}.bundle --root {node}"));
        word(&installed, "fingerprint")
    });
    let _nodes = Server::NODES
        .map(|node| admin.start(&["node", "--config", &format!("{node}/etc/trine/node.toml")]));

    let formed = run(&admin, "cluster form");
    assert_eq!([0, 1, 2].map(|index| word(&formed["nodes"][index], "fingerprint")), fingerprints);
    assert_eq!(run(&admin, "cluster form")["changed"], false);

    // The plan's files name the virtual IP, so these callers name the nodes instead.
    let direct = admin.with("TRINE_HOST", NODES.map(|node| format!("{node}:{port}")).join(","));
    let operator = direct.with("TRINE_CONTEXT", "cluster/context.toml");
    assert_eq!(install_license(&operator, "--product cad --seats 1")["serving"], true);

    let credentials = word(&run(&admin, "cluster credentials farm"), "credentials");
    let application = direct.with("TRINE_CREDENTIALS", credentials);
    let seat = run(&application, "acquire cad --ttl 10m --vendor-root vendor/vendor.root");
    let held = &run(&operator, "seats cad")["seats"][0];
    assert_eq!(word(held, "seat"), word(&seat, "token"));
    assert_eq!(held["subject"], "app:farm");
    assert_eq!(application.refused(3, &words("acquire cad")).reason, "NO_SEAT_FREE");
}
