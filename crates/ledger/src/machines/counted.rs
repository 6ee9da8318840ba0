//! The machine and the station that a request counts as, where they differ from its own names.
//!
//! The [parent module](super) defines labels, claims and containers as they are used here.

use license::local::MachineClaim;
use license::product::ProductName;
use serde::{Deserialize, Serialize};

use super::{LookupKey, Scope, suffixed};
use crate::command::{Refusal, Requester, Token};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::name::{Name, Subject};
use crate::seats::checkout::Demand;
use crate::seats::requests::Lease;

/// A request's row of the `counted` table: the identity under which licenses count it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// The machine's label.
    pub(crate) machine: Name,
    /// The station name that replaces the subject, for a license that counts credentials.
    pub(crate) station: Option<Name>,
    pub(crate) is_container: bool,
    /// The label of another machine that counts as the same device of a named user. For a
    /// container, this is its host. Otherwise it is the machine whose label is the caller's name,
    /// if the fingerprints cannot distinguish the two.
    pub(crate) host: Option<Name>,
}

/// The identity that a request states.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) subject: &'a Subject,
    pub(crate) requester: &'a Requester,
    pub(crate) claim: Option<&'a MachineClaim>,
}

/// The device name for all of a user's operating-system containers, whose own names are ephemeral.
pub const CONTAINERS: &str = "(containers)";

/// Returns [`CONTAINERS`] as a name.
pub(crate) fn containers() -> Name {
    Name::parse(CONTAINERS).expect("`CONTAINERS` is a valid name")
}

impl<'a> Demand<'a> {
    pub(crate) fn counted(self) -> Option<&'a Counted> {
        self.wanted.counted.as_deref()
    }

    /// Returns the machine that licenses and limits count.
    pub(crate) fn machine(self) -> Option<&'a Name> {
        self.counted().map(|it| &it.machine).or(self.requester().machine.as_ref())
    }

    /// Returns the station for a license that counts credentials.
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
    /// Returns whether a request for these products depends on the identity of the machine.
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

    /// Returns the normalized name of the caller's machine. Returns `None` if the credential fixes
    /// that name, or if there is neither a claim nor a known machine to match.
    fn claimed_name(&self, caller: Caller<'_>) -> Option<Name> {
        let Requester { machine, machine_authenticated, .. } = caller.requester;
        let is_relevant = caller.claim.is_some() || self.state.tagged.known_machines.len() > 0;
        let machine = machine.as_ref().filter(|_| is_relevant && !machine_authenticated)?;
        Some(self.normalized_machine(machine))
    }

    /// Returns the machine and station that the caller counts as, or `None` if its own names apply.
    pub(crate) fn counted(&self, caller: Caller<'_>) -> Option<Counted> {
        let (name, scope) = (self.claimed_name(caller)?, caller.scope());
        let machine = self.label(&scope, &name, caller.claim);
        let container = caller.claim.filter(|claim| claim.is_container);
        let station = self.station(caller, &machine).filter(|it| *it != caller.subject.into());
        let host = caller.claim.and_then(|claim| match claim.is_container {
            true => self.host_of(&scope, claim),
            false => (machine != name && self.could_match_claim(&scope, &name, claim))
                .then(|| name.clone()),
        });
        let is_container = container.is_some();
        (machine != name || station.is_some() || is_container).then_some(Counted {
            machine,
            station,
            is_container,
            host,
        })
    }

    /// Returns the caller's station name, or `None` to use its subject. A credential that an
    /// operator issued is one station wherever it is used. With a joined credential or none, each
    /// machine is a station.
    fn station(&self, Caller { subject, claim, .. }: Caller<'_>, label: &Name) -> Option<Name> {
        let is_identified = claim.is_some_and(|claim| !claim.is_container);
        if !subject.is_anonymous() {
            let copy = self.is_copy(subject, label, is_identified).then(|| copy_of(subject, label));
            return copy.or_else(|| self.first_of_installation(subject).map(Name::from));
        }
        match self.known(&None, label).and_then(|known| known.anonymous.as_ref()) {
            Some((last, station)) => (is_identified || last == subject).then(|| station.clone()),
            // A clone with the same name has the same subject.
            None => {
                let is_taken =
                    || self.known_by(&None, LookupKey::Station(subject.into())).is_some();
                (is_identified && is_taken()).then(|| copy_of(subject, label))
            }
        }
    }

    /// Records the caller's machine. Fails if the machine was removed.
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

    /// Returns the live leases of a user or machine with this normalized name. The result may
    /// include a few other leases.
    pub(crate) fn leases_named(&self, name: &Name) -> impl Iterator<Item = (&Lease, &Subject)> {
        let tokens = self.index.names.find(name.as_str(), false, Token(0));
        tokens.filter_map(|token| self.state.lease(*self.index.seats.get(&token)?))
    }
}

/// Returns the station name of a machine that shares its subject with an earlier machine.
pub(crate) fn copy_of(subject: &Subject, label: &Name) -> Name {
    suffixed(subject.as_str(), label)
}
