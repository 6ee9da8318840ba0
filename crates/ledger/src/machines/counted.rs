//! The machine and the station that a request counts as, where they differ from its own names.

use license::local::MachineClaim;
use license::product::ProductName;
use serde::{Deserialize, Serialize};

use super::{Clue, Scope, suffixed};
use crate::command::{Refusal, Requester, Token};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::name::{Name, Subject};
use crate::seats::checkout::Demand;
use crate::seats::requests::Lease;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// The machine's label.
    pub(crate) machine: Name,
    /// Takes the place of the subject, for a license that counts credentials.
    pub(crate) station: Option<Name>,
    pub(crate) is_container: bool,
    /// Another label whose place among a named user's devices it shares: that of a container's
    /// host, or its own name if nothing tells it from the machine with that label.
    pub(crate) host: Option<Name>,
}

/// Who makes a request, as the request says.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) subject: &'a Subject,
    pub(crate) requester: &'a Requester,
    pub(crate) claim: Option<&'a MachineClaim>,
}

/// Stands for all containers of a user, whose own names do not come back.
pub const CONTAINERS: &str = "(containers)";

pub(crate) fn containers() -> Name {
    Name::parse(CONTAINERS).expect("a valid name")
}

impl<'a> Demand<'a> {
    pub(crate) fn counted(self) -> Option<&'a Counted> {
        self.wanted.counted.as_deref()
    }

    /// The machine that licenses and limits count.
    pub(crate) fn machine(self) -> Option<&'a Name> {
        self.counted().map(|it| &it.machine).or(self.requester().machine.as_ref())
    }

    /// The station of a license that counts credentials.
    pub(crate) fn station(self) -> Name {
        self.counted().and_then(|it| it.station.clone()).unwrap_or_else(|| self.subject.into())
    }
}

impl Caller<'_> {
    fn scope(self) -> Scope {
        self.subject.account().map(str::to_owned)
    }
}

impl Ledger {
    /// Whether anything about these products depends on which machine asks.
    #[doc(hidden)]
    pub fn counts_machines<'a>(
        &self,
        subject: &Subject,
        mut products: impl Iterator<Item = &'a ProductName>,
    ) -> bool {
        let counts = |product: &ProductName| {
            let product = subject.pool(product);
            let own = self.index.pools.get(&product).into_iter().flat_map(|pool| &pool.licenses);
            let licenses = own.chain(self.index.prices.licenses(&product));
            licenses.filter_map(|id| self.rules(*id)).any(|it| {
                it.counts_stations() || it.model.named_users.is_some() || it.model.linger_ms > 0
            })
        };
        self.level() >= Level::FIVE
            && (self.index.policy.limits_machines
                || self.machine(subject).is_some()
                || products.any(counts))
    }

    /// The normalized name of the caller's machine, unless its credential fixes that name.
    fn claimed_name(&self, caller: Caller<'_>) -> Option<Name> {
        let Requester { machine, machine_authenticated, .. } = caller.requester;
        let is_relevant = caller.claim.is_some() || self.state.tagged.known_machines.len() > 0;
        let machine = machine.as_ref().filter(|_| is_relevant && !machine_authenticated)?;
        Some(self.normalized_machine(machine))
    }

    /// `None` if the caller's own names count.
    pub(crate) fn counted(&self, caller: Caller<'_>) -> Option<Counted> {
        let (name, scope) = (self.claimed_name(caller)?, caller.scope());
        let machine = self.label(&scope, &name, caller.claim);
        let container = caller.claim.filter(|claim| claim.is_container);
        let station = self.station(caller, &machine).filter(|it| *it != caller.subject.into());
        let host = caller.claim.and_then(|claim| match claim.is_container {
            true => self.host_of(&scope, claim),
            false => (machine != name && self.may_be(&scope, &name, claim)).then(|| name.clone()),
        });
        let is_container = container.is_some();
        (machine != name || station.is_some() || is_container).then_some(Counted {
            machine,
            station,
            is_container,
            host,
        })
    }

    /// A credential that an operator issued is one station wherever it is used. A joined one, and
    /// the lack of one, stand for a machine.
    fn station(&self, Caller { subject, claim, .. }: Caller<'_>, label: &Name) -> Option<Name> {
        let is_identified = claim.is_some_and(|claim| !claim.is_container);
        if !subject.is_anonymous() {
            let copy = self.is_copy(subject, label, is_identified).then(|| copy_of(subject, label));
            return copy.or_else(|| self.first_of_place(subject).map(Name::from));
        }
        match self.known(&None, label).and_then(|known| known.anonymous.as_ref()) {
            Some((last, station)) => (is_identified || last == subject).then(|| station.clone()),
            // A clone with the same name has the same subject.
            None => {
                let is_taken = || self.known_by(&None, Clue::Station(subject.into())).is_some();
                (is_identified && is_taken()).then(|| copy_of(subject, label))
            }
        }
    }

    /// Remembers the caller's machine, unless it was removed.
    pub(crate) fn note_machine(&mut self, caller: Caller<'_>) -> Result<(), Refusal> {
        let subject = caller.subject;
        self.note_not_replaced(subject);
        self.check_caller_not_removed(caller)?;
        let Some(claim) = caller.claim.filter(|claim| !claim.is_container) else { return Ok(()) };
        let Some(name) = self.claimed_name(caller) else { return Ok(()) };
        let label = self.label(&caller.scope(), &name, Some(claim));
        let anonymous = subject.is_anonymous().then(|| {
            (subject.clone(), self.station(caller, &label).unwrap_or_else(|| subject.into()))
        });
        self.note_holder(subject, &label);
        self.remember_machine((caller.scope(), label), name, claim, anonymous);
        Ok(())
    }

    /// Refuses a removed machine that has a copy of another machine's credential.
    pub(crate) fn check_caller_not_removed(&self, caller: Caller<'_>) -> Result<(), Refusal> {
        let is_possible = self.state.tagged.removed_machines.len() > 0;
        let name = (is_possible && self.machine(caller.subject).is_some())
            .then(|| self.claimed_name(caller))
            .flatten();
        match name.map(|name| self.label(&None, &name, caller.claim)) {
            Some(label) if self.is_copy(caller.subject, &label, true) => {
                Ok(self.check_not_removed(&label)?)
            }
            _ => Ok(()),
        }
    }

    /// The live leases of a user or machine with this normalized name, and a few others.
    pub(crate) fn leases_named(&self, name: &Name) -> impl Iterator<Item = (&Lease, &Subject)> {
        let tokens = self.index.names.find(name.as_str(), false, Token(0));
        tokens.filter_map(|token| self.state.lease(*self.index.seats.get(&token)?))
    }
}

/// The station of a machine that shares its subject with an earlier one.
pub(crate) fn copy_of(subject: &Subject, label: &Name) -> Name {
    suffixed(subject.as_str(), label)
}
