//! Test helpers for policies, acquire options and history records, from level 3.

use ledger::command::{AcquireOption, Command};
use ledger::policy::{Effect, Policy, Rule};
use ledger::usage::Fact;
use ledger::usage::detail::{Detail, DetailedPage};

use super::cluster::{Answer, Cluster};
use super::requests::Ask;
use crate::support::subject;

pub(crate) fn for_everyone(effect: Effect) -> Rule {
    Rule { everyone: true, ..Rule::new(1, effect) }
}

impl Cluster {
    pub(crate) fn set_rules(&mut self, rules: impl IntoIterator<Item = Rule>) {
        self.set_policy(&Policy { rules: rules.into_iter().collect(), ..Policy::default() });
    }

    pub(crate) fn set_policy(&mut self, policy: &Policy) {
        let revision = self.ledger.stored_policy().map_or(0, |stored| stored.revision);
        for command in policy.commands(&Default::default(), revision, &subject("ops")) {
            self.apply(command).unwrap();
        }
    }

    pub(crate) fn ask_with(&mut self, ask: Ask, option: AcquireOption) -> Answer {
        let Command::AcquireWith(mut body) = self.command(ask) else {
            panic!("expected an acquire")
        };
        body.options.push(option);
        self.apply(Command::AcquireWith(body))
    }

    /// Returns the history records of seats and requests as text, with times in seconds.
    pub(crate) fn records(&self) -> Vec<String> {
        let words = |fact: Option<&Fact>, detail: Option<&Detail>| {
            Some(match (fact, detail) {
                (Some(Fact::Granted { seat, .. }), _) => format!("granted {}", seat.token),
                (Some(Fact::Ended { seat, .. }), _) => format!("ended {}", seat.token),
                (Some(Fact::GaveUp { product, .. }), _) => format!("gave up {product}"),
                (_, Some(Detail::Carried { seat, .. })) => format!("carried {}", seat.token),
                (_, Some(Detail::Project { project, .. })) => format!("for {project}"),
                (_, Some(Detail::Idle { since, .. })) => format!("idle since {}", since.0 / 1_000),
                (_, Some(Detail::Active { at, .. })) => format!("active at {}", at.0 / 1_000),
                (_, Some(Detail::Reclaimed { seat, .. })) => format!("reclaimed {}", seat.token),
                _ => return None,
            })
        };
        let mut records = Vec::new();
        for page in &self.pages {
            let page = DetailedPage::decode(&page.bytes).unwrap();
            let entries = page.entries();
            records.extend(entries.filter_map(|(it, detail)| words(it.map(|it| &it.fact), detail)));
        }
        records
    }
}
