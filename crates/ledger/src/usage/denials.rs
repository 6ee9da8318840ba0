//! Records denials in the history. The first occurrence in a minute is recorded at once, and its
//! repeats as one count when the minute is over. This bounds the records that a caller can cause
//! (S26).

use crate::command::Refusal;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{
    ACCOUNT_DENIALS_MIN, DENIALS_APART_MAX, DENIALS_OF_SUBJECT_MAX, DENIALS_OF_USERS_MAX,
};
use crate::name::Subject;
use crate::seats::checkout::Demand;
use crate::usage::detail::{Detail, RequestDetail};
use crate::usage::history::RepeatCount;
use crate::usage::{Denial, Denied, Fact};

impl Denial {
    /// Returns the subject that represents the caller's whole account.
    pub(crate) fn account(&self) -> Option<Subject> {
        self.subject.as_ref()?.account().map(Subject::of_account)
    }
}

impl Ledger {
    /// Returns the detail for a refused request, or `None` at level 1.
    pub(crate) fn request_detail(
        &self,
        demand: Demand<'_>,
        refusal: &Refusal,
    ) -> Option<RequestDetail> {
        (self.level() >= Level::TWO)
            .then(|| RequestDetail::new(demand.requester(), demand.count(), refusal))
    }

    pub(crate) fn note_denial(&mut self, demand: Demand<'_>, refusal: &Refusal, entry: &mut Entry) {
        let denial = Denial {
            subject: Some(demand.subject.clone()),
            product: Some(demand.wanted.product.clone()),
            holder: Some(demand.wanted.holder.clone()),
            reason: refusal.reason(),
        };
        let position = entry.records.len();
        self.record_or_count_denial(denial, self.request_detail(demand, refusal), entry);
        if let Some((_, Some(_))) = entry.records.get(position)
            && let Some(unserved) = self.unserved(demand, refusal)
        {
            entry.records.insert(position, (None, Some(unserved)));
        }
    }

    pub(crate) fn record_or_count_denial(
        &mut self,
        denial: Denial,
        detail: Option<RequestDetail>,
        entry: &mut Entry,
    ) {
        if self.count_repeat(&denial, detail.as_ref()) {
            return;
        }
        let of_subject =
            denial.subject.as_ref().and_then(|subject| self.index.denials.get(subject));
        let has_user = detail.as_ref().is_some_and(|detail| detail.user.is_some());
        let limit = if has_user { DENIALS_OF_USERS_MAX } else { DENIALS_OF_SUBJECT_MAX };
        let kinds = self.state.denials.len() + self.state.tagged.denials.len();
        let (free, account) = (DENIALS_APART_MAX.saturating_sub(kinds), denial.account());
        let has_room = account.as_ref().map_or(free > 0, |account| {
            let own = self.index.denials.get(account).copied().unwrap_or(0);
            u64::from(own) < free.max(ACCOUNT_DENIALS_MIN)
        });
        let (denial, detail) = match (has_room, of_subject.is_none_or(|kinds| *kinds < limit)) {
            (true, true) => (denial, detail),
            (true, false) => (Denial { product: None, holder: None, ..denial }, None),
            (false, _) => {
                (Denial { product: None, holder: None, subject: account, ..denial }, None)
            }
        };
        if self.count_repeat(&denial, detail.as_ref()) {
            return;
        }
        let since = self.clock();
        let tally = RepeatCount { since, again: 0 };
        match detail.clone() {
            Some(detail) => self.state.tagged.denials.insert((denial.clone(), detail), tally),
            None => self.state.denials.insert(denial.clone(), tally),
        }
        self.index.count_denial(&denial);
        entry.note_with(
            Fact::Denied(Denied { denial, since, times: 1 }),
            detail.map(Detail::Request),
        );
    }

    /// Counts a repeat. Returns `false` if the denial has not occurred in this minute.
    fn count_repeat(&mut self, denial: &Denial, detail: Option<&RequestDetail>) -> bool {
        let count = |tally: &mut RepeatCount| tally.again += 1;
        let counted = match detail.cloned() {
            Some(detail) => self.state.tagged.denials.update(&(denial.clone(), detail), count),
            None => self.state.denials.update(denial, count),
        };
        counted.is_some()
    }

    /// Records the repeat counts of the past minute, and clears them.
    pub(super) fn flush_denials(&mut self, entry: &mut Entry) {
        let mut note = |denial, detail, RepeatCount { since, again }| {
            if again > 0 {
                entry.note_with(Fact::Denied(Denied { denial, since, times: again }), detail);
            }
        };
        while let Some((denial, tally)) = self.state.denials.pop_first() {
            note(denial, None, tally);
        }
        while let Some(((denial, detail), tally)) = self.state.tagged.denials.pop_first() {
            note(denial, Some(Detail::Request(detail)), tally);
        }
        self.index.denials.clear();
    }
}
