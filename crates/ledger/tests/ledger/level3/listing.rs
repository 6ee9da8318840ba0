//! Listing leases by user and machine.

use ledger::view::Filter;

use super::cluster::Cluster;
use super::requests::{ask, product};
use crate::support::terms;

#[test]
fn leases_are_found_by_name_across_products_and_pages() {
    let mut cluster = Cluster::selling([terms("cad", 1, 1, 1, 9), terms("cam", 2, 1, 1, 9)]);
    let long = ["a-name-that-is-longer-than-a-key-1", "a-name-that-is-longer-than-a-key-2"];
    let holders = ["Ann@ws-1", "anna@ann", "ann@WS-2", "Ölaf@ws-1", long[0], long[1], "ann@ws-1"];
    for (id, who) in (1..).zip(holders) {
        cluster.expect(ask(id, who).of(if id == 3 { "cam" } else { "cad" }), "ok");
    }
    cluster.release(7);
    let find = |of: Option<&str>, [user, machine, prefix]: [&str; 3]| {
        let filter = Filter {
            product: of.map(product),
            user: user.into(),
            machine: machine.into(),
            prefix: prefix.into(),
            limit: 2,
            ..Filter::default()
        };
        let (mut tokens, mut next) = (Vec::new(), Some(0));
        while let Some(cursor) = next {
            let page = cluster.ledger.holders(&Filter { cursor, ..filter.clone() });
            tokens.extend(page.items.iter().map(|holder| holder.seat.token.0));
            next = page.next;
        }
        tokens
    };
    assert_eq!(find(None, ["ANN", "", ""]), [1, 3]);
    assert_eq!(find(Some("cam"), ["ann", "", ""]), [3]);
    assert_eq!(find(None, ["", "ws-1", ""]), [1, 4]);
    assert_eq!(find(None, ["ann", "ws-2", ""]), [3]);
    assert_eq!(find(None, ["", "", "An"]), [1, 2, 3]);
    assert_eq!(find(None, ["", "", "öl"]), [4]);
    assert_eq!(find(None, [long[1], "", ""]), [6]);
    assert_eq!(find(Some("none"), ["ann", "", ""]), [0; 0]);
}
