//! Backups: their format, the rejection of damaged ones, and restores from parts in any order.

use std::fs;
use std::path::PathBuf;

use crate::support::{self, ISSUED, World, digest_of, subject, terms};
use ledger::cluster::backup::{Backup, Front, Header};
use ledger::command::{
    Acquire, Action, Batch, Command, LeaseId, Outcome, Refusal, Restore, RestoreFinish,
    RestoreRefusal,
};
use ledger::level::Level;
use ledger::limits::{CA_BYTES_MAX, RESTORE_BYTES_MAX, RESTORE_PART_BYTES};
use ledger::name::HolderName;
use ledger::time::{ClusterTime, Stamp, Ttl};
use ledger::view::Comparison;
use ledger::{CodecError, Ledger};
use license::product::{NodeId, ProductName, WallTime};
use proptest::prelude::*;

const STAMP: Stamp = Stamp { time: ClusterTime(10_000), term: 1, withheld: false };

/// Returns a ledger with one license, `leases` leases and one waiter.
fn cluster(world: &mut World, leases: u32) -> Ledger {
    let issued = world.issue(terms("cad", 1, 1, 1, leases));
    let mut commands = vec![world.genesis(), World::install(&issued)];
    commands.extend((1..=2).map(|node| world.beat(node, ISSUED, (256, [5; 32]))));
    commands.extend((1..=2).map(|node| world.attest(&issued, node)));
    commands.push(Command::SignTerm(world.sign(&issued, 1)));
    commands.extend((0..=leases).map(|id| {
        Command::Acquire(Acquire {
            lease: LeaseId(id.into()),
            subject: subject("line-7"),
            product: ProductName::parse("cad").unwrap(),
            holder: HolderName::parse("press 7").unwrap(),
            version: None,
            ttl: Ttl::from_millis(60_000).unwrap(),
            not_after: ClusterTime(30_000),
            wait_until: Some(ClusterTime(60_000)),
        })
    }));
    let mut ledger = Ledger::new();
    ledger.apply(300, 1, &Batch { stamp: STAMP, commands });
    assert_eq!((ledger.live(), ledger.waiters(None).len()), (leases.into(), 1));
    ledger
}

fn header(ledger: &Ledger, taken: WallTime) -> Option<Header> {
    let snapshot = ledger.snapshot();
    let length_and_digest = (snapshot.len() as u64, digest_of(&snapshot));
    Header::of(&ledger.still(), length_and_digest, taken, "0.1.0")
}

fn file(ledger: &Ledger) -> Vec<u8> {
    let snapshot = ledger.snapshot();
    let header = header(ledger, ISSUED.plus_millis(5_000)).expect("a formed cluster");
    [header.encode(), snapshot].concat()
}

#[test]
fn a_backup_keeps_its_encoding() {
    let ledger = cluster(&mut World::new(3), 2);
    let bytes = file(&ledger);
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/backup-1.bin");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &bytes).unwrap();
    }
    let known = fs::read(&path).expect("a golden file; write it with UPDATE=1");
    assert!(known == bytes, "the format of backups changed: give it a new version");
    let backup = Backup::decode(bytes).unwrap();
    assert_eq!(backup.header.cluster, support::CLUSTER);
    assert_eq!((backup.header.index, backup.header.clock), (300, ClusterTime(10_000)));
    assert_eq!(backup.ledger, ledger);
    assert_eq!(backup.snapshot, ledger.snapshot());
}

#[test]
fn a_flipped_bit_anywhere_in_a_backup_is_detected() {
    let bytes = file(&cluster(&mut World::new(3), 2));
    for place in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[place] ^= 1 << (place % 8);
        assert!(Backup::decode(damaged).is_err(), "byte {place}");
    }
}

#[test]
fn a_truncated_or_extended_backup_is_refused() {
    let bytes = file(&cluster(&mut World::new(3), 2));
    for length in 0..bytes.len() {
        assert!(Backup::decode(bytes[..length].to_vec()).is_err(), "{length} bytes");
    }
    assert!(Backup::decode([&bytes[..], &[0]].concat()).is_err());
    let snapshot = cluster(&mut World::new(3), 2).snapshot();
    assert!(matches!(Backup::decode(snapshot), Err(CodecError::Magic { what: "backup" })));
}

#[test]
fn a_header_of_another_ledger_is_refused() {
    let (one, other) = (cluster(&mut World::new(3), 2), cluster(&mut World::new(3), 3));
    let mut header = header(&one, ISSUED).unwrap();
    header.state_hash = other.hash();
    let refused = Backup::decode([header.encode(), one.snapshot()].concat()).unwrap_err();
    assert!(refused.to_string().contains("another ledger"), "{refused}");
}

#[test]
fn an_edited_backup_is_refused_if_a_counter_would_overflow() {
    let mut world = World::new(3);
    let snapshot = cluster(&mut world, 2).snapshot();
    let (state, mut refused) = (&snapshot[..snapshot.len() - 64], 0);
    let maximum = postcard::to_stdvec(&u64::MAX).unwrap();
    // The counters are small, and come before the licenses or after the leases.
    for start in (0..700).chain(state.len() - 100..state.len()) {
        let Some(last) = (start..state.len()).take(2).find(|at| state[*at] < 0x80) else {
            continue;
        };
        let edited = [&state[..start], &maximum, &state[last + 1..]].concat();
        let restored = ledger::codec::seal_snapshot(&edited).and_then(|it| Ledger::restore(&it));
        let Ok(restored) = restored else { continue };
        match Backup::decode(file(&restored)) {
            Ok(Backup { mut ledger, .. }) => {
                assert!(ledger.history().kept <= ledger.history().pages);
                let stamp = Stamp { time: ClusterTime(100_000_000), ..STAMP };
                ledger.apply(301, 1, &Batch { stamp, commands: vec![] });
            }
            Err(error) => refused += usize::from(error.to_string().contains("out of range")),
        }
    }
    assert!(refused >= 8, "only {refused} counters were edited");
}

#[test]
fn nothing_is_backed_up_before_the_cluster_is_formed() {
    assert_eq!(header(&Ledger::new(), ISSUED), None);
}

/// Returns a ledger whose backup has several parts, so that their order matters.
fn large() -> &'static (World, Ledger) {
    static LARGE: std::sync::OnceLock<(World, Ledger)> = std::sync::OnceLock::new();
    LARGE.get_or_init(|| {
        let mut world = World::new(3);
        let ledger = cluster(&mut world, 1_500);
        (world, ledger)
    })
}

/// Applies one step of a restore as the log entry `index`.
fn apply_step(ledger: &mut Ledger, index: u64, step: Restore) -> Outcome {
    let stamp = Stamp { time: ClusterTime(0), term: 1, withheld: false };
    let commands = vec![Command::Restore(step)];
    ledger.apply(index, 1, &Batch { stamp, commands }).replies.remove(0).outcome
}

#[test]
fn a_restored_ledger_has_the_state_of_the_backup_in_a_new_epoch() {
    let (world, before) = large();
    let snapshot = before.snapshot();
    let mut after = Ledger::new();
    let plan = world.plan(&snapshot, 1_000, 60_000);
    let parts = plan.parts();
    assert!(parts >= 3 && snapshot.len() > 2 * RESTORE_PART_BYTES, "{parts} parts");
    apply_step(&mut after, 1, Restore::Begin(plan));
    for number in 0..parts {
        apply_step(&mut after, 2, Restore::Part(world.part(&snapshot, number)));
        assert_eq!(after.restoring().map(|(_, next)| next), Some(number + 1));
        assert!(
            after.charter().is_none() && after.licenses().is_empty(),
            "an unfinished restore must not be visible"
        );
    }
    let finish = RestoreFinish { backup: digest_of(&snapshot) };
    // A checkpoint is taken at index 256. The backup has the members' hashes for the same index of
    // the old log, and these must not be compared with it.
    assert_eq!(apply_step(&mut after, 256, Restore::Finish(finish)), Outcome::Done);
    assert_eq!(after.check(), Ok(()));
    assert!(after.checkpoint().is_some_and(|(index, hash)| index == 256 && hash != [5; 32]));
    let compared = after.comparisons(NodeId(3));
    assert!(compared.iter().all(|(_, with)| *with == Comparison::NotComparable), "{compared:?}");
    assert_eq!((after.epoch(), after.clock()), (1_000, before.clock()));
    assert_eq!(after.seats(None), before.seats(None));
    assert_eq!(after.waiters(None), before.waiters(None));
    assert_eq!(after.counters(), before.counters());
    assert_eq!(after.charter(), before.charter());
    assert_eq!(after.quiet_until(), Some(before.clock().plus_millis(60_000)));
    assert!(after.restoring().is_none());
    assert!(
        after.members().iter().all(|member| !member.live),
        "no member has sent a heartbeat since the restore"
    );
}

#[test]
fn an_empty_or_oversized_restore_and_an_oversized_part_are_refused() {
    let (world, _) = large();
    let mut plan = world.plan(&[7], 1_000, 0);
    let mut begin = |bytes: u64| {
        plan.bytes = bytes;
        apply_step(&mut Ledger::new(), 1, Restore::Begin(plan.clone()))
    };
    assert_eq!(begin(RESTORE_BYTES_MAX), Outcome::Done);
    for bytes in [0, RESTORE_BYTES_MAX + 1] {
        let Outcome::Refused(refusal) = begin(bytes) else {
            panic!("a restore of {bytes} bytes was accepted")
        };
        assert!(refusal.to_string().contains("4294967296"), "{refusal}");
    }
    let (mut ledger, long) = (Ledger::new(), vec![7; RESTORE_PART_BYTES + 1]);
    apply_step(&mut ledger, 1, Restore::Begin(world.plan(&long, 1_000, 0)));
    let mut part = world.part(&long, 0);
    part.bytes = ledger::command::Blob(long);
    let Outcome::Refused(refusal) = apply_step(&mut ledger, 2, Restore::Part(part)) else {
        panic!("an oversized part was accepted")
    };
    assert!(refusal.to_string().contains("part 0"), "{refusal}");
}

#[test]
fn a_restore_with_an_oversized_ca_certificate_is_refused() {
    let (world, _) = large();
    let begin = |length: usize| {
        let mut plan = world.plan(&[7], 1_000, 0);
        plan.ca = vec![7; length];
        apply_step(&mut Ledger::new(), 1, Restore::Begin(plan))
    };
    assert_eq!(begin(CA_BYTES_MAX), Outcome::Done);
    let Outcome::Refused(refusal) = begin(CA_BYTES_MAX + 1) else {
        panic!("an oversized CA certificate was accepted")
    };
    assert!(refusal.to_string().contains("4097 bytes and the limit is 4096"), "{refusal}");
}

/// The parts have valid checksums, but do not decode as a ledger.
#[test]
fn parts_that_do_not_decode_leave_the_cluster_unformed() {
    let (world, _) = large();
    let nonsense = vec![7; RESTORE_PART_BYTES + 1];
    let mut ledger = Ledger::new();
    apply_step(&mut ledger, 1, Restore::Begin(world.plan(&nonsense, 1_000, 0)));
    for number in 0..2 {
        apply_step(&mut ledger, 2, Restore::Part(world.part(&nonsense, number)));
    }
    let finish = RestoreFinish { backup: digest_of(&nonsense) };
    let outcome = apply_step(&mut ledger, 3, Restore::Finish(finish));
    let Outcome::Refused(Refusal::Restore(refusal)) = outcome else { panic!("{outcome:?}") };
    assert!(matches!(*refusal, RestoreRefusal::Damaged { .. }), "{refusal}");
    assert!(ledger.charter().is_none() && ledger.restoring().is_none());
    assert_eq!(ledger.check(), Ok(()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Parts arrive in any order and twice, and one node restarts from a snapshot in between. Both
    /// nodes must end with the same ledger and hash (S18, S19).
    #[test]
    fn parts_may_come_in_any_order(
        order in Just((0..large().1.snapshot().len().div_ceil(RESTORE_PART_BYTES) as u32)
            .flat_map(|number| [number, number]).collect::<Vec<_>>()).prop_shuffle(),
        restart_after in 0..4usize,
    ) {
        let (world, before) = large();
        let snapshot = before.snapshot();
        let mut nodes = [Ledger::new(), Ledger::new()];
        let plan = world.plan(&snapshot, 1_000, 60_000);
        for node in &mut nodes {
            apply_step(node, 1, Restore::Begin(plan.clone()));
        }
        for (place, number) in order.iter().enumerate() {
            for node in &mut nodes {
                let outcome = apply_step(node, 2, Restore::Part(world.part(&snapshot, *number)));
                prop_assert_eq!(outcome, Outcome::Done);
            }
            if place == restart_after {
                nodes[1] = Ledger::restore(&nodes[1].snapshot()).unwrap();
            }
        }
        let finish = RestoreFinish { backup: plan.backup };
        for node in &mut nodes {
            prop_assert_eq!(apply_step(node, 3, Restore::Finish(finish.clone())), Outcome::Done);
            prop_assert_eq!(node.check(), Ok(()));
        }
        prop_assert_eq!(nodes[0].hash(), nodes[1].hash());
        prop_assert_eq!(nodes[0].seats(None), before.seats(None));
    }

    #[test]
    fn reading_a_backup_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let _ = Backup::decode(bytes.clone());
        let _ = Front::decode(&[b"TRBK\x01\0", &bytes[..]].concat());
    }
}

#[test]
fn the_record_of_the_last_backup_outlasts_later_actions() {
    let world = World::new(3);
    let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
    genesis.level = Level::THREE;
    let action = |name: &str| {
        let (by, action) = (subject("ops"), name.to_owned());
        Command::RecordAction(Action { by, person: None, action, detail: String::new() })
    };
    let mut ledger = Ledger::new();
    ledger.apply(1, 1, &Batch { stamp: STAMP, commands: vec![Command::Genesis(genesis)] });
    assert_eq!(ledger.last_backup(), None);
    let names = ["backup", "backup"].into_iter().chain(["revoke-seat"; 1_100]);
    for (index, name) in (2..).zip(names) {
        ledger.apply(index, 1, &Batch { stamp: STAMP, commands: vec![action(name)] });
    }
    assert!(ledger.last_backup().is_some());
    let backups = ledger.actions().filter(|(_, it)| it.action == "backup").count();
    assert_eq!((backups, ledger.actions().count()), (1, 1_000));
}
