//! Tells the clones of a machine apart, although they have the same keys and fingerprint.
//!
//! Each request names the one before it. Two clones continue the same request differently, so
//! their chains fork. So does a machine that returns to a snapshot, but its old chain then ends.

use common::code::Code;
use common::dates::show_date;
use license::local::Machine;
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::db::Tx;
use crate::domain::{Activation, MachineCopy, Ticket};
use crate::error::{Error, Result};

const CHAINS_MAX: usize = 100;
/// How long a silent copy stays listed if its ticket requires no contact.
const LISTED_MS: u64 = 90 * 86_400_000;

#[derive(Serialize, Deserialize)]
struct Chain {
    installation: String,
    /// Of its latest request.
    id: String,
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

impl Tx {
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
        // Releases before 0.1.3 name no previous request, so their clones count as one.
        let own =
            find(&|it| it.id == id).or(find(&|it| previous.as_ref().is_none_or(|id| *id == it.id)));
        let (first, first_turn) =
            own.map_or((now, turn), |own| (chains[own].first, chains[own].turns.0));
        own.map(|own| chains.remove(own));

        let since =
            now.plus_millis(-(ticket.terms.placement().contact_ms.unwrap_or(LISTED_MS) as i64));
        chains.retain(|it| it.last > since);
        let older = chains.iter().filter(|it| it.turns.0 < first_turn && first_turn < it.turns.1);
        let refused = ticket.terms.copies.is_some_and(|most| older.count() >= most as usize);
        let (installation, name, turns) =
            (site.cluster.clone(), machine.name.clone(), (first_turn, turn));
        chains.drain(..(chains.len() + 1).saturating_sub(CHAINS_MAX));
        chains.push(Chain { installation, id, name, first, last: now, turns, refused });

        let newest = chains.iter().map(|it| it.turns.0).max().unwrap_or(0);
        let copies = chains.iter().filter(|it| it.turns.1 >= newest).map(|it| MachineCopy {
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
