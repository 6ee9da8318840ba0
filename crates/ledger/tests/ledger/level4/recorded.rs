//! Level 7: an operator's change and its record are in one log entry.

use ledger::command::{Action, Batch, Command, Revoke, Token};
use ledger::time::Stamp;

use super::precedence::raise_to_level_7;
use super::survivors::{Site, three_products};
use crate::level3::cluster::Cluster;
use crate::support::subject;

fn actions(cluster: &Cluster) -> Vec<String> {
    cluster.ledger.actions().map(|(_, it)| format!("{} {}", it.action, it.detail)).collect()
}

/// Revokes these seats in one entry, each with its record.
fn revoke(cluster: &mut Cluster, seats: &[u64]) {
    let with_record = |seat: &u64| {
        let (by, action, detail) = (subject("ops"), "revoke".into(), seat.to_string());
        let revoke = Command::Revoke(Revoke { seat: Token(*seat), by: by.clone() });
        [revoke, Command::RecordChange(Action { by, person: None, action, detail })]
    };
    let (ledger, term) = (&mut cluster.ledger, cluster.term);
    let stamp = Stamp { time: ledger.clock(), term, withheld: false };
    let batch = Batch { stamp, commands: seats.iter().flat_map(with_record).collect() };
    ledger.apply(ledger.applied() + 1, term, &batch);
}

#[test]
fn a_change_is_recorded_once_and_a_refusal_never() {
    let mut site = Site::new(three_products(2));
    raise_to_level_7(&mut site.cluster);
    site.take(1, "cad", 60_000);
    site.take(2, "cad", 60_000);
    revoke(&mut site.cluster, &[1, 99, 1]);
    revoke(&mut site.cluster, &[1, 2]);
    assert_eq!(actions(&site.cluster), ["revoke 2", "revoke 1", "raise-level level 6, target 7"]);
}

#[test]
fn a_raise_to_level_7_and_a_restore_at_it_record_themselves_once() {
    let mut site = Site::new(three_products(1));
    site.restore_for(0);
    assert_eq!(actions(&site.cluster), [""; 0]);
    raise_to_level_7(&mut site.cluster);
    raise_to_level_7(&mut site.cluster);
    site.restore_for(0);
    assert_eq!(actions(&site.cluster), ["restore ", "raise-level level 6, target 7"]);
}
