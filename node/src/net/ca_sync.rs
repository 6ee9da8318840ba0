//! Keeps whom a node believes up with the cluster CAs in the ledger.

use std::collections::BTreeSet;
use std::convert::Infallible;

use ledger::Ledger;
use license::product::NodeId;
use pki::Ca;

use crate::base::certificates::Certificates;
use crate::base::notify::now_and_then;
use crate::net::http::Closer;
use crate::store::state_machine::View;

/// Tells the node's trust of every change, and has everybody come in anew when a CA is
/// trusted no more: some came in under it. Never ends.
///
/// A node that joined later believes what its configuration names until it has
/// read how it was let in: the CAs of the history before that may be gone since.
pub(crate) async fn follow(
    node: NodeId,
    view: &View,
    certificates: &Certificates,
    closers: [&Closer; 2],
) -> Infallible {
    let mut progress = view.progress();
    // Its files may name one that was dropped since, and somebody have come in under it.
    let mut told: BTreeSet<_> = certificates.trust.cas().iter().map(Ca::digest).collect();
    loop {
        if let Some(cas) = view.look(|ledger| changed(ledger, node, &told)) {
            let now: BTreeSet<_> = cas.iter().map(Ca::digest).collect();
            match certificates.trust.believe(&cas) {
                Ok(()) => {
                    tracing::info!(cas = cas.len(), "the cluster CAs in the ledger are trusted")
                }
                Err(error) => {
                    tracing::error!(%error, "a cluster CA in the ledger cannot be used; keeping the currently trusted CAs")
                }
            }
            if !told.is_subset(&now) {
                closers.iter().for_each(|closer| closer.give_notice());
            }
            told = now;
        }
        now_and_then(&mut progress).await;
    }
}

/// The CAs in the ledger, if they are others than these and `node` belongs to
/// the cluster already.
fn changed(ledger: &Ledger, node: NodeId, told: &BTreeSet<[u8; 32]>) -> Option<Vec<Ca>> {
    let charter = ledger.charter()?;
    charter.belonging(node)?;
    let cas = &charter.cas;
    let is_news = !cas.keys().eq(told);
    is_news.then(|| cas.values().map(|certificate| Ca::of_der(certificate.clone())).collect())
}
