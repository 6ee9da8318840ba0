//! Keeps a node's handshakes up with the ledger: its revoked certificates, and
//! its date.
//!
//! Calls are checked against the ledger itself, at the gate and at the peer
//! door. What is told on here refuses new connections, and ends those that
//! stand. Nodes that are gone are told on as well: one whose certificate
//! was revoked hears at the peer door by whom it was replaced, and stops.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger::Ledger;
use pki::Fingerprint;
use tokio::time::sleep;

use crate::base::certificates::{Certificates, unix};
use crate::base::notify::now_and_then;
use crate::store::state_machine::View;

/// Who revokes a certificate over a connection that it let in hears that it is done.
const ANSWERS_FIRST: Duration = Duration::from_millis(100);

/// Tells the node's trust of every change. Never ends.
///
/// The date moves on with cluster time, which entries carry: at least one a second.
pub(crate) async fn run(view: View, certificates: Certificates) {
    let mut progress = view.progress();
    let marks = |ledger: &Ledger| (ledger.revoked_mark(), ledger.revoked_names_mark());
    let names = |ledger: &Ledger| {
        ledger.revoked_names().map(|(name, before)| (name.to_string(), unix(*before))).collect()
    };
    let refuse = || {
        certificates.trust.refuse(view.look(fingerprints));
        certificates.trust.refuse_names(view.look(names));
    };
    let mut told = view.look(marks);
    let mut own_told = BTreeSet::new();
    refuse();
    loop {
        certificates.trust.tell(view.look(gone));
        if let Some(date) = view.look(Ledger::wall) {
            certificates.trust.date_is(unix(date));
        }
        for one in certificates.in_use() {
            if certificates.trust.is_revoked(&one.fingerprint) && own_told.insert(one) {
                tracing::error!(
                    which = one.which, fingerprint = %one.fingerprint,
                    "the certificate of this node was revoked: the other nodes reject it; issue another with `trine pki renew` and put the files in place"
                );
            }
        }
        now_and_then(&mut progress).await;
        let mark = view.look(marks);
        if mark != told {
            told = mark;
            sleep(ANSWERS_FIRST).await;
            refuse();
        }
    }
}

fn gone(ledger: &Ledger) -> BTreeSet<u64> {
    let retired = ledger.charter().into_iter().flat_map(|charter| charter.retired.keys());
    retired.map(|node| node.0).collect()
}

fn fingerprints(ledger: &Ledger) -> BTreeSet<Fingerprint> {
    let revoked = ledger.revoked_certificates().into_iter();
    revoked.map(|revoked| Fingerprint(revoked.fingerprint)).collect()
}
