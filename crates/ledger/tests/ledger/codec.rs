//! The stored formats: golden files, strict decoding, and decoders that never panic.
//!
//! Golden files pin the formats. `UPDATE=1` rewrites them; do that only together with a new format
//! version.

use crate::support::{self, CLUSTER, FIRM, ISSUED, World, golden, subject, terms};
use ledger::command::{
    AbandonReplacement, Acquire, AcquireOption, AcquireWith, Action, Anchor, AnchorId, Batch,
    Cancel, Command, Consume, Distrust, FinishReplacement, IssueToken, Item, LeaseId, NamedUser,
    OrderRepair, RaiseLevel, Release, RemoveLicense, Renew, Requester, Restore, RestoreFinish,
    Revoke, RevokeCertificate, RevokeToken, RotateRoot, SetRetention, StartEmergency, Token, Trust,
    Unlock, WithdrawShare,
};
use ledger::level::{HIGHEST, Level};
use ledger::limits::BATCH_COMMANDS_MAX;
use ledger::name::HolderName;
use ledger::time::{ClusterTime, Stamp, Ttl};
use ledger::usage::{Page, Retention};
use ledger::{CodecError, Ledger};
use license::product::{NodeId, ProductName, Version};
use license::reset::ResetTerms;
use proptest::prelude::*;

fn acquire(id: u128, wait_until: Option<u64>) -> Command {
    Command::Acquire(Acquire {
        lease: LeaseId(id),
        subject: subject("line-7"),
        product: ProductName::parse("cad").unwrap(),
        holder: HolderName::parse("press 7").unwrap(),
        version: Some(Version { major: 3, minor: 1 }),
        ttl: Ttl::from_millis(10_000).unwrap(),
        not_after: ClusterTime(30_000),
        wait_until: wait_until.map(ClusterTime),
    })
}

/// Returns one batch with every command of level 1.
fn batch() -> Batch {
    let mut world = World::new(3);
    let issued = world.issue(terms("cad", 1, 1, 1, 2));
    let license = issued.license.terms().license;
    let ops = || subject("ops");
    let (from, to) = (ISSUED.plus_millis(500), ISSUED);
    let reset = ResetTerms { cluster: CLUSTER, serial: 1, from, to, issued: ISSUED };
    let (digest, expires) = ([4; 32], ISSUED.plus_millis(1_000_000));
    let commands = vec![
        world.genesis(),
        World::install(&issued),
        world.beat(1, ISSUED, (0, [0; 32])),
        world.beat(2, ISSUED, (0, [0; 32])),
        world.attest(&issued, 1),
        world.attest(&issued, 2),
        Command::SignTerm(world.sign(&issued, 1)),
        acquire(1, None),
        acquire(2, None),
        acquire(3, Some(60_000)),
        Command::Renew(Renew {
            lease: LeaseId(1),
            subject: subject("line-7"),
            token: Token(1),
            hold_ended: true,
        }),
        Command::Revoke(Revoke { seat: Token(1), by: ops() }),
        Command::Release(Release {
            lease: LeaseId(2),
            subject: subject("line-7"),
            token: Token(2),
        }),
        Command::Cancel(Cancel { lease: LeaseId(9), subject: subject("line-8") }),
        Command::IssueToken(IssueToken { digest, subject: subject("line-7"), expires, by: ops() }),
        Command::RevokeToken(RevokeToken { subject: subject("line-9"), by: ops() }),
        Command::WithdrawShare(WithdrawShare { license, node: NodeId(3), by: ops() }),
        Command::Restore(Restore::Begin(world.plan(&[1, 2, 3], 100, 60_000))),
        Command::Restore(Restore::Part(world.part(&[1, 2, 3], 0))),
        Command::Restore(Restore::Finish(RestoreFinish { backup: support::digest_of(&[1, 2, 3]) })),
        world.newcomer(3, 4, None, 4711),
        Command::AbandonReplacement(AbandonReplacement {
            old: NodeId(3),
            new: NodeId(4),
            by: ops(),
        }),
        world.newcomer(3, 5, None, 4711),
        Command::FinishReplacement(FinishReplacement { old: NodeId(3), new: NodeId(5), by: ops() }),
        Command::OrderRepair(OrderRepair { license, node: NodeId(5), by: ops() }),
        world.repair(&issued, [1, 2], 3, (5, 5)),
        world.reset(FIRM, reset),
        Command::RevokeCertificate(RevokeCertificate {
            fingerprint: [5; 32],
            subject: subject("op:ana"),
            from: ISSUED,
            expires,
            by: ops(),
        }),
        Command::RaiseLevel(RaiseLevel { level: Level::LOWEST, by: ops() }),
        Command::SetRetention(SetRetention {
            retention: Retention::new(30, 128).unwrap(),
            by: ops(),
        }),
        Command::Trust(Trust { anchor: Anchor::ClusterCa(support::ca("second")), by: ops() }),
        Command::Trust(Trust { anchor: Anchor::Vendor(world.root_of("beta")), by: ops() }),
        Command::Distrust(Distrust { anchor: AnchorId::Vendor([3; 32]), by: ops() }),
        Command::Distrust(Distrust { anchor: AnchorId::ClusterCa([3; 32]), by: ops() }),
    ];
    Batch { stamp: Stamp { time: ClusterTime(1_000), term: 1, withheld: false }, commands }
}

fn ledger() -> Ledger {
    let mut ledger = Ledger::new();
    ledger.apply(300, 1, &batch());
    ledger
}

#[test]
fn a_batch_keeps_its_encoding() {
    let bytes = batch().encode().unwrap();
    golden("batch-2.bin", &bytes);
    assert_eq!(Batch::decode(&bytes), Ok(batch()));
}

#[test]
fn a_snapshot_keeps_its_encoding() {
    let bytes = ledger().snapshot();
    golden("snapshot-2.bin", &bytes);
    assert_eq!(Ledger::restore(&bytes), Ok(ledger()));
}

/// A batch with every command of level 2, and the snapshot after it.
#[test]
fn a_batch_and_a_snapshot_of_level_2_keep_their_encoding() {
    let mut world = World::new(3);
    let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
    genesis.level = Level::TWO;
    let Command::Acquire(acquire) = acquire(1, None) else { panic!("expected an acquire") };
    let issued = world.issue(terms("cad", 1, 1, 1, 2));
    let [old, new] = ["acme", "beta"].map(|name| world.root_of(name).key.digest());
    let ops = || subject("ops");
    let (license, product) = (issued.license.terms().license, ProductName::parse("sim").unwrap());
    let [user, machine] = ["ann", "ws7"].map(|name| ledger::name::Name::parse(name).unwrap());
    let named = NamedUser { license, user: user.clone(), by: ops() };
    let requester = Requester {
        user: Some(user),
        machine: Some(machine),
        address: Some([127, 0, 0, 1].into()),
        user_authenticated: true,
        machine_authenticated: false,
    };
    let item = Item {
        lease: LeaseId(2),
        product: product.clone(),
        count: 3,
        version: None,
        release_lock: Some([5; 32]),
    };
    let mut commands = vec![
        Command::Genesis(genesis),
        World::install(&issued),
        Command::AcquireWith(AcquireWith {
            acquire,
            options: vec![
                AcquireOption::ReleaseLock([6; 32]),
                AcquireOption::Requester(requester.clone()),
                AcquireOption::Count(2),
                AcquireOption::More(vec![item]),
                AcquireOption::ReleaseDate(support::ISSUED),
                AcquireOption::Borrow(5_000),
            ],
        }),
        Command::Unlock(Unlock {
            lease: LeaseId(1),
            subject: subject("line-7"),
            token: Some(Token(1)),
            key: [7; 32],
        }),
        Command::Trust(Trust { anchor: Anchor::Vendor(world.root_of("beta")), by: ops() }),
        Command::RotateRoot(RotateRoot { old, new, by: ops() }),
        Command::Consume(Consume {
            id: LeaseId(3),
            subject: subject("line-7"),
            requester,
            product,
            units: 4,
            not_after: ClusterTime(2_000),
        }),
        Command::StartEmergency(StartEmergency { license, by: ops() }),
        Command::AddNamedUser(named.clone()),
        Command::RemoveNamedUser(named),
        Command::RecordAction(Action {
            by: ops(),
            person: Some("Ann".into()),
            action: "revoke".into(),
            detail: "seat 1".into(),
        }),
        Command::RemoveLicense(RemoveLicense { license, by: ops() }),
    ];
    commands.extend(ledger::policy::Policy::default().commands(&Default::default(), 0, &ops()));
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    let (batch, mut ledger) = (Batch { stamp, commands }, Ledger::new());
    ledger.apply(1, 1, &batch);
    golden("batch-2-level-2.bin", &batch.encode().unwrap());
    golden("snapshot-2-level-2.bin", &ledger.snapshot());
    assert_eq!(Batch::decode(&batch.encode().unwrap()), Ok(batch));
    assert_eq!(Ledger::restore(&ledger.snapshot()), Ok(ledger));
}

#[test]
fn a_term_signed_by_a_node_keeps_its_encoding() {
    let commands = vec![World::new(1).sign_as_node(2, 1)];
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden("batch-2-level-3-term.bin", &Batch { stamp, commands }.encode().unwrap());
}

#[test]
fn a_borrow_extension_keeps_its_encoding() {
    use ledger::command::{ExtendBorrow, Renew};

    let (lease, subject, token) = (LeaseId(1), subject("line-7"), Token(2));
    let renew = Renew { lease, subject, token, hold_ended: false };
    let commands = vec![Command::ExtendBorrow(ExtendBorrow { renew, period_ms: 5_000 })];
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden("batch-2-level-3-extend.bin", &Batch { stamp, commands }.encode().unwrap());
}

#[test]
fn idle_time_a_project_and_alternatives_keep_their_encoding() {
    use ledger::command::{AcquireOption, AcquireWith, Item, Renew, RenewIdle};

    let Command::Acquire(acquire) = acquire(1, None) else { panic!("expected an acquire") };
    let (lease, subject) = (acquire.lease, acquire.subject.clone());
    let renew = Renew { lease, subject, token: Token(2), hold_ended: false };
    let product = ProductName::parse("cam").unwrap();
    let item = Item { lease: LeaseId(2), product, count: 3, version: None, release_lock: None };
    let project = ledger::name::Name::parse("p-7").unwrap();
    let options = vec![AcquireOption::Project(project), AcquireOption::Alternatives(vec![item])];
    let commands = vec![
        Command::RenewIdle(RenewIdle { renew, idle_ms: 5_000 }),
        Command::AcquireWith(AcquireWith { acquire, options }),
    ];
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden("batch-2-level-3-idle.bin", &Batch { stamp, commands }.encode().unwrap());
}

#[test]
fn changes_to_an_account_keep_their_encoding() {
    use ledger::command::{AccountChange, AccountCommand, AccountToken, LicenseUse};
    use license::product::{LicenseId, WallTime};

    let license = LicenseId::parse("1:2:3").unwrap();
    let tokens = vec![AccountToken {
        subject: subject("acct:acme/ana/d1"),
        digest: [7; 32],
        expires: WallTime(5),
        licenses: Some(vec![license]),
    }];
    let used = LicenseUse { units: 4, first_use: Some(WallTime(5)), emergencies: 6 };
    let changes = [
        AccountChange::SetTokens { after: None, through: Some(subject("acct:acme/z")), tokens },
        AccountChange::CarryOver { license, used },
        AccountChange::Remove,
    ];
    let commands = changes.map(|change| {
        let (account, by) = ("acme".parse().unwrap(), subject("ops"));
        Command::Account(Box::new(AccountCommand { account, change, by }))
    });
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    let batch = Batch { stamp, commands: commands.into() };
    golden("batch-2-level-3-account.bin", &batch.encode().unwrap());
}

/// Pins the history page that the level-1 batch writes.
#[test]
fn a_history_page_keeps_its_encoding() {
    let applied = Ledger::new().apply(300, 1, &batch());
    let [page] = applied.pages.as_slice() else { panic!("expected one page") };
    golden("page-1.bin", &page.bytes);
    let read = Page::decode(&page.bytes).unwrap();
    assert_eq!(read.encode(), page.bytes);
    assert!(Page::decode(&page.bytes[..page.bytes.len() - 1]).is_err());
    assert!(Page::decode(&[&page.bytes[..], &[0]].concat()).is_err());
}

#[test]
fn a_flipped_bit_anywhere_in_a_snapshot_is_detected() {
    let bytes = ledger().snapshot();
    for place in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[place] ^= 1 << (place % 8);
        assert!(Ledger::restore(&damaged).is_err(), "byte {place}");
    }
}

#[test]
fn a_truncated_or_extended_batch_or_snapshot_is_refused() {
    let (batch, snapshot) = (batch().encode().unwrap(), ledger().snapshot());
    for length in 0..batch.len() {
        assert!(Batch::decode(&batch[..length]).is_err(), "{length} bytes of a batch");
    }
    for length in 0..snapshot.len() {
        assert!(Ledger::restore(&snapshot[..length]).is_err(), "{length} bytes of a snapshot");
    }
    assert!(Batch::decode(&[&batch[..], &[0]].concat()).is_err());
    assert!(Ledger::restore(&[&snapshot[..], &[0]].concat()).is_err());
}

#[test]
fn a_wrong_magic_number_and_a_newer_format_version_are_reported() {
    let mut bytes = batch().encode().unwrap();
    assert!(matches!(Ledger::restore(&bytes), Err(CodecError::Magic { what: "snapshot" })));
    bytes[4] = 3;
    assert!(matches!(Batch::decode(&bytes), Err(CodecError::Version { found: 3, known: 2, .. })));
}

/// An older build refuses data of a higher feature level, and its error says to start the newer
/// build again.
#[test]
fn data_of_an_unsupported_feature_level_is_refused_with_that_level() {
    let later = Level::new(HIGHEST.number() + 1).unwrap();
    let mut batch = batch().encode().unwrap();
    batch[6] = later.number() as u8;
    let refused = Batch::decode(&batch).unwrap_err();
    assert!(matches!(refused, CodecError::Level { found, .. } if found == later), "{refused}");
    assert!(refused.to_string().contains("start the newer build again"), "{refused}");

    let (mut ledger, mut world) = (Ledger::new(), World::new(3));
    (1..=3).for_each(|node| world.upgrade(node, later));
    let mut commands = vec![world.genesis()];
    commands.extend((1..=3).map(|node| world.beat(node, ISSUED, (0, [0; 32]))));
    commands.push(Command::RaiseLevel(RaiseLevel { level: later, by: subject("ops") }));
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    ledger.apply(1, 1, &Batch { stamp, commands });
    assert!(!ledger.is_within_reach());
    let refused = Ledger::restore(&ledger.snapshot()).unwrap_err();
    assert!(matches!(refused, CodecError::Level { found, .. } if found == later), "{refused}");
}

#[test]
fn a_batch_that_states_another_level_than_it_has_is_refused() {
    let mut bytes = batch().encode().unwrap();
    bytes[6] = 0;
    assert!(matches!(Batch::decode(&bytes), Err(CodecError::Damaged { what: "batch", .. })));
}

#[test]
fn a_batch_with_too_many_commands_is_not_encoded() {
    let commands = vec![acquire(1, None); BATCH_COMMANDS_MAX + 1];
    let stamp = Stamp { time: ClusterTime(0), term: 1, withheld: false };
    let too_large = Batch { stamp, commands };
    assert!(matches!(too_large.encode(), Err(CodecError::TooLarge { unit: "commands", .. })));
}

#[test]
fn a_name_that_breaks_its_rules_does_not_decode() {
    let bytes = batch().encode().unwrap();
    let at = bytes.windows(6).position(|window| window == b"line-7").unwrap();
    let mut broken = bytes;
    broken[at + 4] = b' ';
    assert!(matches!(Batch::decode(&broken), Err(CodecError::Damaged { what: "batch", .. })));
}

proptest! {
    #[test]
    fn decoders_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let _ = Batch::decode(&bytes);
        let _ = Ledger::restore(&bytes);
        let _ = Page::decode(&[b"TRLU\x01\0", &bytes[..]].concat());
        // A valid magic number, format version and feature level let the bytes reach the decoder.
        let _ = Batch::decode(&[&golden_batch()[..7], &bytes[..]].concat());
        let _ = Ledger::restore(&[b"TRLS\x02\0\x01", &bytes[..]].concat());
    }

    #[test]
    fn damaged_batches_never_panic(place in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = golden_batch();
        let place = place.index(bytes.len());
        bytes[place] = byte;
        if let Ok(batch) = Batch::decode(&bytes) {
            // `apply` is total, so it must handle any batch that decodes.
            let mut ledger = Ledger::new();
            ledger.apply(1, batch.stamp.term, &batch);
            prop_assert_eq!(ledger.check(), Ok(()));
        }
    }
}

fn golden_batch() -> Vec<u8> {
    static BYTES: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
    BYTES.get_or_init(|| batch().encode().unwrap()).clone()
}

#[test]
fn the_state_hash_detects_an_altered_snapshot_with_a_valid_checksum() {
    use sha2::{Digest, Sha256};
    let bytes = ledger().snapshot();
    let (summed, _) = bytes.split_last_chunk::<32>().unwrap();
    let mut altered = summed.to_vec();
    // Changing a holder's name leaves the state valid, so only the state hash can detect it.
    let at = altered.windows(7).position(|window| window == b"press 7").unwrap();
    altered[at] = b'P';
    let checksum = Sha256::digest(&altered);
    altered.extend_from_slice(&checksum);
    let refused = Ledger::restore(&altered).unwrap_err().to_string();
    assert!(refused.contains("hash"), "{refused}");
}
