//! `MAX` lines and their exceptions. In a policy every matching maximum applies, so an
//! exception is listed in the rule that it overrides.

use std::collections::{BTreeMap, BTreeSet};

use super::Impact;
use super::importer::{Entry, Importer, WILDCARDS, number};

#[derive(Default)]
pub(super) struct Maximums {
    /// By feature in lower case, with its qualifier.
    features: BTreeMap<String, Feature>,
}

#[derive(Default)]
struct Feature {
    tables: Vec<usize>,
    /// The users and groups that have a line of their own so far.
    own: BTreeSet<Entry>,
    /// The lowest limit so far for every user or machine, and its line.
    general: Option<(i64, u32)>,
    /// The highest limit so far that is not a user's own.
    shared: i64,
    /// The highest limit so far.
    highest: i64,
}

impl Importer {
    pub(super) fn maximum(
        &mut self,
        seats: &str,
        feature: &str,
        who: &[&str],
    ) -> Result<(), String> {
        let seats = number(seats, 0)?;
        let head =
            format!("{}\nseats = {seats}", self.head("max", Some(feature), Impact::Changed)?);
        let key = feature.to_lowercase();
        let (mut known, first) =
            (self.maximums.features.remove(&key).unwrap_or_default(), self.tables.len());
        let is = |word: &str, keyword: &str| word.eq_ignore_ascii_case(keyword);
        let each = match *who {
            [_, all] if is(all, "ALL_USERS") => Some(("user", true)),
            [_, all] if is(all, "ALL_HOSTS") => Some(("machine", false)),
            [of, "*"] if is(of, "USER") => Some(("user", false)),
            [of, "*"] if is(of, "HOST") => Some(("machine", false)),
            _ => None,
        };
        let added = match (each, who) {
            (Some(each), _) => {
                self.limit_each(&mut known, &head, seats, each);
                Ok(())
            }
            (_, [of, all]) if is(of, "GROUP") && is(all, "ALL_GROUPS") => {
                self.limit_groups(&known, &head)
            }
            _ => self.limit_one(&mut known, head, seats, who),
        };
        known.tables.extend(first..self.tables.len());
        self.maximums.features.insert(key, known);
        added
    }

    /// Only `ALL_USERS` is documented to `spare` the users of earlier lines.
    fn limit_each(
        &mut self,
        known: &mut Feature,
        head: &str,
        seats: i64,
        (per, spare): (&str, bool),
    ) {
        let table = self.new_table(format!("{head}\nper = \"{per}\""));
        self.size += known.own.len();
        for user in known.own.iter().filter(|(key, _)| spare && *key == "users") {
            self.except(table, user.clone());
        }
        if seats < if spare { known.shared } else { known.highest } {
            self.note(
                Impact::Changed,
                format!("limits every {per}, even one that an earlier MAX allows more"),
            );
        }
        let own = (seats, self.line);
        known.general = Some(known.general.map_or(own, |lowest| lowest.min(own)));
    }

    /// One maximum for each group of users that has none yet.
    fn limit_groups(&mut self, known: &Feature, head: &str) -> Result<(), String> {
        let groups = self.groups.iter().filter(|((of, _), _)| *of == "USER");
        let groups: Vec<Entry> = groups.map(|(_, name)| ("groups", name.clone())).collect();
        if groups.is_empty() {
            return Err("no GROUP is defined".to_owned());
        }
        self.size += groups.len();
        for group in groups.into_iter().filter(|group| !known.own.contains(group)) {
            self.check_commented_group(&group);
            let table = self.new_table(head.to_owned());
            self.add(table, group);
        }
        Ok(())
    }

    /// A group or subnet shares its maximum. Each name that matches a pattern has its own.
    fn limit_one(
        &mut self,
        known: &mut Feature,
        mut head: String,
        seats: i64,
        who: &[&str],
    ) -> Result<(), String> {
        let entry = self.requester(who, Impact::Wider)?;
        self.check_full_host_names(&entry, false);
        if matches!(entry.0, "users" | "hosts") && entry.1.contains(WILDCARDS) {
            let per = if entry.0 == "users" { "user" } else { "machine" };
            head += &format!("\nper = \"{per}\"");
            let why = format!("limits each matching {per} separately; remove `per` to share it");
            self.note(Impact::Wider, why);
        }
        if let Some((_, line)) = known.general.filter(|(lowest, _)| *lowest < seats) {
            self.note(Impact::Changed, format!("the lower MAX at line {line} also applies"));
        }
        known.highest = known.highest.max(seats);
        known.shared = known.shared.max(if entry.0 == "users" { 0 } else { seats });
        known.own.insert(entry.clone());
        let table = self.new_table(head);
        self.add(table, entry);
        Ok(())
    }

    /// RLM's `EXEMPT_MAX` and `EXEMPTALL_MAX`, which are read after all `MAX` lines.
    pub(super) fn exempt(&mut self, product: Option<&str>, who: &[&str]) -> Result<(), String> {
        let entry = self.requester(who, Impact::Changed)?;
        self.check_full_host_names(&entry, true);
        let features = &self.maximums.features;
        let tables: Vec<usize> = match product.map(|name| features.get(&name.to_lowercase())) {
            Some(feature) => feature.map(|it| it.tables.clone()).unwrap_or_default(),
            None => features.values().flat_map(|it| &it.tables).copied().collect(),
        };
        tables.into_iter().for_each(|table| self.except(table, entry.clone()));
        Ok(())
    }
}
