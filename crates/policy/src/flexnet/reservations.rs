//! `RESERVE` lines. FlexNet adds them up, but in a policy one seat counts toward every
//! reservation that matches its holder.

use std::collections::{BTreeMap, BTreeSet};

use super::Impact;
use super::importer::{Entry, Importer, WILDCARDS};
use crate::file::SEATS_MAX;

/// Names that are compared. Further reservations are assumed to overlap.
const NAMES_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct Reservations {
    /// The table and seats of each rule head and target.
    totals: BTreeMap<(String, Entry), (usize, i64)>,
    /// Everyone with a reservation, by rule head. `None` if they cannot be listed.
    holders: BTreeMap<String, Option<BTreeSet<(String, String)>>>,
    names: usize,
}

impl Importer {
    pub(super) fn reserve(&mut self, head: &str, seats: i64, who: &[&str]) -> Result<(), String> {
        let entry = self.requester(who, Impact::Wider)?;
        let target = (head.to_owned(), entry.clone());
        if let Some((table, total)) = self.reservations.totals.get_mut(&target) {
            *total = SEATS_MAX.min(*total + seats);
            self.tables[*table].head = format!("{head}\nseats = {total}");
            self.tables[*table].comments.append(&mut self.comments);
            return Ok(());
        }
        self.check_full_host_names(&entry, true);
        if self.add_holders(head, &entry) {
            let why = "may overlap an earlier RESERVE of this feature; for a requester who \
                       matches both, the seats do not add up";
            self.note(Impact::Wider, why);
        }
        let table = self.new_table(format!("{head}\nseats = {seats}"));
        self.add(table, entry);
        self.reservations.totals.insert(target, (table, seats));
        Ok(())
    }

    /// Returns whether one of them may already have a reservation.
    fn add_holders(&mut self, head: &str, entry: &Entry) -> bool {
        let exact = |(key, name): (&str, &String)| {
            let name = if key == "hosts" { name.split('.').next()? } else { name };
            let is_exact = key != "subnets" && !name.contains(WILDCARDS);
            (is_exact && self.reservations.names < NAMES_MAX)
                .then(|| (key.to_owned(), name.to_lowercase()))
        };
        let new: Option<BTreeSet<_>> = self.members(entry).map(exact).collect();
        self.reservations.names += self.members(entry).count();
        let (all, overlaps) = match (self.reservations.holders.remove(head), new) {
            (None, new) => (new, false),
            (Some(Some(mut all)), Some(new)) => {
                let shared = !all.is_disjoint(&new);
                all.extend(new);
                // Any user may work on any host.
                let mixed = all.first().map(|it| &it.0) != all.last().map(|it| &it.0);
                (Some(all), shared || mixed)
            }
            _ => (None, true),
        };
        self.reservations.holders.insert(head.to_owned(), all);
        overlaps
    }
}
