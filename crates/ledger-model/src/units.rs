//! Unit counters. The model assumes that the ledger never forgets a consumption early for lack of
//! space.

use super::counts::{first_of, on};
use super::{Ask, Edition, Id, Model, NOT_AFTER_MAX_MS, Options, Said, Sold, Subject};

/// How long a consumption's id is remembered after its `not_after`, in milliseconds.
const REMEMBER_MS: u64 = 86_400_000;

#[derive(Debug, Clone)]
pub(super) struct Consumption {
    asked: (Subject, &'static str, u64),
    not_after: u64,
    said: Said,
}

impl Model {
    /// Sets the borrowing and unit terms of a license revision.
    pub fn sell(&mut self, edition: &Edition, sold: Sold) {
        self.sold.insert((edition.id, edition.serial), sold);
    }

    /// Sets the digest of the vendor root under which a license revision is signed.
    pub fn set_root(&mut self, edition: &Edition, root: [u8; 32]) {
        self.roots.insert((edition.id, edition.serial), root);
    }

    pub(super) fn sold(&self, edition: &Edition) -> Sold {
        self.sold.get(&(edition.id, edition.serial)).copied().unwrap_or_default()
    }

    /// Returns the units consumed, over all installed licenses.
    pub fn units_used(&self) -> u64 {
        self.spent
            .iter()
            .filter(|(id, _)| self.installed(*id).is_some())
            .map(|(_, units)| units)
            .sum()
    }

    /// Consumes units, at most once for each id. `asked` is the subject, the product and the number
    /// of units. With `pinned`, only licenses under those vendor roots count.
    pub fn consume(
        &mut self,
        id: Id,
        asked: (Subject, &'static str, u64),
        not_after: u64,
        pinned: Option<&[[u8; 32]]>,
    ) -> Said {
        let is_timely = (self.clock..=self.clock + NOT_AFTER_MAX_MS).contains(&not_after);
        match self.consumptions.get(&id).filter(|it| self.clock <= it.not_after + REMEMBER_MS) {
            Some(known) if known.asked != asked => return Said::Refused("id_reused"),
            Some(known) if not_after <= known.not_after || !is_timely => return known.said.clone(),
            // The id is remembered from its latest attempt on.
            Some(known) if known.said == Said::Done => {
                self.consumptions.insert(id, Consumption { not_after, ..known.clone() });
                return Said::Done;
            }
            _ if not_after < self.clock => return Said::Refused("too_late"),
            _ if !is_timely => return Said::Refused("too_far_ahead"),
            _ => {}
        }
        let (subject, product, units) = asked;
        let ask = Ask { id, subject, product, version: None, ttl: 0, not_after, wait_until: None };
        let said = self.spend(&ask, units, pinned);
        if said != Said::Refused("term_unsigned") {
            self.consumptions.insert(id, Consumption { asked, not_after, said: said.clone() });
        }
        said
    }

    fn spend(&mut self, ask: &Ask, mut units: u64, pinned: Option<&[[u8; 32]]>) -> Said {
        let mut editions = self.by_expiry(ask.product);
        if let Some(pinned) = pinned {
            editions.retain(|it| pinned.contains(&self.roots[&(it.id, it.serial)]));
        }
        if self.is_unknown(ask.product) || (pinned.is_some() && editions.is_empty()) {
            return Said::Refused("unknown_product");
        }
        if self.denies(ask, &Options::default(), None) {
            return Said::Refused("policy_denied");
        }
        let (wanted, mut left, mut spent, mut whys) = (units, Vec::new(), Vec::new(), Vec::new());
        for edition in editions {
            let Some(sold) = self.sold(edition).units else { continue };
            let is_own = self.may_use(ask.subject, edition);
            let serves = if is_own { self.serves(edition) } else { Err("policy_denied") };
            let is_withheld = self.withholds(edition.id, ask, &Options::default());
            let serves = serves.and(if is_withheld { Err("withheld") } else { Ok(()) });
            whys.push(serves.err().unwrap_or("units_exhausted"));
            if serves.is_ok() {
                left.push((edition.id, sold.saturating_sub(on(&self.spent, edition.id))));
                let taken = units.min(on(&left, edition.id));
                spent.push((edition.id, taken));
                units -= taken;
            }
        }
        if units > 0 {
            return Said::Refused(first_of(&whys).unwrap_or("no_unit_counter"));
        }
        let spent = if self.level >= 7 { self.chosen_units(wanted, &left) } else { Some(spent) };
        let Some(spent) = spent else { return Said::Refused("invalid_placement") };
        self.spent.extend(spent);
        Said::Done
    }
}
