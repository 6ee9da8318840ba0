//! User names that differ only in case. FlexNet tells them apart, and a policy does not.

use std::collections::{BTreeMap, BTreeSet};

use super::Impact;
use super::importer::Importer;
use crate::reader::quoted;

#[derive(Default)]
pub(super) struct Spellings {
    /// By the name in lower case, and then as it is written.
    users: BTreeMap<String, BTreeMap<String, Uses>>,
    /// The group or rule that the current directive adds to. `None` for an exclusion.
    pub(super) list: Option<String>,
    /// The file has `GROUPCASEINSENSITIVE ON`.
    pub(super) ignores_case: bool,
}

/// Where one spelling occurs.
#[derive(Default)]
struct Uses {
    last_line: u32,
    lists: BTreeSet<String>,
}

impl Spellings {
    pub(super) fn add(&mut self, name: &str, line: u32) {
        let spellings = self.users.entry(name.to_lowercase()).or_default();
        let uses = spellings.entry(name.to_owned()).or_default();
        uses.last_line = uses.last_line.max(line);
        uses.lists.extend(self.list.clone());
    }
}

impl Importer {
    /// If two spellings are on different lists, each now gets the rights of the other.
    pub(super) fn note_spellings(&mut self) {
        let Spellings { users, ignores_case, .. } = std::mem::take(&mut self.spellings);
        for mut spellings in users.into_values() {
            let Some((first, of_first)) = spellings.pop_first() else { continue };
            for (other, uses) in spellings {
                let is_wider = uses.lists != of_first.lists && !ignores_case;
                let impact = if is_wider { Impact::Wider } else { Impact::Changed };
                let why = format!("{} and {} are one user", quoted(&first), quoted(&other));
                self.note_at(uses.last_line.max(of_first.last_line), impact, why);
            }
        }
    }
}
