//! What the status of a seat means for a job.

use std::time::Duration;

use common::failure::Failure;
use trine_client::clock::{BootClock, Clock, Moment};
use trine_client::hold::Hold;
use trine_client::retry::was_ended_on_purpose;
use trine_client::{Loss, Reason, Seat, Standing};

use crate::pause::{Obstacle, View};

/// A borrowed seat that is lost this soon after its end was refused a lease.
const DENIAL_WITHIN: Duration = Duration::from_secs(5);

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
        _ if is_denied_a_lease(seat) => Obstacle::Permanent,
        _ if may_return(&standing) || is_queued(seat) => Obstacle::Temporary,
        _ => Obstacle::Permanent,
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

/// Whether an operator, a release or the end of a borrow has ended the seat, and not an outage.
pub(crate) fn is_taken_away(seat: &Seat) -> bool {
    let is_ended_on_purpose =
        matches!(seat.standing(), Standing::Lost(Loss::Ended(why)) if was_ended_on_purpose(&why));
    is_revoked(seat) || is_ended_on_purpose || is_denied_a_lease(seat)
}

pub(crate) fn is_lost(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Lost(_)) || is_revoked(seat)
}

pub(crate) fn is_revoked(seat: &Seat) -> bool {
    reason(&seat.standing()) == Some(Reason::SeatRevoked)
}

/// Whether a borrow has just ended without an outage, and no lease has followed it.
fn is_denied_a_lease(seat: &Seat) -> bool {
    seat.details().borrowed && is_lost(seat) && BootClock.now() < usable_until(seat) + DENIAL_WITHIN
}

/// Whether nothing but an outage, or a lease that has expired in one, is in the seat's way.
fn may_return(standing: &Standing) -> bool {
    match standing {
        Standing::Held { .. } | Standing::Overdue { why: None } => true,
        Standing::AtRisk { why, .. }
        | Standing::Overdue { why: Some(why) }
        | Standing::Lost(Loss::Ended(why)) => {
            let has_ended = matches!(why.reason, Reason::LeaseEnded | Reason::NoSuchLease);
            why.reason.is_outage() || (has_ended && !was_ended_on_purpose(why))
        }
        Standing::Lost(_) => false,
    }
}

/// Whether the seat waits at a restored server that has no free seat.
pub(crate) fn is_queued(seat: &Seat) -> bool {
    !seat.details().borrowed && reason(&seat.standing()) == Some(Reason::NoSeatFree)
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
        Standing::Lost(Loss::Revoked(why) | Loss::Ended(why)) => why,
        Standing::AtRisk { why, .. } | Standing::Overdue { why: Some(why) } => match why.reason {
            Reason::SeatRevoked
            | Reason::LeaseEnded
            | Reason::NoSeatFree
            | Reason::LicenseExpired
            | Reason::LicenseGone
            | Reason::FeatureMissing
            | Reason::ContactOverdue
            | Reason::Deactivated
            | Reason::OtherMachine
            | Reason::LocalDamaged
            | Reason::UsagePeriodOver => why,
            reason => {
                return Failure::unreachable(reason.as_str(), format!("{late}: {}", why.message));
            }
        },
        _ => return Failure::unreachable("NO_ANSWER", late),
    };
    Failure::refused(why.reason.as_str(), format!("the seat of {product} is lost: {why}"))
        .with_details_of(&why.message)
}
