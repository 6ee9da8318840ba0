//! What Trine aims at, beside etcd and by itself, and how far it got. Goals, not tests: a
//! machine with more processors, or a slower disk, has other figures.

use comfy_table::{Table, presets};

use crate::contender::Contender;
use crate::failover::Fault;
use crate::semaphore::Form;
use crate::table::Spread;
use crate::{Load, Row, Turn};

struct Goal {
    /// At which load, with how many clients.
    at: fn(Load, u32) -> bool,
    ours: Contender,
    aim: Aim,
}

enum Aim {
    /// So many times as many operations a second as another, or more; and what is hoped for.
    Faster(f64, f64, Contender),
    /// A seat is taken in so much of another's time, or less; of medians.
    SeatWithin(f64, Contender),
    /// No node has more memory, in MiB.
    Memory(f64),
    /// All leases that end at once are free so many seconds later, or sooner.
    FreeWithin(f64),
    /// No renewal takes more than so many times the usual p99 meanwhile.
    RenewalWithin(f64),
}

const CHEAPEST: Contender = Contender::Etcd(Form::Cheapest);
const IDIOMATIC: Contender = Contender::Etcd(Form::Idiomatic);
const QUEUED: Contender = Contender::Etcd(Form::Queued);

/// Leases of the goals that name a number.
const MANY: u32 = 100_000;

const GOALS: [Goal; 11] = [
    Goal {
        at: |load, _| load == Load::Failover { leader: Fault::Frozen },
        ours: Contender::Trine,
        aim: Aim::SeatWithin(0.7, CHEAPEST),
    },
    Goal {
        at: |load, clients| load == Load::Pair && clients >= 64,
        ours: Contender::TrineAlone,
        aim: Aim::Faster(2.0, 3.0, CHEAPEST),
    },
    Goal {
        at: |load, clients| load == Load::Pair && clients >= 64,
        ours: Contender::TrineAlone,
        aim: Aim::Faster(5.0, 7.0, IDIOMATIC),
    },
    Goal {
        at: |load, clients| matches!(load, Load::Pair | Load::Threads) && clients >= 256,
        ours: Contender::Trine,
        aim: Aim::Faster(5.0, 10.0, CHEAPEST),
    },
    Goal {
        at: |load, _| load == Load::Contended,
        ours: Contender::Trine,
        aim: Aim::Faster(5.0, 10.0, CHEAPEST),
    },
    // Where seats are short, the form that is cheapest elsewhere is not the fastest.
    Goal {
        at: |load, _| load == Load::Contended,
        ours: Contender::Trine,
        aim: Aim::Faster(5.0, 10.0, QUEUED),
    },
    Goal {
        at: |load, clients| load == Load::Pair && clients == 1,
        ours: Contender::Trine,
        aim: Aim::SeatWithin(0.8, CHEAPEST),
    },
    Goal {
        at: |load, _| load == Load::Renew { leases: MANY },
        ours: Contender::Trine,
        aim: Aim::Faster(1.0, 1.0, CHEAPEST),
    },
    Goal {
        at: |load, _| load == Load::Renew { leases: MANY },
        ours: Contender::Trine,
        aim: Aim::Memory(100.0),
    },
    Goal {
        at: |load, _| load == Load::Expire { leases: MANY },
        ours: Contender::Trine,
        aim: Aim::FreeWithin(1.0),
    },
    Goal {
        at: |load, _| load == Load::Expire { leases: MANY },
        ours: Contender::Trine,
        aim: Aim::RenewalWithin(2.0),
    },
];

/// Each goal whose load was measured; `None` if none was.
pub(crate) fn table(rows: &[Row]) -> Option<Table> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["load", "clients", "", "goal", "it is", "reached"]);
    for Goal { at, ours, aim } in &GOALS {
        for ours in rows.iter().filter(|row| row.contender == *ours && at(row.load, row.clients)) {
            let Some(measured) = aim.measured(ours, rows) else { continue };
            table.add_row([
                ours.load.name(),
                ours.clients.to_string(),
                ours.name.to_owned(),
                aim.in_words(ours.load),
                format!("{measured:.2}"),
                if aim.is_reached(measured) { "yes" } else { "no" }.to_owned(),
            ]);
        }
    }
    (table.row_count() > 0).then_some(table)
}

impl Aim {
    /// `None` where nobody measured it.
    fn measured(&self, ours: &Row, rows: &[Row]) -> Option<Spread> {
        let own = |figure: fn(&Turn) -> Option<f64>| Spread::of(ours.turns.iter().map(figure));
        match *self {
            Self::Faster(_, _, theirs) => {
                Spread::of_ratios(ours, ours.beside(rows, theirs)?, |turn| Some(turn.per_second))
            }
            Self::SeatWithin(_, theirs) => {
                let theirs = ours.beside(rows, theirs)?;
                Spread::of_ratios(ours, theirs, |turn| Some(turn.seat_p50_us? as f64))
            }
            Self::Memory(_) => own(|turn| Some(turn.memory_bytes? as f64 / f64::from(1 << 20))),
            Self::FreeWithin(_) => own(|turn| Some(turn.expiry?.free_after_ms as f64 / 1_000.0)),
            Self::RenewalWithin(_) => own(|turn| {
                let expiry = turn.expiry?;
                Some(expiry.longest_us as f64 / expiry.usual_p99_us as f64)
            }),
        }
    }

    fn is_reached(&self, measured: Spread) -> bool {
        match *self {
            Self::Faster(least, _, _) => measured.median >= least,
            Self::SeatWithin(most, _) => measured.median <= most,
            // These are of all nodes, seats and renewals, so of all rounds too.
            Self::Memory(most) | Self::FreeWithin(most) | Self::RenewalWithin(most) => {
                measured.high <= most
            }
        }
    }

    fn in_words(&self, load: Load) -> String {
        match self {
            Self::Faster(least, hope, theirs) => {
                let hope = if hope > least { format!(" (aim {hope}×)") } else { String::new() };
                format!("{least}× as fast as {}{hope}", theirs.name(load))
            }
            Self::SeatWithin(most, theirs) => {
                format!("a seat in {most} of the time of {}", theirs.name(load))
            }
            Self::Memory(most) => format!("at most {most} MiB a node"),
            Self::FreeWithin(most) => format!("all free within {most} s"),
            Self::RenewalWithin(most) => format!("no renewal over {most}× the usual p99"),
        }
    }
}
