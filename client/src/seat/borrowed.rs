//! Answers a request from seats that were borrowed before, without the cluster.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use wire::seats::SeatRequest;

use super::state::{State, signed_details};
use super::{Loss, NAP_MAX, Seat, Source, Standing};
use crate::borrow::{BorrowError, Checked, Slot};
use crate::clock::Moment;
use crate::core::Core;
use crate::error::{Failure, Outcome, Reason};
use crate::hold::Hold;
use crate::lease::{Grant, LeaseId, LogPlace};
use crate::proof::covers;
use crate::time::millis;

/// How often a running program saves the clock's reading.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Seat {
    /// One seat for each product, if borrowed seats cover the whole request. Otherwise
    /// `Err` says why not, unless the first product is not borrowed at all.
    pub(crate) fn from_borrowed(
        core: &Arc<Core>,
        request: &Arc<SeatRequest>,
    ) -> Result<Option<Vec<Self>>, BorrowError> {
        let Some(store) = &core.borrowed else { return Ok(None) };
        let mut seats = Vec::new();
        for (position, item) in request.items.iter().enumerate() {
            let slot = match store.shared(&item.product) {
                Err(BorrowError::NotBorrowed { .. }) if position == 0 => return Ok(None),
                slot => slot?,
            };
            let checked = slot.check(core.verifier())?;
            if covers::item(request, position, &checked.terms, &checked.claim).is_err() {
                let why = "it does not cover this count, version or release date".to_owned();
                return Err(BorrowError::Invalid { product: item.product.clone(), why });
            }
            let source = Source { request: Arc::clone(request), position };
            seats.push(Self::offline(Arc::clone(core), &source, slot, checked));
        }
        Ok(Some(seats))
    }

    fn offline(core: Arc<Core>, source: &Source, slot: Slot, checked: Checked) -> Self {
        let Checked { borrowed, terms, claim, proof } = checked;
        let grant = Grant {
            lease: LeaseId(u128::from_be_bytes(claim.lease)),
            token: claim.token,
            product: terms.name.to_string(),
            license: terms.license.to_string(),
            at: LogPlace { epoch: 0, index: 0, position: 0, stamp_ms: claim.stamp_ms },
            deadline_ms: claim.deadline_ms,
            feature_map: borrowed.feature_map,
            feature_text: borrowed.feature_text,
        };
        // A hold is usable for nine tenths of its length, a borrowed seat to its end.
        let hold = Hold::counted(core.now(), 0, millis(borrowed.remaining / 9 * 10));
        let details = signed_details(&terms, &claim);
        let proof = proof.map(Arc::new);
        let state = State::new(source, &grant, hold, Some(details), proof);
        let (tell, standing) = watch::channel(Standing::Held { until: hold.until() });
        let slot = Arc::new(slot);
        let watching = watch_clock(Arc::clone(&core), Arc::downgrade(&slot), hold.until(), tell);
        let (keeper, state) = (Some(core.spawn(watching)), watch::channel(state).1);
        Self { core, grant, standing, state, keeper, owed: false, borrowed: Some(slot) }
    }
}

/// Ends the seat at `end` by the boot clock, whatever happens to the wall clock.
async fn watch_clock(
    core: Arc<Core>,
    slot: Weak<Slot>,
    end: Moment,
    tell: watch::Sender<Standing>,
) {
    let mut checked = core.now();
    while core.now() < end {
        tokio::time::sleep(end.since(core.now()).min(NAP_MAX)).await;
        if core.now().since(checked) >= CHECK_INTERVAL {
            checked = core.now();
            // This only informs later checks; a full disk must not stop a running program.
            let _ = slot.upgrade().map(|slot| slot.check(None));
        }
    }
    tell.send_replace(ended());
}

pub(super) fn ended() -> Standing {
    let over = Failure::new(Outcome::Refused, Reason::LeaseEnded, "the borrowing period is over");
    Standing::Lost(Loss::Ended(over))
}
