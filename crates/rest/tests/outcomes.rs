//! REST and the client treat a refusal as final only if a real ledger never grants its id.

#![expect(dead_code, reason = "the ledger's test helpers serve more tests than these")]

#[path = "../../ledger/tests/ledger/level2/cluster.rs"]
mod cluster;
#[path = "../../ledger/tests/ledger/level2/requests.rs"]
mod requests;
#[path = "../../ledger/tests/support/mod.rs"]
mod support;

use std::collections::{BTreeMap, BTreeSet};

use ledger::command::{Acquire, AcquireOption, AcquireWith, Command, LeaseId};
use ledger::policy::{Effect, Per, Policy, Rule};
use ledger::time::ClusterTime;
use license::model::{Model, NamedUsers};
use license::product::Version;
use license::terms::{Counting, Terms};
use rest::Problem;
use trine_client::retry::UNSETTLED;

use crate::cluster::{Cluster, request};
use crate::requests::{Ask, DAY, ask, cad, product, short};
use crate::support::{ISSUED, subject};

/// A ledger, and an acquire of lease 1 that it refuses.
type Case = (Cluster, Command);

/// Whether the refusal settles the id, for reasons that are too costly to provoke here.
const NOT_PROVOKED: [(&str, bool); 5] = [
    ("QUEUE_FULL", true),
    ("TOO_MANY_SEATS", true),
    ("LEDGER_FULL", false),
    ("LEADER_CHANGED", false),
    ("NOT_FORMED", false),
];

/// Reported about a request that was granted.
const AFTER_A_GRANT: [&str; 2] = ["LEASE_ENDED", "SEAT_REVOKED"];

/// The client repeats a request exactly, so all of its copies get these answers. A REST retry
/// has new times, and may have another body.
const SAME_FOR_EXACT_COPIES: [&str; 3] = ["TOO_LATE", "ID_REUSED", "INVALID"];

const OF_OTHER_COMMANDS: &str = "
    ALREADY_FORMED BUILD_TOO_OLD BUILD_UNKNOWN CLOCK_RESET_REFUSED DEVICES_EXHAUSTED DEVICE_DENIED
    DEVICE_REFUSED EMERGENCY_REFUSED FIRM_BOUND HEARTBEAT_STALE LEVEL_NEVER_FALLS LICENSE_GONE
    JOIN_REFUSED LINE_NOT_ALLOWED NAMED_USER_REFUSED NOT_THREE NO_DEVICE_QUOTA NO_SUCH_LEASE NO_SUCH_SEAT
    NO_UNIT_COUNTER OTHER_SERIAL PACKAGE_REFUSED POLICY_CHANGED PROOF_INVALID RELEASE_LOCKED
    REPAIR_REFUSED REPLACEMENT_REFUSED RESTORE_REFUSED RESTORING SEAT_IDLE SIGNER_NOT_IN_SERVICE
    TERM_SIGNATURE_INVALID TOKEN_IN_USE TOO_MUCH_TRUST TRUST_REFUSED UNITS_EXHAUSTED
    UNKNOWN_LICENSE UNKNOWN_NODE";

#[test]
fn every_refusal_is_reported_as_the_ledger_remembers_it() {
    let mut settles = BTreeMap::from(NOT_PROVOKED.map(|(reason, is)| (reason.to_owned(), is)));
    settles.extend(cases().into_iter().map(provoke));
    for reason in all_reasons() {
        let is_final = Problem::new(reason, "refused", "").for_acquire().is_refused();
        let Some(&settles) = settles.get(reason) else {
            let is_other = OF_OTHER_COMMANDS.split_whitespace().any(|other| other == reason);
            let after_grant = AFTER_A_GRANT.contains(&reason);
            assert!(is_other || after_grant, "add {reason} to `cases` or to OF_OTHER_COMMANDS");
            assert_eq!(is_final, after_grant, "{reason} in crates/rest/src/outcome.rs");
            continue;
        };
        assert_eq!(is_final, settles, "{reason} in crates/rest/src/outcome.rs");
        // Unlike a node, the client cannot look whether RESTORED hides a live lease.
        let is_open = reason == "RESTORED" || !(settles || SAME_FOR_EXACT_COPIES.contains(&reason));
        let is_listed = UNSETTLED.iter().any(|open| open.as_str() == reason);
        assert_eq!(is_listed, is_open, "{reason} in client/src/types/retry.rs");
    }
}

#[test]
fn a_corrected_outcome_keeps_its_status() {
    let corrected = |reason| {
        let json = serde_json::json!(Problem::new(reason, "refused", "").for_acquire());
        format!("{} {}", json["status"], json["outcome"].as_str().unwrap())
    };
    assert_eq!(
        ["TERM_UNSIGNED", "LEDGER_FULL", "PROOF_REFUSED", "FROM_A_LATER_RELEASE"].map(corrected),
        ["503 not-done", "429 not-done", "403 unknown", "403 not-done"]
    );
}

/// Returns the reason, and whether the ledger has stored it as the answer for the id.
fn provoke((mut cluster, command): Case) -> (String, bool) {
    let answer = cluster.apply(command.clone());
    let is_stored = cluster.ledger.not_after(LeaseId(1)).is_some()
        && cluster.ledger.grant(LeaseId(1)).is_none();
    // A cancellation replaces any state of the id except a stored refusal.
    cluster.cancel(1);
    let settles = is_stored && cluster.apply(command) == answer;
    let reason = match answer {
        Err(ledger::command::Refusal::OptionsInvalid) => "INVALID".to_owned(),
        answer => short(answer).to_uppercase(),
    };
    (reason, settles)
}

/// The reasons that a node gives to the ledger's refusals.
fn all_reasons() -> BTreeSet<&'static str> {
    let node = include_str!("../../../node/src/api/error.rs");
    let between = |start, end| node.split_once(start).unwrap().1.split_once(end).unwrap().0;
    let sources = [
        between("fn verdict(", "fn refused_here("),
        include_str!("../../ledger/src/command/terms.rs"),
        include_str!("../../ledger/src/command/devices.rs"),
    ];
    let is_reason = |text: &&str| {
        text.len() > 1 && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
    };
    let reasons: BTreeSet<_> =
        sources.iter().flat_map(|source| source.split('"')).filter(is_reason).collect();
    assert!(reasons.len() > 60, "the reasons have moved: {reasons:?}");
    reasons
}

fn cases() -> Vec<Case> {
    let ann = || ask(1, "ann@a");
    let case = |cluster: Cluster, ask: Ask| {
        let command = cluster.command(ask);
        (cluster, command)
    };
    let plain = |cluster, change: fn(&mut Acquire)| {
        let mut acquire = request(1);
        change(&mut acquire);
        (cluster, Command::Acquire(acquire))
    };
    let seats = |seats| with_model(seats, |_| {});
    let named = || with_model(9, |it| it.named_users = Some(NamedUsers { users: 1, devices: 1 }));
    let waited = |step_ms, steps| {
        let (mut cluster, command) = case(held_by(seats(1), "bob"), ann().wait());
        for _ in 0..steps {
            cluster.apply(command.clone()).unwrap();
            cluster.pass(step_ms);
        }
        (cluster, command)
    };
    let restored = |is_proved| {
        let mut cluster = Cluster::new();
        let issued = cluster.sell(cad(1, 1, |_| {}));
        cluster.restore(DAY);
        if is_proved {
            cluster.install(&issued).unwrap();
        }
        cluster
    };
    let trial = || held_by(with_model(9, |it| it.usage_period_ms = Some(DAY)), "bob");
    let version_1 = || with_terms(|it| it.version_max = Some(Version { major: 1, minor: 0 }));
    let once = || with_terms(|it| it.counting = Counting::ExclusivePerStation);
    let options = vec![AcquireOption::Features(vec![2])];
    vec![
        (seats(1), Command::AcquireWith(AcquireWith { acquire: request(1), options })),
        case(held_by(seats(1), "bob"), ann()),
        case(seats(1), ann().of("absent")),
        case(seats(1), ann().count(2)),
        case(seats(1), ann().count(0)),
        case(seats(1), ann().borrow(DAY)),
        case(with_terms(|it| it.activation = Some(ISSUED.plus_millis(DAY as i64))), ann()),
        case(after(with_terms(|it| it.expiration = Some(ISSUED.plus_millis(9_000))), DAY), ann()),
        case(after(trial(), 2 * DAY), ann()),
        case(with_model(1, |it| it.maintenance_until = Some(ISSUED)), ann().released(ISSUED)),
        plain(version_1(), |it| it.version = Some(Version { major: 2, minor: 0 })),
        case(held_by(once(), "bob"), ann()),
        case(named(), ask(1, "")),
        case(held_by(named(), "bob@a"), ann()),
        case(held_by(named(), "ann@b"), ann()),
        case(with_rule(Effect::Deny, "ann"), ann()),
        case(with_rule(Effect::Reserve(2), "bob"), ann()),
        case(with_rule(Effect::Maximum(1, Per::User), "ann"), ann().count(2)),
        waited(10_000, 6),
        waited(20_000, 1),
        case(restored(false), ann()),
        case(restored(true), ann()),
        case(with(seats(1), |it| it.term += 1), ann()),
        case(with(seats(2), |it| it.expect(ann(), "ok")), ann().count(2)),
        case(Cluster::at_level_1(), ann().count(2)),
        plain(seats(1), |it| it.not_after = ClusterTime(0)),
        plain(seats(1), |it| it.not_after = ClusterTime(DAY)),
    ]
}

fn with(mut cluster: Cluster, change: impl FnOnce(&mut Cluster)) -> Cluster {
    change(&mut cluster);
    cluster
}

fn held_by(cluster: Cluster, who: &str) -> Cluster {
    with(cluster, |it| it.expect(ask(2, who), "ok"))
}

fn after(cluster: Cluster, millis: u64) -> Cluster {
    with(cluster, |it| it.pass(millis))
}

fn with_model(seats: u32, change: fn(&mut Model)) -> Cluster {
    Cluster::selling([cad(1, seats, change)])
}

fn with_terms(change: fn(&mut Terms)) -> Cluster {
    let mut terms = cad(1, 2, |_| {});
    change(&mut terms);
    Cluster::selling([terms])
}

fn with_rule(effect: Effect, user: &str) -> Cluster {
    let mut rule = Rule::new(1, effect);
    (rule.products, rule.members.users) = (vec![product("cad")], [user.to_owned()].into());
    let commands = Policy { rules: vec![rule], ..Policy::default() }.commands(
        &Default::default(),
        0,
        &subject("ops"),
    );
    with(with_terms(|_| {}), |cluster| {
        for command in commands {
            cluster.apply(command).unwrap();
        }
    })
}

const LEVEL: ledger::level::Level = ledger::level::Level::FOUR;
