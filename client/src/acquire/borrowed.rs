//! Serves a request from this machine's borrowed seats, and asks the cluster for the rest.

use std::sync::Arc;

use super::Acquire;
use crate::borrow::BorrowError;
use crate::error::AcquireError;
use crate::seat::Seat;

/// The borrowed seats of one item, and how many more it needs.
struct Share {
    borrowed: Option<(Seat, u32)>,
    missing: u32,
}

impl Acquire {
    pub(super) async fn send_with_borrowed(&mut self) -> Result<Vec<Seat>, AcquireError> {
        let items = self.request.items.clone();
        let mut unusable = None;
        let mut shares = Vec::new();
        for (position, item) in items.iter().enumerate() {
            let borrowed = match Seat::borrowed(&self.core, self.source(position)) {
                Err(BorrowError::NotBorrowed { .. }) => None,
                borrowed => borrowed.map_err(|why| unusable = Some(why)).ok(),
            };
            let missing = item.count - borrowed.as_ref().map_or(0, |(_, count)| *count);
            shares.push(Share { borrowed, missing });
        }
        let online = loop {
            let request = Arc::make_mut(&mut self.request);
            request.items.clear();
            self.partly_borrowed.clear();
            for (item, share) in items.iter().zip(&shares).filter(|(_, share)| share.missing > 0) {
                request.items.push(wire::seats::Item { count: share.missing, ..item.clone() });
                self.partly_borrowed.extend(share.borrowed.as_ref().map(|_| item.product.clone()));
            }
            if request.items.is_empty() {
                break Vec::new();
            }
            let online = self.ask_cluster().await.map_err(|error| explained(error, &unusable))?;
            if !drop_other_features(&mut shares, &online) {
                break online;
            }
            for seat in online {
                // If this fails, it goes on in the background.
                let _ = seat.release().await;
            }
        };
        let mut online = online.into_iter();
        let seats = shares.into_iter().map(|Share { borrowed, missing }| {
            match (borrowed, (missing > 0).then(|| online.next()).flatten()) {
                (Some((part, count)), Some(seat)) => Some(seat.with_borrowed(part, count)),
                (borrowed, seat) => seat.or(borrowed.map(|(seat, _)| seat)),
            }
        });
        // A borrow may have ended while the rest of the request was queued.
        let usable = seats.map(|seat| seat.filter(|seat| seat.standing().is_usable()));
        usable.collect::<Option<_>>().ok_or(AcquireError::Ended { how: "expired" })
    }
}

/// A seat has one feature set, so borrowed seats with another cannot be part of it. True if
/// any were dropped.
fn drop_other_features(shares: &mut [Share], online: &[Seat]) -> bool {
    let features = |seat: &Seat| (seat.grant().feature_map, seat.grant().feature_text.clone());
    let mut dropped = false;
    for (share, seat) in shares.iter_mut().filter(|share| share.missing > 0).zip(online) {
        if let Some((_, count)) =
            share.borrowed.take_if(|(part, _)| features(part) != features(seat))
        {
            share.missing += count;
            dropped = true;
        }
    }
    dropped
}

/// Adds why a borrowed seat was of no use.
fn explained(mut error: AcquireError, unusable: &Option<BorrowError>) -> AcquireError {
    if let (Some(why), AcquireError::Refused(failure) | AcquireError::NotDone(failure)) =
        (unusable, &mut error)
    {
        failure.message = format!("{} ({why})", failure.message);
    }
    error
}
