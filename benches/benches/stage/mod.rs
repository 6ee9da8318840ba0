//! A ledger that serves, and commands for it.

#![allow(dead_code, reason = "each bench uses the part it needs")]

#[path = "../../../crates/ledger/tests/support/mod.rs"]
pub(crate) mod support;

use ledger::Ledger;
use ledger::command::{Acquire, Batch, Command, LeaseId, Release, Renew, Token};
use ledger::name::HolderName;
use ledger::time::{ClusterTime, Stamp, Ttl};
use license::product::ProductName;
use support::{World, subject, terms};

/// Of every lease, in milliseconds.
pub(crate) const TTL: u64 = 60_000;

/// Grants in one entry while the ledger is filled.
const TOGETHER: u64 = 1_000;

pub(crate) fn batch(time: u64, commands: Vec<Command>) -> Batch {
    Batch { stamp: Stamp { time: ClusterTime(time), term: 1, withheld: false }, commands }
}

pub(crate) fn acquire(id: u64, product: &str) -> Command {
    Command::Acquire(Acquire {
        lease: LeaseId(id.into()),
        subject: subject(&format!("app:line-{}", id % 100)),
        product: ProductName::parse(product).expect("a name"),
        holder: HolderName::parse("night build on render-7").expect("a name"),
        version: None,
        ttl: Ttl::from_millis(TTL).expect("a TTL"),
        not_after: ClusterTime(60_000),
        wait_until: None,
    })
}

/// Lease `id` has token `id`: they are taken in order.
pub(crate) fn release(id: u64) -> Command {
    let (lease, token) = (LeaseId(id.into()), Token(id));
    let subject = subject(&format!("app:line-{}", id % 100));
    Command::Release(Release { lease, subject, token })
}

fn renew(id: u64) -> Command {
    let (lease, token) = (LeaseId(id.into()), Token(id));
    let subject = subject(&format!("app:line-{}", id % 100));
    Command::Renew(Renew { lease, subject, token, hold_ended: false })
}

/// The entry number `lap` of `count` renewals each, of leases 1 to `held` in no order. Each
/// is renewed once before any is renewed again, and that is a moment later: a renewal that
/// changes nothing would cost less.
pub(crate) fn renewals(lap: u64, count: u64, held: u64) -> Batch {
    /// Prime, so that its multiples come past every lease.
    const STRIDE: u64 = 15_485_863;
    let first = lap * count;
    let leases = (first..first + count).map(|number| number * STRIDE % held + 1);
    batch(2 + first / held, leases.map(renew).collect())
}

/// What makes an empty ledger serve a license of `seats`, as its first entry.
pub(crate) fn founding(seats: u32) -> Vec<Command> {
    let mut world = World::new(5);
    let issued = world.issue(terms("cad", 1, 1, 1, seats));
    let mut commands = vec![
        world.genesis(),
        World::install(&issued),
        world.attest(&issued, 1),
        world.attest(&issued, 2),
        Command::SignTerm(world.sign(&issued, 1)),
    ];
    commands.extend((1..=3).map(|node| world.beat(node, support::ISSUED, (0, [0; 32]))));
    commands
}

/// A ledger with a license of `seats`, of which leases 1 to `held` are live.
pub(crate) fn serving(seats: u32, held: u64) -> Ledger {
    let mut ledger = Ledger::new();
    ledger.apply(1, 1, &batch(0, founding(seats)));
    let mut next = 1;
    for index in 2.. {
        let ids = next..=held.min(next + TOGETHER - 1);
        if ids.is_empty() {
            break;
        }
        next = ids.end() + 1;
        ledger.apply(index, 1, &batch(1, ids.map(|id| acquire(id, "cad")).collect()));
    }
    assert_eq!(ledger.seats(None).len() as u64, held);
    ledger
}
