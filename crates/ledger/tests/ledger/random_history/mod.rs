//! Generators of random ledger histories, and the cached licenses that they use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock};

use crate::support::{ISSUED, Issued, World, terms};
use ledger::command::Command;
use ledger::level::Level;
use license::product::{Epoch, Version, WallTime};
use license::terms::Counting;
use paper::{Edition, Extras, Mode, Rank, Sold, Terms};
use proptest::prelude::*;

/// The number of request ids that operations draw from.
pub(crate) const IDS: u8 = 100;
/// The highest Raft term in a history.
pub(crate) const TERMS: u64 = 3;

/// One log entry: the elapsed time, the nodes that send heartbeats, and the operations.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    /// In milliseconds. A negative value simulates a new leader whose clock is behind.
    pub(crate) elapsed: i64,
    /// The nodes that send a heartbeat. Bit 0 is node 1.
    pub(crate) heartbeat_mask: u8,
    pub(crate) asked: Vec<Op>,
    pub(crate) new_term: bool,
    /// Whether an entry with a stamp of another Raft term comes first. It must have no effect.
    pub(crate) stale: bool,
    /// Whether the ledger is first reloaded from its snapshot.
    pub(crate) restart: bool,
}

/// One operation. Several variants have these fields:
///
/// - `edition`: an index into [`LICENSES`].
/// - `ahead`: the milliseconds until the request's `not_after`.
/// - `wrong`: whether the command has a wrong fencing token.
/// - An optional `subject`: the caller, if it is not simply the request's owner.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    Acquire {
        id: u8,
        subject: u8,
        product: usize,
        version: Option<u32>,
        ttl: u64,
        wait: Option<u64>,
        ahead: u64,
        extras: Extras,
        features: u32,
        rank: Rank,
    },
    Consume {
        id: u8,
        product: usize,
        units: u64,
        ahead: u64,
        /// From level 6, the roots that the program pins.
        roots: &'static [&'static str],
    },
    /// Lets the second root sign for the firm too.
    Rotate,
    /// Applies a policy that reserves these numbers of `cad` seats for the first two subjects.
    Reserve([u32; 2]),
    /// Like `Reserve`, with rules that allow (`true`) or deny some licenses to a subject.
    NameLicenses([u32; 2], Vec<(bool, Vec<u32>, u32)>),
    /// Retries the acquire with this id, or makes a default one if the id is new.
    Again {
        id: u8,
        subject: Option<u8>,
    },
    Renew {
        id: u8,
        wrong: bool,
        subject: Option<u8>,
    },
    Release {
        id: u8,
        wrong: bool,
        subject: Option<u8>,
    },
    Cancel {
        id: u8,
        subject: Option<u8>,
    },
    Revoke {
        id: u8,
    },
    Install {
        edition: usize,
    },
    Attest {
        edition: usize,
        node: usize,
    },
    Sign {
        edition: usize,
        term: u64,
    },
    SignAll,
    NarrowFreeze,
    EndFreeze,
    NoteRequest(ledger::command::Route),
    /// Applies a policy with only this minimum TTL: for `cad`, or else for all products.
    MinimumTtl {
        millis: u64,
        is_for_cad: bool,
    },
    /// Installs, attests and signs a license revision in one entry.
    Update {
        edition: usize,
    },
    Withdraw {
        edition: usize,
        node: usize,
    },
    /// Replays a node's earlier heartbeat. `back` is 0 for its latest one.
    Replay {
        node: usize,
        back: usize,
    },
}

pub(crate) fn op() -> impl Strategy<Value = Op> {
    let id = 0..IDS;
    let other = prop::option::weighted(0.1, 0..4u8);
    let wrong = prop::bool::weighted(0.1);
    let wait = prop::option::weighted(
        0.7,
        prop::sample::select(vec![0, 1, 5_000, 15_000, 20_000, 90_000]),
    );
    let ahead = prop::sample::select(vec![0, 1_000, 30_000, 59_999, 60_000, 60_001]);
    let version = prop::option::weighted(0.2, 1..4u32);
    let ttl = prop::sample::select(vec![1_000, 10_000, 30_000, 60_000]);
    let acquire = (
        id.clone(),
        0..4u8,
        prop::sample::select(vec![0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 3, 4, 5, 5, 5, 5, 6, 6]),
        version,
        ttl,
        wait,
        ahead,
    )
        .prop_map(|(id, subject, product, version, ttl, wait, ahead)| Op::Acquire {
            id,
            subject,
            product,
            version,
            ttl,
            wait,
            ahead,
            extras: Extras::default(),
            features: 0,
            rank: Rank::Newcomer,
        });
    let edition = 0..LICENSES.len();
    prop_oneof![
        40 => acquire,
        10 => (id.clone(), other.clone()).prop_map(|(id, subject)| Op::Again { id, subject }),
        16 => (id.clone(), wrong, other.clone())
            .prop_map(|(id, wrong, subject)| Op::Renew { id, wrong, subject }),
        16 => (id.clone(), wrong, other.clone())
            .prop_map(|(id, wrong, subject)| Op::Release { id, wrong, subject }),
        5 => (id.clone(), other).prop_map(|(id, subject)| Op::Cancel { id, subject }),
        2 => id.prop_map(|id| Op::Revoke { id }),
        2 => edition.clone().prop_map(|edition| Op::Install { edition }),
        2 => (edition.clone(), 0..3usize).prop_map(|(edition, node)| Op::Attest { edition, node }),
        2 => (edition.clone(), 1..=TERMS).prop_map(|(edition, term)| Op::Sign { edition, term }),
        5 => Just(Op::SignAll),
        4 => edition.clone().prop_map(|edition| Op::Update { edition }),
        1 => (edition, 0..3usize).prop_map(|(edition, node)| Op::Withdraw { edition, node }),
        2 => (0..3usize, 0..3usize).prop_map(|(node, back)| Op::Replay { node, back }),
    ]
}

/// Generates operations mostly for `cad`, with counts, borrowing, units and reservations.
pub(crate) fn op_of_level_2() -> impl Strategy<Value = Op> {
    let count = prop::sample::select(vec![1, 1, 1, 2, 2, 3, 4, 6]);
    let borrow = prop::option::weighted(0.25, prop::sample::select(vec![2_000, 18_000, 50_000]));
    let seats = (op(), count, borrow).prop_map(|(mut op, count, borrow)| {
        if let Op::Acquire { product: product @ 0..=3, extras, .. } = &mut op {
            (*product, *extras) = (0, Extras { count, borrow });
        }
        op
    });
    prop_oneof![
        40 => seats,
        5 => consume(),
        2 => [0..3u32, 0..3u32].prop_map(Op::Reserve),
        1 => (6..8usize).prop_map(|edition| Op::Update { edition }),
    ]
}

fn consume() -> impl Strategy<Value = Op> {
    let product = prop::sample::select(vec![0, 0, 0, 0, 0, 1, 4]);
    let ahead = prop::sample::select(vec![0, 1_000, 60_000, 60_001]);
    let roots = prop::sample::select(vec![&ROOTS[..0], &ROOTS[..1], &ROOTS[1..], &ROOTS[..]]);
    (0..8u8, product, 3..5u64, ahead, roots).prop_map(|(id, product, units, ahead, roots)| {
        Op::Consume { id, product, units, ahead, roots }
    })
}

/// Generates requests for units, and updates that change a unit counter or its vendor root.
pub(crate) fn op_of_units() -> impl Strategy<Value = Op> {
    prop_oneof![12 => consume(), 1 => (6..8usize).prop_map(|edition| Op::Update { edition })]
}

/// Like [`op_of_level_2`], with feature bits, and more updates that change them.
pub(crate) fn op_of_level_4() -> impl Strategy<Value = Op> {
    let mask = prop::sample::select(vec![0, 0, 0, 1, 1, 2, 2, 3, 4]);
    let seats = (prop_oneof![3 => op_of_level_2(), 1 => op()], mask).prop_map(|(mut op, mask)| {
        if let Op::Acquire { features, .. } = &mut op {
            *features = mask;
        }
        op
    });
    prop_oneof![30 => seats, 1 => (6..17usize).prop_map(|edition| Op::Update { edition })]
}

/// Like [`op_of_level_4`], with policy rules that name licenses.
pub(crate) fn op_with_license_rules() -> impl Strategy<Value = Op> {
    let ids = prop::sample::subsequence(vec![11, 12, 21, 31, 41, 42, 51, 52, 61, 62], 1..5);
    let rules = prop::collection::vec((any::<bool>(), ids, 0..4u32), 1..5);
    let seats = prop::sample::select(vec![[0, 0], [0, 0], [1, 0], [1, 2]]);
    let policy = (seats, rules).prop_map(|(seats, rules)| Op::NameLicenses(seats, rules));
    prop_oneof![10 => op_of_level_4(), 1 => policy]
}

/// Like [`op_of_level_4`], with programs that survived a restore, and long TTLs for two products.
pub(crate) fn op_of_a_restore() -> impl Strategy<Value = Op> {
    let ranks = [Rank::Running, Rank::Paused, Rank::Newcomer, Rank::Newcomer];
    (op_of_level_4(), prop::sample::select(ranks.to_vec())).prop_map(|(mut op, chosen)| {
        if let Op::Acquire { product, ttl, extras, rank, .. } = &mut op {
            *rank = if extras.borrow.is_some() { Rank::Newcomer } else { chosen };
            *ttl *= if [1, 5].contains(product) { 5 } else { 1 };
        }
        op
    })
}

/// Like [`op_of_a_restore`], with minimum TTLs and the first requests of applications.
pub(crate) fn op_of_level_7() -> impl Strategy<Value = Op> {
    use ledger::command::Route;
    let route = prop::sample::select(vec![Route::Usual, Route::PastBalancers]);
    let minimum = (prop::sample::select(vec![70_000, 400_000]), any::<bool>());
    prop_oneof![
        60 => op_of_a_restore(),
        2 => route.prop_map(Op::NoteRequest),
        1 => minimum.prop_map(|(millis, is_for_cad)| Op::MinimumTtl { millis, is_for_cad }),
    ]
}

pub(crate) fn step(op: impl Strategy<Value = Op>) -> impl Strategy<Value = Step> {
    let elapsed = prop::sample::select(vec![
        0, 0, 0, 1, 500, 1_000, 1_000, 1_000, 1_000, 2_000, 2_000, 2_999, 3_000, 3_001, 5_000,
        15_000, -5_000,
    ]);
    let heartbeat_mask = prop_oneof![15 => Just(0b111u8), 1 => 0..8u8];
    (
        elapsed,
        heartbeat_mask,
        prop::collection::vec(op, 0..6),
        prop::bool::weighted(0.04),
        prop::bool::weighted(0.05),
        prop::bool::weighted(0.1),
    )
        .prop_map(|(elapsed, heartbeat_mask, asked, new_term, stale, restart)| Step {
            elapsed,
            heartbeat_mask,
            asked,
            new_term,
            stale,
            restart,
        })
}

pub(crate) const PRODUCTS: [&str; 7] = ["cad", "cam", "cut", "dye", "nil", "fab", "gas"];

/// A license revision: id, serial, product, counting, seats, milliseconds until it expires, and
/// highest major version. The id is ten times the product code, plus the TMR id.
pub(crate) type LicenseSpec = (u32, u64, &'static str, Mode, u64, Option<u64>, Option<u32>);
pub(crate) const LICENSES: [LicenseSpec; 18] = [
    (11, 1, "cad", Mode::Instance, 3, None, None),
    (12, 1, "cad", Mode::Instance, 1, Some(40_000), None),
    (21, 1, "cam", Mode::Station, 2, None, None),
    (31, 1, "cut", Mode::Exclusive, 2, None, None),
    (41, 1, "dye", Mode::Instance, 2, None, Some(2)),
    (42, 1, "dye", Mode::Station, 1, None, None),
    (11, 2, "cad", Mode::Instance, 1, None, Some(2)),
    (11, 3, "cad", Mode::Instance, 4, None, None),
    (21, 2, "cam", Mode::Station, 1, None, None),
    (31, 2, "cut", Mode::Exclusive, 1, None, None),
    (41, 2, "dye", Mode::Unlimited, 0, Some(90_000), None),
    (51, 1, "fab", Mode::Station, 2, None, None),
    (52, 1, "fab", Mode::Station, 1, None, None),
    (51, 2, "fab", Mode::Station, 1, None, None),
    (52, 2, "fab", Mode::Station, 2, Some(60_000), None),
    (61, 1, "gas", Mode::Exclusive, 1, None, None),
    (62, 1, "gas", Mode::Instance, 1, None, Some(2)),
    // This update changes the product name, so it is refused.
    (12, 2, "cam", Mode::Instance, 1, None, None),
];

pub(crate) fn model_license(edition: usize) -> Edition {
    let (id, serial, product, mode, seats, until, version) = LICENSES[edition];
    Edition {
        id,
        serial,
        product,
        mode,
        seats,
        issued: ISSUED.0,
        until: until.map(|until| ISSUED.plus_millis(until as i64).0),
        version,
        holders: [1, 2, 3].into(),
        attested: BTreeSet::new(),
        withdrawn: BTreeSet::new(),
        signed: None,
    }
}

/// Returns the borrowing and unit terms of a license revision. Level 1 has none.
pub(crate) fn sold_terms(edition: usize, level: Level) -> Sold {
    let (borrow_max, units) = match LICENSES[edition] {
        _ if level < Level::TWO => (None, None),
        (11, 2, ..) => (None, Some(4)),
        (11, serial, ..) => (Some(20_000), Some(6 * serial)),
        (12, ..) => (Some(50_000), Some(5)),
        _ => (None, None),
    };
    Sold { borrow_max, units }
}

pub(crate) static ROOTS: [&str; 2] = ["acme", "beta"];

/// Returns the vendor root of a license revision. From level 6, `cad` has licenses under both
/// roots, and an update that changes the root.
pub(crate) fn root_of(edition: usize, level: Level) -> &'static str {
    ROOTS[usize::from(level >= Level::SIX && matches!(LICENSES[edition], (12, ..) | (11, 3, ..)))]
}

/// Returns the feature map of a license revision, and whether it is a trial. Both vary only from
/// level 4.
pub(crate) fn terms_of(edition: usize, level: Level) -> Terms {
    let (features, is_last) = match LICENSES[edition] {
        _ if level < Level::FOUR => (5, false),
        (12, 1, ..) | (52, 2, ..) => (3, true),
        (11, 3, ..) | (21 | 42 | 51 | 62, 1, ..) | (31, 2, ..) => (3, false),
        (11, 2, ..) => (2, false),
        _ => (1, false),
    };
    Terms { features, is_last, ..Terms::default() }
}

pub(crate) fn root_digest(name: &str) -> [u8; 32] {
    static DIGESTS: OnceLock<[[u8; 32]; 2]> = OnceLock::new();
    let digests = DIGESTS.get_or_init(|| ROOTS.map(|it| World::new(2).root_of(it).key.digest()));
    digests[usize::from(name == ROOTS[1])]
}

/// A cache of the signed packages and commands, which are expensive to create.
pub(crate) struct SignedCache {
    pub(crate) world: Mutex<World>,
    pub(crate) genesis: Command,
    pub(crate) issued: Vec<Issued>,
    pub(crate) attests: Vec<[Command; 3]>,
    pub(crate) signs: BTreeMap<(usize, u64), Command>,
}

/// Returns the cache for a level and for epoch 0 or 1. Both epochs have the same licenses, but
/// different attestations and term signatures.
pub(crate) fn signed_cache(level: Level, epoch: u64) -> &'static SignedCache {
    static CACHES: [[OnceLock<SignedCache>; 2]; 7] = [const { [const { OnceLock::new() }; 2] }; 7];
    CACHES[usize::from(level.number() - 1)][epoch as usize].get_or_init(|| {
        let mut world = World::new(2);
        world.epoch = Epoch(epoch);
        let issue = |edition: usize| {
            let paper = model_license(edition);
            let (code, tmr) = (paper.id / 10, paper.id % 10);
            let mut sold = terms(paper.product, code, tmr, paper.serial, paper.seats as u32);
            sold.expiration = paper.until.map(WallTime);
            sold.version_max = paper.version.map(|major| Version { major, minor: 0 });
            sold.counting = match paper.mode {
                Mode::Instance => Counting::PerInstance,
                Mode::Station => Counting::PerStation,
                Mode::Exclusive => Counting::ExclusivePerStation,
                Mode::Unlimited => Counting::Unlimited,
            };
            let mut model = sold.model();
            Sold { borrow_max: model.borrow_max_ms, units: model.units } =
                sold_terms(edition, level);
            Terms { features: sold.feature.map, is_last: model.trial, .. } =
                terms_of(edition, level);
            sold.set_model(&model);
            if level >= Level::SIX {
                world.issue_under(root_of(edition, level));
            }
            world.issue(sold)
        };
        let issued: Vec<Issued> = (0..LICENSES.len()).map(issue).collect();
        let attests =
            issued.iter().map(|issued| [1, 2, 3].map(|node| world.attest(issued, node))).collect();
        let mut signs = BTreeMap::new();
        for (edition, issued) in issued.iter().enumerate() {
            for term in 1..=TERMS {
                signs.insert((edition, term), Command::SignTerm(world.sign(issued, term)));
            }
        }
        let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
        genesis.level = level;
        genesis.vendor_roots.extend((level >= Level::SIX).then(|| world.root_of(ROOTS[1])));
        SignedCache {
            genesis: Command::Genesis(genesis),
            issued,
            attests,
            signs,
            world: Mutex::new(world),
        }
    })
}
