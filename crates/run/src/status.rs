//! What the status of a seat means for a job.

use std::time::Duration;

use common::failure::Failure;
use trine_client::clock::Moment;
use trine_client::hold::Hold;
use trine_client::{Loss, Reason, Seat, Standing, Verdict};

use crate::pause::{Obstacle, View};

pub(crate) fn first_to_end(seats: &[Seat]) -> &Seat {
    let end = |seat: &&Seat| (!is_lost(seat), usable_until(seat));
    seats.iter().min_by_key(end).expect("a running job has seats")
}

/// The seat that ends first, and why the job would lose it.
pub(crate) fn view(seats: &[Seat]) -> (View, Failure) {
    let seat = first_to_end(seats);
    let (hold, standing) = (seat.hold(), seat.standing());
    let obstacle = match reason(&standing) {
        Some(Reason::SeatIdle) => Obstacle::Idle,
        Some(Reason::SeatRevoked) => Obstacle::Revoked,
        _ if seat.verdict() == Verdict::End => Obstacle::Permanent,
        _ => Obstacle::Temporary,
    };
    let view = View {
        hold,
        first_hold: seats.iter().map(Seat::hold).min_by_key(Hold::until).unwrap_or(hold),
        tolerance: seat.outage_tolerance(),
        usable_until: usable_until(seat),
        is_usable: standing.is_usable(),
        is_borrowed: seat.details().borrowed,
        obstacle,
    };
    (view, lost(&seat.grant().product, &standing))
}

pub(crate) fn is_lost(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Lost(_)) || is_revoked(seat)
}

pub(crate) fn is_revoked(seat: &Seat) -> bool {
    reason(&seat.standing()) == Some(Reason::SeatRevoked)
}

/// Whether a server answers, and has no seat for it.
pub(crate) fn is_refused(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Overdue { why: Some(why) } if !why.reason.is_outage())
}

pub(crate) fn waits_for_freeze(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Overdue { why: Some(why) } if why.reason == Reason::Restored)
}

pub(crate) fn is_idle(seat: &Seat) -> bool {
    reason(&seat.standing()) == Some(Reason::SeatIdle)
}

fn reason(standing: &Standing) -> Option<Reason> {
    match standing {
        Standing::AtRisk { why, .. }
        | Standing::Overdue { why: Some(why) }
        | Standing::Lost(Loss::Revoked(why) | Loss::Ended(why)) => Some(why.reason),
        _ => None,
    }
}

pub(crate) fn usable_until(seat: &Seat) -> Moment {
    match seat.standing() {
        Standing::AtRisk { until, why } if why.reason == Reason::SeatIdle => until,
        Standing::Overdue { why: Some(why) } if why.reason == Reason::SeatIdle => {
            Moment(Duration::ZERO)
        }
        _ => seat.hold().until() + seat.outage_tolerance(),
    }
}

pub(crate) fn lost(product: &str, standing: &Standing) -> Failure {
    let late = format!("the seat of {product} could not be renewed in time");
    let why = match standing {
        Standing::Lost(Loss::Revoked(why) | Loss::Ended(why))
        | Standing::AtRisk { why, .. }
        | Standing::Overdue { why: Some(why) } => why,
        _ => return Failure::unreachable("NO_ANSWER", late),
    };
    if why.reason.is_outage() || why.reason.is_not_allowed() {
        return Failure::unreachable(why.reason.as_str(), format!("{late}: {}", why.message));
    }
    Failure::refused(why.reason.as_str(), format!("the seat of {product} is lost: {why}"))
        .with_details_of(&why.message)
}
