//! Pseudonymization: replaces every name in a page that could identify a person.

use crate::command::Requester;
use crate::name::{HolderName, Name, Subject};
use crate::usage::detail::{Detail, DetailedPage, SeatDetail};
use crate::usage::{Denied, Fact, Held};

struct Renamer<'a>(&'a dyn Fn(&str) -> Subject);

impl DetailedPage {
    /// Renames users, machines, holders and credentials. Drops addresses, the names of rules, and
    /// the details of operators' changes.
    pub fn rename(&mut self, rename: &dyn Fn(&str) -> Subject) {
        let renamer = Renamer(rename);
        self.page.records.iter_mut().for_each(|record| renamer.fact(&mut record.fact));
        self.trailer.iter_mut().flat_map(|it| &mut it.1).for_each(|detail| renamer.detail(detail));
    }
}

// No match has a wildcard, so that a new kind of record cannot keep its names unnoticed.
impl Renamer<'_> {
    fn fact(&self, fact: &mut Fact) {
        match fact {
            Fact::Granted { seat, .. }
            | Fact::RenewedLate { seat, .. }
            | Fact::Moved { seat, .. }
            | Fact::Ended { seat, .. } => self.seat(seat),
            Fact::RevokeOrdered { seat, by } => {
                self.seat(seat);
                self.subjects([by]);
            }
            Fact::Denied(Denied { denial, .. }) => {
                self.caller(denial.subject.as_mut(), denial.holder.as_mut())
            }
            Fact::GaveUp { subject, holder, .. } => self.caller(Some(subject), Some(holder)),
            Fact::RetentionSet { by, .. } => self.subjects([by]),
            Fact::Formed { .. }
            | Fact::Licensed(_)
            | Fact::ServiceChanged { .. }
            | Fact::PartBegun { .. } => {}
        }
    }

    fn detail(&self, detail: &mut Detail) {
        use Detail::*;
        match detail {
            Seat(detail) => self.seat_detail(detail),
            Carried { seat, detail, .. } | Reduced { seat, detail, .. } => {
                self.seat(seat);
                self.seat_detail(detail);
            }
            Lingering { seat, .. }
            | Project { seat, .. }
            | Idle { seat, .. }
            | Active { seat, .. }
            | Reclaimed { seat, .. } => self.seat(seat),
            Request(request) => {
                self.names(request.user.iter_mut().chain(&mut request.machine));
                request.rule = None;
            }
            UnitsConsumed { subject, requester, .. } => {
                self.subjects([subject]);
                self.requester(requester);
            }
            NamedUserAdded { user, machine, by, .. } => {
                self.names(machine.iter_mut().chain([user]));
                self.subjects(by);
            }
            NamedUserRemoved { user, by, .. } => {
                self.names([user]);
                self.subjects(by);
            }
            EmergencyStarted { by, .. } | PolicyApplied { by, .. } => self.subjects([by]),
            Counted { machine, station, .. } => self.names([machine, station]),
            Action(action) => {
                self.subjects([&mut action.by]);
                action.person = action.person.as_deref().map(|it| self.0(it).to_string());
                action.detail.clear();
            }
            License(_)
            | Opening { .. }
            | Restored
            | UsagePeriodStarted { .. }
            | EmergencyEnded { .. }
            | UnitsCarriedOver { .. }
            | Priced { .. }
            | Paid { .. }
            | Prices { .. }
            | Unserved { .. }
            | OwnOverdraft { .. }
            | UnitsProject { .. } => {}
        }
    }

    fn seat(&self, seat: &mut Held) {
        self.caller(Some(&mut seat.subject), Some(&mut seat.holder));
    }

    fn seat_detail(&self, detail: &mut SeatDetail) {
        self.requester(&mut detail.requester);
        self.names(&mut detail.station);
    }

    fn requester(&self, requester: &mut Requester) {
        self.names(requester.user.iter_mut().chain(&mut requester.machine));
        requester.address = None;
    }

    fn caller(&self, subject: Option<&mut Subject>, holder: Option<&mut HolderName>) {
        self.subjects(subject);
        if let Some(holder) = holder.filter(|it| !it.as_str().is_empty()) {
            *holder = HolderName::parse(self.0(holder.as_str()).as_str())
                .expect("a subject is a valid holder");
        }
    }

    fn subjects<'s>(&self, subjects: impl IntoIterator<Item = &'s mut Subject>) {
        subjects.into_iter().for_each(|subject| *subject = self.0(subject.as_str()));
    }

    fn names<'s>(&self, names: impl IntoIterator<Item = &'s mut Name>) {
        names.into_iter().for_each(|name| *name = Name::from(&self.0(name.as_str())));
    }
}
