//! Who would lose the servers when they switch to a new CA.

use std::collections::BTreeSet;
use std::path::Path;

use common::failure::Failure;
use trine_client::Endpoint;

use crate::certificates;
use crate::connection::Connection;

/// Those who last called one of the `nodes` with a certificate that is not in `new_pki`, each as
/// `SUBJECT from ADDRESS`, and those who have not called since the nodes started.
/// The `exempt` subjects are left out.
pub async fn old_callers(
    connection: &Connection,
    nodes: &[Endpoint],
    new_pki: &Path,
    exempt: &[String],
) -> Result<Vec<String>, Failure> {
    let issued = certificates::all(new_pki)?.into_iter();
    let issued: BTreeSet<_> = issued.map(|it| it.certificate.fingerprint.to_string()).collect();
    let (mut old, mut moved) = (BTreeSet::new(), BTreeSet::new());
    let live =
        certificates::live_clients(new_pki, pki::UnixTime::since_unix_epoch(Default::default()))?;
    let subjects = live.into_iter().flat_map(|it| it.certificate.identity).map(|it| it.subject());
    let mut unseen: BTreeSet<_> = subjects.filter(|it| !exempt.contains(it)).collect();
    for node in nodes {
        let callers = connection.operator().at(node.clone()).list_callers().await;
        let callers = callers.map_err(|error| connection.unread(&error))?;
        for caller in callers.into_iter().filter(|it| !exempt.contains(&it.subject)) {
            unseen.remove(&caller.subject);
            let side = if issued.contains(&caller.fingerprint) { &mut moved } else { &mut old };
            side.insert(format!("{} from {}", caller.subject, caller.address));
        }
    }
    let unseen = unseen.into_iter().map(|it| format!("{it} (not seen lately)"));
    Ok(old.difference(&moved).cloned().chain(unseen).collect())
}

/// The names of the tokens. Their holders have the CA in a file that no server sees.
pub async fn token_names(connection: &Connection) -> Result<BTreeSet<String>, Failure> {
    let listed = connection.operator().list_tokens().await;
    Ok(listed
        .map_err(|error| connection.unread(&error))?
        .tokens
        .into_iter()
        .map(|it| it.subject)
        .collect())
}
