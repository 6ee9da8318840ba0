//! A seat whose count is partly borrowed and partly from the cluster.

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{Seat, Standing};

/// The borrowed part, which has a keeper of its own.
pub(super) struct Part {
    pub(super) seat: Seat,
    pub(super) count: u32,
    _merging: AbortOnDropHandle<()>,
}

impl Seat {
    /// Adds `count` borrowed seats. The result is usable while both parts are.
    pub(crate) fn with_borrowed(mut self, seat: Self, count: u32) -> Self {
        let (mut own, mut other) = (self.watch(), seat.watch());
        let (status_sender, merged) = watch::channel(worse(self.standing(), seat.standing()));
        let _merging = self.sources.context.spawn(async move {
            loop {
                let both = (own.borrow_and_update().clone(), other.borrow_and_update().clone());
                let standing = worse(both.0, both.1);
                status_sender.send_if_modified(|published| {
                    std::mem::replace(published, standing.clone()) != standing
                });
                let changed = tokio::select! {
                    biased;
                    changed = own.changed() => changed,
                    changed = other.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        });
        self.standing = merged;
        self.part = Some(Box::new(Part { seat, count, _merging }));
        self
    }

    /// Returns how many of the seats are borrowed.
    #[doc(hidden)]
    pub fn borrowed_count(&self) -> u32 {
        let of_part = self.part.as_ref().map_or(0, |part| part.seat.borrowed_count());
        let state = self.state.borrow();
        of_part + if state.details.borrowed { state.request.items[0].count } else { 0 }
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.part.iter().map(|part| &part.seat))
    }

    /// Returns the part that becomes unusable first.
    pub(super) fn first_to_end(&self) -> &Self {
        let end = |seat: &Self| seat.state.borrow().usable_until();
        self.part
            .as_ref()
            .map(|part| &part.seat)
            .filter(|part| end(part) < end(self))
            .unwrap_or(self)
    }
}

pub(super) fn worse(first: Standing, second: Standing) -> Standing {
    std::cmp::min_by_key(first, second, |standing| match standing {
        Standing::Lost(_) => (0, None),
        Standing::Overdue { .. } => (1, None),
        Standing::AtRisk { until, .. } | Standing::Held { until } => (2, Some(*until)),
    })
}
