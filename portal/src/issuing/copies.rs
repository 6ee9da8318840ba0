//! Tells the clones of a machine apart, although they have the same keys and fingerprint.
//!
//! Each request names the one before it. Two clones continue the same request differently, so
//! their chains fork. So does a machine that returns to a snapshot, but its old chain then ends.

use common::code::Code;
use common::dates::show_date;
use license::local::Machine;
use license::product::WallTime;
use license::request::ClusterRequest;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::machines::state_of;
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Actor, AlertKind, MachineCopy, Ticket};
use crate::error::{Error, Result};
use crate::portal::Portal;

const CHAINS_MAX: usize = 100;
/// How long a silent copy counts if its ticket requires no contact.
const LISTED_MS: u64 = 90 * 86_400_000;

#[derive(Serialize, Deserialize)]
struct Chain {
    installation: String,
    /// Of its latest request.
    id: String,
    /// Requests of users who cannot write the store, and request files of 0.1.2, name no previous one.
    is_linked: bool,
    name: String,
    first: WallTime,
    last: WallTime,
    /// The same two, as numbers of the machine's contacts.
    turns: (u64, u64),
    refused: bool,
}

#[derive(Deserialize)]
struct Stored {
    chains: Vec<Chain>,
}

impl Portal {
    /// In a transaction of its own, so that the alert stays if the activation is then refused.
    pub(super) async fn notice_returned_copies(&self, request: &ClusterRequest) -> Result<()> {
        let Some(machine) = request.machine().filter(|it| !it.licenses.is_empty()) else {
            return Ok(());
        };
        let (mut tx, cluster) =
            (self.write(&Actor::portal()).await?, request.cluster().to_string());
        for site in tx.installations(&cluster).await? {
            let site = Activation { cluster: cluster.clone(), ..site };
            tx.notice_returned_copy(&site, machine).await?;
        }
        tx.commit().await
    }
}

impl Tx {
    /// Alerts the vendor if the installation `site.cluster` has a license that it deactivated.
    pub(super) async fn notice_returned_copy(
        &mut self,
        site: &Activation,
        machine: &Machine,
    ) -> Result<()> {
        // A move has paid for an installation that was never deactivated.
        if site.state != ActivationState::Deactivated || site.uses_move {
            return Ok(());
        }
        // A later serial is from an activation that a restored portal has lost.
        let is_back = self.latest_revisions(site).await?.iter().any(|last| {
            let state = state_of(machine, &last.line.license).filter(|_| !last.revoked);
            state.is_some_and(|it| !it.deactivated && it.serial.0 <= last.line.serial)
        });
        if !is_back {
            return Ok(());
        }
        let ticket = self.ticket(site.ticket_id).await?;
        let what = "A machine that deactivated it has its license again, as from an earlier copy \
                    of its files.";
        self.alert(&ticket, site, AlertKind::CopyReturned, what).await
    }

    /// Records a contact of the installation `site.cluster`. Returns whether that copy may run.
    pub(super) async fn admit_copy(
        &mut self,
        ticket: &Ticket,
        site: &Activation,
        machine: &Machine,
    ) -> Result<bool> {
        let sql = "SELECT chains_json FROM activations WHERE id = $1";
        let stored: Option<Stored> = self.first(sql, json!([site.id])).await?;
        let (mut chains, (previous, id)) =
            (stored.map(|it| it.chains).unwrap_or_default(), machine.link());
        let (now, turn) = (self.now, chains.iter().map(|it| it.turns.1).max().unwrap_or(0) + 1);
        let find = |is_it: &dyn Fn(&Chain) -> bool| {
            chains.iter().position(|it| it.installation == site.cluster && is_it(it))
        };
        let follows = |it: &Chain| previous.as_ref().map_or(!it.is_linked, |id| *id == it.id);
        let own = find(&|it| it.id == id).or(find(&follows)).map(|own| chains.remove(own));
        let (first, first_turn) = own.as_ref().map_or((now, turn), |it| (it.first, it.turns.0));
        let since =
            now.plus_millis(-(ticket.terms.placement().contact_ms.unwrap_or(LISTED_MS) as i64));
        // A full list must not make room for more clones.
        let is_full = chains.len() >= CHAINS_MAX;
        let is_beyond = is_full && chains.iter().any(|it| it.refused && it.last > since);
        if is_full {
            let youngest =
                chains.iter().enumerate().max_by_key(|(_, it)| (it.last <= since, it.turns.0));
            youngest.map(|it| it.0).map(|index| chains.remove(index));
        }
        let (installation, name) = (site.cluster.clone(), machine.name.clone());
        let (is_linked, turns) = (previous.is_some(), (first_turn, turn));
        let mut own =
            Chain { installation, id, is_linked, name, first, last: now, turns, refused: false };

        // An installation's unlinked requests are no further copy of it.
        let linked = chains.iter().chain([&own]).filter(|it| it.is_linked && it.last > since);
        let linked: Vec<_> = linked.map(|it| it.installation.clone()).collect();
        let counts =
            |it: &Chain| it.last > since && (it.is_linked || !linked.contains(&it.installation));
        let older = chains
            .iter()
            .filter(|it| counts(it) && it.turns.0 < first_turn && first_turn < it.turns.1);
        let is_over = |most| counts(&own) && (is_beyond || older.count() >= most as usize);
        let refused = ticket.terms.copies.is_some_and(is_over);
        own.refused = refused;
        chains.push(own);

        let newest = chains.iter().filter(|it| counts(it)).map(|it| it.turns.0).max().unwrap_or(0);
        let copies =
            chains.iter().filter(|it| counts(it) && it.turns.1 >= newest).map(|it| MachineCopy {
                name: it.name.clone(),
                first_contact_at: show_date(it.first),
                contact_at: show_date(it.last),
                refused: it.refused,
            });
        let copies: Vec<_> = copies.collect();
        if copies.len() > site.copies.len().max(1) {
            let detail = json!({"activation_id": site.id, "copies": copies.len()});
            self.audit_once("ticket.copies", ticket.id, detail).await?;
        }
        self.update("activations", site.id, json!({"chains": chains, "copies": copies})).await?;
        Ok(!refused)
    }
}

pub(super) fn too_many() -> Error {
    Error::conflict(
        Code::ActivationsExhausted,
        "More copies of this machine are running than its ticket allows. This one stops when its \
         contact interval ends. Stop using the others, or ask the vendor for more.",
    )
}
