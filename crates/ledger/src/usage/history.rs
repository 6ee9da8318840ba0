//! Writes the usage history: groups records into hash-chained pages, and applies retention.
//!
//! The history is divided into *parts*: segments that can be verified and dropped separately. The
//! ledger's state has only the head of the chain, the start of each part, and the current minute's
//! denials. The pages are returned in [`Applied::pages`](crate::Applied), and the node stores them.
//!
//! The `note` methods of [`Entry`] add records, which are written to pages when the entry ends.

use license::product::{LicenseId, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::{SetRetention, Token};
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{
    DENIAL_WINDOW_MILLIS, HISTORY_PART_BYTES_PER_LICENSE, HISTORY_PART_MILLIS, RESTATED_MAX,
};
use crate::name::Subject;
use crate::reason::Reason;
use crate::seats::charge::Sharing;
use crate::seats::requests::{Lease, Waiting, WantedSeats};
use crate::state::encoding;
use crate::time::ClusterTime;
use crate::usage::detail::{Detail, DetailedPage, LicenseDetail, SeatDetail};
use crate::usage::{
    self, Fact, Held, Licensed, PAGE_RECORDS_MAX, Page, Reach, Record, Retention, WrittenPage,
};
use crate::view::Service;

/// The state of the hash chain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) pages: u64,
    pub(crate) records: u64,
    /// The total size of all pages in bytes, including dropped ones.
    pub(crate) bytes: u64,
    /// The hash of the last page.
    head: [u8; 32],
    /// The latest date that any page has.
    date_max: Option<WallTime>,
    /// The date of the last page.
    date: Option<WallTime>,
    /// The time of the last page.
    last: ClusterTime,
    /// Whether a page of the current part has an earlier date than its predecessor.
    set_back: bool,
    retention: Retention,
    /// The minute whose repeated denials are being counted.
    minute: u64,
}

/// The start of a history part. Retention drops only whole parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The `previous` hash of its first page.
    previous: [u8; 32],
    time: ClusterTime,
    /// The time of the last page before it.
    last: ClusterTime,
    /// Bytes of all pages before it.
    pub(crate) bytes: u64,
    /// The latest date of any page before it.
    date_max: Option<WallTime>,
    /// The date when it began.
    date: Option<WallTime>,
}

/// The repeat count of one denial in the current minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepeatCount {
    /// The time of the first occurrence.
    pub(super) since: ClusterTime,
    /// The number of repeats since then.
    pub(super) again: u64,
}

impl Entry {
    /// Adds a record to the history.
    pub(crate) fn note(&mut self, fact: Fact) {
        self.note_with(fact, None);
    }

    pub(crate) fn note_with(&mut self, fact: Fact, detail: Option<Detail>) {
        let position = self.last_reply_position();
        self.records.push((Some(Record { position, fact }), detail));
    }

    /// Adds a detail that belongs to no [`Fact`] (level 2 and higher).
    pub(crate) fn note_detail(&mut self, detail: Detail) {
        self.records.push((None, Some(detail)));
    }

    /// Records a lease's payments before and after a change, if they differ. A reader that missed
    /// the grant needs both.
    pub(crate) fn note_payments(&mut self, seat: Token, before: &WantedSeats, after: &WantedSeats) {
        for wanted in [before, after].into_iter().filter(|_| before.payments != after.payments) {
            self.note_detail(Detail::Paid { seat, payments: wanted.payments().to_vec() });
        }
    }

    pub(crate) fn note_lease_context(&mut self, lease: &Lease, subject: &Subject) {
        self.records.extend(lease.context_details(subject).map(|detail| (None, Some(detail))));
    }
}

impl Lease {
    /// Returns the seat as the history identifies it.
    pub(crate) fn held(&self, subject: &Subject) -> Held {
        Held {
            token: self.grant.token,
            product: self.wanted.product.clone(),
            license: self.charged,
            subject: subject.clone(),
            holder: self.wanted.holder.clone(),
        }
    }

    /// Returns the details of the lease's project, price and payments, and of the machine and
    /// station that it counts as.
    fn context_details(&self, subject: &Subject) -> impl Iterator<Item = Detail> + use<> {
        let project = self
            .wanted
            .project()
            .cloned()
            .map(|project| Detail::Project { seat: self.held(subject), project });
        let priced = self
            .wanted
            .priced
            .as_deref()
            .cloned()
            .map(|priced| Detail::Priced { seat: self.grant.token, priced });
        let demand = self.wanted.by(subject);
        let counted = demand.counted().filter(|it| {
            it.station.is_some() || Some(&it.machine) != demand.requester().machine.as_ref()
        });
        let counted = counted.map(|it| Detail::Counted {
            seat: self.grant.token,
            machine: it.machine.clone(),
            station: demand.station(),
        });
        let paid = self.wanted.payments.as_deref().cloned();
        let paid = paid.map(|payments| Detail::Paid { seat: self.grant.token, payments });
        project.into_iter().chain(priced).chain(paid).chain(counted)
    }
}

impl Ledger {
    /// Returns the extent of the history.
    pub fn history(&self) -> Reach {
        let history = &self.state.scalars.history;
        let first = self.state.history_parts.iter().next();
        let before = first.map_or(0, |(_, part)| part.bytes);
        Reach {
            pages: history.pages,
            records: history.records,
            head: history.head,
            kept: first.map_or(0, |(page, _)| *page),
            kept_previous: first.map_or(usage::GENESIS, |(_, part)| part.previous),
            bytes: history.bytes - before,
            retention: history.retention,
        }
    }

    /// Returns the retained pages that may have records dated from `from` (inclusive) to `to`
    /// (exclusive).
    ///
    /// The range consists of whole parts, so it may include other dates. Dates do not decrease
    /// within a part, because an entry that finds the date set back ends its part.
    pub fn pages_dated(
        &self,
        from: Option<WallTime>,
        to: Option<WallTime>,
    ) -> std::ops::Range<u64> {
        let parts = || self.state.history_parts.iter();
        let is_before = |date: Option<WallTime>| from.is_some_and(|from| date < Some(from));
        let first = parts().take_while(|(_, part)| is_before(part.date_max)).last();
        let first = first.or(parts().next()).map_or(0, |(page, _)| *page);
        let is_after =
            |date: Option<WallTime>| to.is_some_and(|to| date.is_some_and(|date| date >= to));
        let mut end = self.state.scalars.history.pages;
        for (page, _) in parts().rev().take_while(|(_, part)| is_after(part.date)) {
            end = *page;
        }
        first..end.max(first)
    }

    pub(crate) fn set_retention(&mut self, body: &SetRetention, entry: &mut Entry) {
        self.state.scalars.history.retention = body.retention;
        entry.note(Fact::RetentionSet { retention: body.retention, by: body.by.clone() });
    }

    /// Records the terms by which a license's seats are counted.
    pub(crate) fn note_licensed(&self, license: LicenseId, again: bool, entry: &mut Entry) {
        let Some(terms) = self.terms(license) else { return };
        let status = self.index.status.get(&license);
        let fact = Fact::Licensed(Licensed {
            license,
            serial: terms.serial,
            product: terms.pool(),
            counting: terms.counting,
            seats: terms.seats,
            again,
            service: status.map_or(Service::SharesMissing, |status| status.service),
        });
        let detail = Detail::License(LicenseDetail {
            model: terms.model(),
            feature_map: terms.feature.map,
            units_used: self.state.used(license).units,
            emergency_end: self.state.emergency_end(license),
        });
        self.note_own_overdraft(license, entry);
        entry.note_with(fact, (self.level() >= Level::TWO).then_some(detail));
        self.note_prices(license, entry);
    }

    /// Records how a license's overdraft is counted, if it has one.
    pub(crate) fn note_own_overdraft(&self, license: LicenseId, entry: &mut Entry) {
        if self.level() >= Level::SEVEN && self.seats_of(license).overdraft > 0 {
            entry.note_detail(Detail::OwnOverdraft { license });
        }
    }

    /// Returns the detail for a record that charged or freed `seats`, or `None` at level 1.
    pub(crate) fn optional_seat_detail(
        &self,
        lease: &Lease,
        subject: &Subject,
        seats: u32,
    ) -> Option<Detail> {
        (self.level() >= Level::TWO).then(|| Detail::Seat(self.seat_detail(lease, subject, seats)))
    }

    pub(crate) fn seat_detail(&self, lease: &Lease, subject: &Subject, seats: u32) -> SeatDetail {
        let checkout = lease.wanted.checkout();
        let station = match self.sharing(lease.charged, lease.wanted.by(subject)) {
            Sharing::Shared(station) => Some(station),
            Sharing::Alone | Sharing::Exclusive(_) => None,
        };
        let (requester, spill) =
            (lease.wanted.by(subject).requester().clone(), checkout.spill.clone());
        SeatDetail {
            count: checkout.count,
            seats,
            requester,
            station,
            spill,
            flags: self.flags(lease),
        }
    }

    /// Records the repeat counts of denials when their minute is over.
    pub(crate) fn flush_repeat_counts(&mut self, entry: &mut Entry) {
        let minute = self.clock().0 / DENIAL_WINDOW_MILLIS;
        if self.state.scalars.history.minute == minute {
            return;
        }
        self.state.scalars.history.minute = minute;
        self.flush_denials(entry);
    }

    /// Begins a new part if one is due, and drops the parts that exceed the retention limits. Must
    /// run before the entry has any records.
    pub(crate) fn rotate_part(&mut self, entry: &mut Entry) {
        if self.is_part_due() {
            self.open_part(entry);
            self.write_pages(entry);
        }
        self.drop_parts();
    }

    /// Writes the entry's records into pages, and returns its events and pages.
    pub(crate) fn write_history(&mut self, mut entry: Entry) -> (Vec<Event>, Vec<WrittenPage>) {
        self.write_pages(&mut entry);
        (entry.events, entry.pages)
    }

    fn write_pages(&mut self, entry: &mut Entry) {
        let mut records = std::mem::take(&mut entry.records).into_iter().peekable();
        if records.peek().is_some() && self.state.history_parts.len() == 0 {
            self.store_part_start();
        }
        while records.peek().is_some() {
            entry.pages.push(self.write_page(records.by_ref().take(PAGE_RECORDS_MAX)));
        }
    }

    fn write_page(
        &mut self,
        records: impl Iterator<Item = (Option<Record>, Option<Detail>)>,
    ) -> WrittenPage {
        let (date, level) = (self.wall(), self.level());
        let scalars = &mut self.state.scalars;
        let history = &mut scalars.history;
        let mut detailed = DetailedPage::new(Page {
            previous: history.head,
            number: history.pages,
            first_record: history.records,
            epoch: scalars.epoch,
            index: scalars.applied,
            time: scalars.clock,
            date,
            records: Vec::with_capacity(records.size_hint().0),
        });
        if level >= Level::TWO {
            detailed.trailer.reserve(records.size_hint().0);
        }
        records.for_each(|(record, detail)| detailed.push(record, detail));
        let (bytes, page) = (detailed.encode(), detailed.page);
        history.head = usage::hash(&bytes);
        history.pages += 1;
        history.records += page.records.len() as u64;
        history.bytes += bytes.len() as u64;
        history.set_back |= date < history.date;
        history.date = date;
        history.last = scalars.clock;
        history.date_max = history.date_max.max(date);
        WrittenPage { number: page.number, bytes }
    }

    /// Returns whether the current part must end: it is a day old, it is too large, or the date was
    /// set back. A part that has only its opening page does not end.
    fn is_part_due(&self) -> bool {
        let history = &self.state.scalars.history;
        let Some((page, part)) = self.state.history_parts.iter().next_back() else { return false };
        let has_records = history.pages > *page + u64::from(*page > 0);
        let is_day_over = self.clock().millis_since(part.time) > HISTORY_PART_MILLIS;
        // From level 5, a part's opening records also include every price list entry.
        let prices = if self.level() >= Level::FIVE { self.index.prices.count } else { 0 };
        let for_licenses = (self.state.licenses.len() + prices) * HISTORY_PART_BYTES_PER_LICENSE;
        let is_large =
            history.bytes - part.bytes > history.retention.part_bytes().max(for_licenses);
        has_records && (is_day_over || is_large || history.set_back)
    }

    /// Begins a part, and records the state that a reader needs to interpret it.
    fn open_part(&mut self, entry: &mut Entry) {
        let Some(charter) = self.charter() else { return };
        let cluster = charter.cluster;
        self.store_part_start();
        let last_token = Token(self.state.scalars.last_token);
        entry.note(Fact::PartBegun { cluster, last_token });
        self.state.licenses.iter().for_each(|(id, _)| self.note_licensed(*id, true, entry));
        if self.level() >= Level::TWO {
            let carried = self.carried_leases();
            entry.note_detail(Detail::Opening { leases: self.live(), restated: carried.is_some() });
            carried.into_iter().flatten().for_each(|detail| entry.note_detail(detail));
        }
    }

    /// Returns records of every live lease, so that a report can begin at this part. Returns `None`
    /// if they would stall the entry or fill half the part.
    fn carried_leases(&self) -> Option<Vec<Detail>> {
        if self.live() > RESTATED_MAX {
            return None;
        }
        let leases = self.index.seats.values().filter_map(|id| self.state.lease(*id));
        let carried: Vec<_> =
            leases.flat_map(|(lease, subject)| self.lease_records(lease, subject)).collect();
        let bytes = encoding::encode(Vec::new(), &carried).len() as u64;
        (bytes <= self.state.scalars.history.retention.part_bytes() / 2).then_some(carried)
    }

    /// Returns the records that describe a live lease.
    pub(crate) fn lease_records(
        &self,
        lease: &Lease,
        subject: &Subject,
    ) -> impl Iterator<Item = Detail> {
        let carried = Detail::Carried {
            seat: lease.held(subject),
            since: lease.grant.granted,
            detail: self.seat_detail(lease, subject, 0),
        };
        let idle =
            lease.idle().map(|idle| Detail::Idle { seat: lease.held(subject), since: idle.since });
        lease.context_details(subject).chain([carried]).chain(idle)
    }

    /// Continues the hash chain from the backup's last page, in a new part. The earlier parts are
    /// discarded, because the restored nodes do not have their pages.
    pub(crate) fn resume_history(&mut self, entry: &mut Entry) {
        self.state.history_parts = Default::default();
        self.state.denials = Default::default();
        self.state.tagged.denials = Default::default();
        self.index.denials.clear();
        self.open_part(entry);
        if self.level() >= Level::TWO {
            entry.note_detail(Detail::Restored);
        }
    }

    fn store_part_start(&mut self) {
        let (date, time) = (self.wall(), self.clock());
        let history = &mut self.state.scalars.history;
        history.set_back = false;
        let part = Part {
            previous: history.head,
            time,
            last: history.last,
            bytes: history.bytes,
            date_max: history.date_max,
            date,
        };
        let first = history.pages;
        self.state.history_parts.insert(first, part);
    }

    /// Drops the parts that exceed the retention limits, oldest first. Keeps the current part.
    fn drop_parts(&mut self) {
        while let Some(page) = self.part_beyond_retention() {
            self.state.history_parts.remove(&page);
        }
    }

    fn part_beyond_retention(&self) -> Option<u64> {
        let mut parts = self.state.history_parts.iter();
        let ((page, part), (_, next)) = (parts.next()?, parts.next()?);
        let history = &self.state.scalars.history;
        let is_old = self.clock().millis_since(next.last) > history.retention.millis();
        let is_over = history.bytes - part.bytes > history.retention.bytes();
        (is_old || is_over).then_some(*page)
    }
}

/// Returns the record of a request that left the queue without a seat.
pub(crate) fn left_queue_record(
    waiting: &Waiting,
    subject: &Subject,
    now: ClusterTime,
    reason: Reason,
) -> Fact {
    Fact::GaveUp {
        product: waiting.wanted.product.clone(),
        subject: subject.clone(),
        holder: waiting.wanted.holder.clone(),
        waited_ms: now.millis_since(waiting.since),
        reason,
    }
}
