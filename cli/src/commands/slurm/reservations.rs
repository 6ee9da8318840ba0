//! Fits this command's reservation of a license beside the site's own.
//!
//! Slurm refuses a reservation if it and all those that overlap it add up to more than a license has.

use super::{field, licenses};

/// Slurm ends even an "infinite" reservation after a year, so the end is moved every day.
const YEAR: i64 = 365 * DAY;
const DAY: i64 = 86_400;

/// Times are in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reservation {
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) seats: u64,
}

impl Reservation {
    /// This command's reservation of a license, and the others by their start.
    pub(super) fn of(license: &str, listing: &str) -> (Option<Self>, Vec<Self>) {
        let (mut own, mut others) = (None, Vec::new());
        for line in listing.lines() {
            let [start, end] =
                ["StartTime=", "EndTime="].map(|key| field(line, key).parse().unwrap_or(0));
            let listed = licenses(field(line, "Licenses=")).filter(|it| it.0 == license);
            let reservation = Self { start, end, seats: listed.map(|it| it.1).sum() };
            match field(line, "ReservationName=").strip_prefix("trine-") {
                Some(name) if name == license => own = Some(reservation),
                _ => others.push(reservation),
            }
        }
        others.sort();
        (own, others)
    }

    /// Withholds `seats` of `total` from `now` on. It leaves room for the reservations that begin before
    /// `next_run`, and ends before a later one that it has no room for.
    pub(super) fn beside(
        others: &[Self],
        (seats, total): (u64, u64),
        (now, next_run): (i64, i64),
    ) -> Self {
        let (mut own, mut left) = (Self { start: now, end: now + YEAR, seats }, total);
        for other in others.iter().filter(|it| it.end > now && it.start < now + YEAR) {
            left = left.saturating_sub(other.seats);
            if other.start <= next_run {
                own.seats = own.seats.min(left);
            } else if own.seats > left {
                // Slurm may work out the end a moment later than this command did.
                return Self { end: other.start - 60, ..own };
            }
        }
        own
    }

    /// Whether Slurm needs no update to have `wanted`.
    pub(super) fn serves_as(self, wanted: Self) -> bool {
        let slack = if wanted.end - wanted.start == YEAR { DAY } else { 30 };
        self.seats == wanted.seats && (self.end - wanted.end).abs() <= slack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_before_a_course_that_it_has_no_room_for_and_shrinks_when_that_begins() {
        let listing = "ReservationName=course StartTime=9000 EndTime=9900 Licenses=fem:1,cad:4\n\
                       ReservationName=trine-cad StartTime=0 EndTime=50 Licenses=cad";
        let (own, others) = Reservation::of("cad", listing);
        assert_eq!(own, Some(Reservation { start: 0, end: 50, seats: 1 }));
        let at = |seats, now| {
            let own = Reservation::beside(&others, (seats, 5), (now, now + 300));
            (own.seats, own.end - now)
        };
        assert_eq!(
            [at(1, 0), at(3, 0), at(3, 8_800), at(3, 9_900)],
            [(1, YEAR), (3, 8_940), (1, YEAR), (3, YEAR)]
        );
    }
}
