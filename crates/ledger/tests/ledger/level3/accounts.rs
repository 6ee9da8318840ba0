//! Several accounts in one ledger.

use ledger::command::{
    AccountChange, AccountCommand, AccountToken, AcquireOption, Batch, Bound, Cancel, Command,
    Consume, IssueToken, Item, LeaseId, LicenseUse, Outcome, Refusal, Renew, RenewIdle,
    RevokeToken, RuleRefusal,
};
use ledger::level::Level;
use ledger::limits::{ACCOUNT_TOKENS_AT_ONCE, ACCOUNT_TOKENS_MAX, ACCOUNT_TTL_MILLIS};
use ledger::name::{HolderName, Subject};
use ledger::policy::{Effect, Per, Rule};
use ledger::time::Stamp;
use ledger::usage::{Fact, Page};
use ledger::view::{AccountView, Filter};
use license::model::Model;
use license::package::PackageRefusal;
use license::product::{LicenseId, ProductName, TmrId, WallTime};
use license::terms::{Counting, Terms};

use super::cluster::{Answer, Cluster};
use super::requests::{Ask, DAY, ask, cad, first, product, short};
use super::site::for_everyone;
use crate::support::{ISSUED, digest_of, subject};

const ANN: &str = "acct:acme/ann/d1";
const BOB: &str = "acct:acme/bob/d2";
/// The same user and device as [`ANN`], in another account.
const OTHER: &str = "acct:beta/ann/d1";

fn id(tmr: u32) -> LicenseId {
    LicenseId { tmr: TmrId(tmr), ..first() }
}

fn hosted(account: &str, tmr: u32, seats: u32, change: impl FnOnce(&mut Model)) -> Terms {
    let mut terms = Terms { license: id(tmr), ..cad(1, seats, change) };
    terms.set_account(Some(&account.parse().unwrap()));
    terms
}

/// Returns a bearer token for the licenses with these TMR ids, or for all licenses.
fn token(name: &str, licenses: Option<&[u32]>) -> AccountToken {
    AccountToken {
        subject: subject(name),
        digest: digest_of(name.as_bytes()),
        expires: ISSUED.plus_millis(30 * DAY as i64),
        licenses: licenses.map(|all| all.iter().copied().map(id).collect()),
    }
}

fn change(account: &str, change: AccountChange) -> Command {
    let (account, by) = (account.parse().unwrap(), subject("portal"));
    Command::Account(Box::new(AccountCommand { account, change, by }))
}

/// Returns the command that replaces all bearer tokens of an account.
fn set(account: &str, tokens: impl IntoIterator<Item = AccountToken>) -> Command {
    let tokens = tokens.into_iter().collect();
    change(account, AccountChange::SetTokens { after: None, through: None, tokens })
}

/// Returns a cluster with the accounts `acme` and `beta`, each with one license of `cad`.
fn two_accounts(seats: u32, model: impl Fn(&mut Model)) -> Cluster {
    let mut cluster =
        Cluster::selling([hosted("acme", 1, seats, &model), hosted("beta", 2, seats, &model)]);
    cluster.apply(set("acme", [token(ANN, None), token(BOB, None)])).unwrap();
    cluster.apply(set("beta", [token(OTHER, None)])).unwrap();
    cluster
}

impl Cluster {
    fn command_of(&self, who: &str, ask: Ask) -> Command {
        let Command::AcquireWith(mut body) = self.command(ask) else {
            panic!("expected an acquire")
        };
        body.acquire.subject = subject(who);
        Command::AcquireWith(body)
    }

    fn ask_as(&mut self, who: &str, ask: Ask) -> Answer {
        self.apply(self.command_of(who, ask))
    }

    fn renew_as(&mut self, who: &str, id: u128) -> String {
        let (lease, subject) = (LeaseId(id), subject(who));
        let token = self.ledger.grant(lease).unwrap().0.token;
        short(self.apply(Command::Renew(Renew { lease, subject, token, hold_ended: false })))
    }

    fn consume_as(&mut self, who: &str, id: u128, units: u64) -> String {
        let (subject, not_after) = (subject(who), self.ledger.clock().plus_millis(30_000));
        let (id, product, requester) =
            (subject.scope(LeaseId(id)), product("cad"), Default::default());
        let consume = Consume { id, subject, requester, product, units, not_after };
        short(self.apply(Command::Consume(consume)))
    }

    fn account(&self, name: &str) -> AccountView {
        self.ledger.account(&name.parse().unwrap())
    }

    /// Applies one large batch without the checks of [`Cluster::apply`].
    fn apply_many(&mut self, commands: impl Iterator<Item = Command>) -> Vec<Outcome> {
        let stamp = Stamp { time: self.ledger.clock(), term: self.term, withheld: false };
        let batch = Batch { stamp, commands: commands.collect() };
        let applied = self.ledger.apply(self.ledger.applied() + 1, self.term, &batch);
        self.pages.extend(applied.pages);
        applied.replies.into_iter().map(|reply| reply.outcome).collect()
    }
}

#[test]
fn each_account_has_its_own_pool_and_queue() {
    let mut cluster = two_accounts(1, |_| {});
    assert_eq!(short(cluster.ask_as("app", ask(1, ""))), "unknown_product");
    cluster.sell(Terms { license: id(3), ..cad(1, 1, |_| {}) });

    let Ok(Outcome::Granted(grant, _)) = cluster.ask_as(ANN, ask(2, "")) else {
        panic!("expected a grant")
    };
    assert_eq!((grant.product, grant.license), (product("cad"), id(1)));
    let full = Refusal::NoSeatFree { product: product("cad"), capacity: 1 };
    assert_eq!(cluster.ask_as(BOB, ask(3, "")), Err(full));
    assert_eq!(short(cluster.ask_as(BOB, ask(4, "").wait())), "queued");
    assert_eq!(short(cluster.ask_as(OTHER, ask(5, ""))), "ok");
    cluster.expect(ask(6, ""), "ok");
    cluster.release(6);
    assert_eq!(cluster.seated(), [2, 5], "a seat outside accounts goes to no account's waiter");

    let ledger = &cluster.ledger;
    let pools = |account| Vec::from_iter(ledger.pools_of(account, None).map(ProductName::as_str));
    assert_eq!(
        [Some("acme"), Some("acm"), None].map(pools),
        [vec!["acme/cad"], vec![], vec!["cad"]]
    );
    let beta = Filter { account: "beta".parse().ok(), ..Filter::default() };
    let holders = ledger.holders(&beta).items;
    assert_eq!(Vec::from_iter(holders.iter().map(|it| it.seat.subject.as_str())), [OTHER]);
    assert_eq!(ledger.queue(&beta).items, []);
    assert_eq!(ledger.account_names(None).count(), 2);
    assert_eq!(ledger.bearer_tokens(), []);
}

#[test]
fn a_pool_name_in_a_request_gives_no_access_to_another_account() {
    let mut cluster = two_accounts(1, |_| {});
    let pool = ProductName::parse_pool("acme/cad").unwrap();
    let Command::AcquireWith(mut body) = cluster.command_of(OTHER, ask(1, "")) else { panic!() };
    body.acquire.product = pool.clone();
    let plain = cluster.apply(Command::Acquire(body.acquire));
    assert!(matches!(plain, Ok(Outcome::Granted(grant, _)) if grant.license == id(2)));

    // Both items name the same pool. If this were accepted, both would get its only seat.
    let Command::AcquireWith(mut body) = cluster.command_of(ANN, ask(2, "")) else { panic!() };
    let item =
        Item { lease: LeaseId(3), product: pool, count: 1, version: None, release_lock: None };
    body.options.push(AcquireOption::More(vec![item]));
    assert_eq!(cluster.apply(Command::AcquireWith(body)), Err(Refusal::OptionsInvalid));
}

#[test]
fn units_ids_named_users_and_policy_counters_are_separate() {
    let mut cluster = two_accounts(5, |model| model.units = Some(10));
    assert_eq!(cluster.consume_as(ANN, 1, 10), "ok");
    assert_eq!(cluster.consume_as(BOB, 1, 1), "id_reused");
    assert_eq!(cluster.consume_as(BOB, 2, 1), "units_exhausted");
    assert_eq!(cluster.consume_as(OTHER, 1, 3), "ok");
    cluster.pass(2 * DAY);
    assert_eq!(cluster.ledger.consumed(subject(ANN).scope(LeaseId(1))), None);

    let one_each = for_everyone(Effect::Maximum(1, Per::User));
    cluster.set_rules([Rule { products: vec![product("cad")], ..one_each }]);
    assert_eq!(short(cluster.ask_as(ANN, ask(1, "ann@pc"))), "ok");
    assert_eq!(short(cluster.ask_as(ANN, ask(2, "ann@pc"))), "policy_maximum");
    assert_eq!(short(cluster.ask_as(OTHER, ask(3, "ann@pc"))), "ok");

    let named = license::model::NamedUsers { users: 1, devices: 1 };
    let mut cluster = two_accounts(5, |model| model.named_users = Some(named));
    assert_eq!(short(cluster.ask_as(ANN, ask(1, "ann@pc"))), "ok");
    assert_eq!(short(cluster.ask_as(BOB, ask(2, "bob@pc"))), "named_users_full");
    assert_eq!(short(cluster.ask_as(OTHER, ask(3, "ann@laptop"))), "ok");
}

#[test]
fn a_token_uses_only_the_licenses_that_it_lists() {
    let mut cluster = two_accounts(1, |model| model.units = Some(10));
    cluster.sell(hosted("acme", 3, 1, |_| {}));
    cluster.apply(set("acme", [token(ANN, Some(&[3])), token(BOB, Some(&[2]))])).unwrap();
    assert_eq!(
        short(cluster.ask_as(BOB, ask(1, ""))),
        "policy_denied",
        "license 2 belongs to beta"
    );
    assert_eq!(cluster.consume_as(ANN, 1, 1), "policy_denied");
    assert_eq!(short(cluster.ask_as(ANN, ask(2, ""))), "ok");
    assert_eq!(short(cluster.ask_as(ANN, ask(3, "").wait())), "queued");

    cluster.apply(set("acme", [token(ANN, Some(&[1]))])).unwrap();
    assert_eq!(cluster.renew_as(ANN, 2), "seat_revoked");
    assert_eq!(cluster.renew_as(ANN, 3), "ok", "the waiter got the newly listed license");
}

#[test]
fn a_removed_device_loses_its_seat_within_the_account_ttl() {
    let mut cluster = two_accounts(1, |_| {});
    cluster.ask_as(ANN, ask(1, "")).unwrap();
    cluster.ask_as(ANN, ask(2, "").wait()).unwrap();
    cluster.ask_as(OTHER, ask(3, "")).unwrap();
    cluster.apply(set("acme", [token(BOB, None)])).unwrap();

    assert_eq!(cluster.ledger.find_token(&token(ANN, None).digest), None);
    assert!(cluster.ledger.evidence(LeaseId(1)).is_none());
    assert!(!cluster.ledger.is_waiting(LeaseId(2)));
    assert_eq!(cluster.renew_as(ANN, 1), "seat_revoked");
    assert_eq!(cluster.renew_as(OTHER, 3), "ok");
    cluster.pass(ACCOUNT_TTL_MILLIS);
    assert_eq!(
        short(cluster.ask_as(ANN, ask(4, ""))),
        "policy_denied",
        "the removed device may not acquire"
    );
    assert_eq!(
        short(cluster.ask_as(BOB, ask(5, ""))),
        "ok",
        "the account's TTL limit must have freed the seat"
    );

    cluster
        .apply(Command::RevokeToken(RevokeToken { subject: subject(BOB), by: subject("ops") }))
        .unwrap();
    assert_eq!(cluster.renew_as(BOB, 5), "seat_revoked");
}

#[test]
fn a_new_token_of_the_same_device_keeps_its_seats_and_licenses() {
    let mut cluster = two_accounts(1, |_| {});
    let old = token(ANN, Some(&[1]));
    cluster.apply(set("acme", [old.clone()])).unwrap();
    cluster.ask_as(ANN, ask(1, "")).unwrap();
    let (digest, expires) = ([1; 32], ISSUED.plus_millis(60_000));
    let issue = IssueToken { digest, subject: subject(ANN), expires, by: subject("ops") };
    cluster.apply(Command::IssueToken(issue)).unwrap();

    assert_eq!(cluster.ledger.find_token(&old.digest), None);
    let tokens = Vec::from_iter(cluster.ledger.account_tokens(&"acme".parse().unwrap(), None));
    assert_eq!(tokens, [AccountToken { digest, expires, ..old }]);
    assert_eq!(cluster.renew_as(ANN, 1), "ok");
    cluster.pass(61_000);
    assert_eq!(cluster.account("acme").tokens, 0);
}

#[test]
fn tokens_change_only_in_their_account_and_range() {
    let mut cluster = two_accounts(1, |_| {});
    let stolen = AccountToken { digest: token(OTHER, None).digest, ..token(ANN, None) };
    let range = |after: &str, through: &str, tokens| {
        let (after, through) = (Subject::parse(after).ok(), Subject::parse(through).ok());
        change("acme", AccountChange::SetTokens { after, through, tokens })
    };
    for (wrong, reason) in [
        (set("acme", [token(OTHER, None)]), "invalid"),
        (set("acme", [token("app:x", None)]), "invalid"),
        (set("acme", [token("acct:acme/", None)]), "invalid"),
        (set("acme", [token(BOB, None), token(ANN, None)]), "invalid"),
        (set("acme", [stolen]), "token_in_use"),
        (range(ANN, "", vec![token(ANN, None)]), "invalid"),
    ] {
        assert_eq!(short(cluster.apply(wrong)), reason);
        assert_eq!(cluster.account("acme").tokens, 2);
    }
    cluster.apply(range(ANN, "z", Vec::new())).unwrap();
    let known = [ANN, BOB, OTHER].map(|it| cluster.ledger.find_token(&token(it, None).digest));
    assert_eq!(known, [Some(subject(ANN)), None, Some(subject(OTHER))]);

    let renamed = AccountToken { subject: subject(BOB), ..token(ANN, None) };
    cluster.apply(range(ANN, "", vec![renamed.clone()])).unwrap();
    assert_eq!(cluster.ledger.find_token(&renamed.digest), Some(subject(BOB)));
    assert_eq!(cluster.account("acme").tokens, 1);
}

#[test]
fn an_account_at_its_limit_of_tokens_leaves_room_for_others() {
    let mut cluster = two_accounts(1, |_| {});
    let name = |number: usize| format!("acct:big/{number:06}");
    let pages = (0..=ACCOUNT_TOKENS_MAX).step_by(ACCOUNT_TOKENS_AT_ONCE).map(|start| {
        let numbers = start + 1..=start + ACCOUNT_TOKENS_AT_ONCE;
        let tokens = numbers.map(|number| token(&name(number), None)).collect();
        let after = Some(subject(&name(start)));
        change("big", AccountChange::SetTokens { after, through: None, tokens })
    });
    let mut outcomes = cluster.apply_many(pages);
    let full = RuleRefusal::AccountFull { what: Bound::BearerTokens };
    assert_eq!(outcomes.pop(), Some(Outcome::Refused(full.into())));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));

    let issue = |name| {
        let AccountToken { digest, subject, expires, .. } = token(name, None);
        Command::IssueToken(IssueToken { digest, by: subject.clone(), subject, expires })
    };
    let others = ["acct:beta/d2", "app:x"].into_iter().map(issue);
    assert_eq!(cluster.apply_many(others), [Outcome::Done, Outcome::Done]);
}

#[test]
fn a_full_queue_in_one_account_does_not_affect_another() {
    let mut cluster = two_accounts(1, |_| {});
    let callers = std::iter::repeat_n(ANN, 1_002).chain([OTHER; 2]).zip(0..);
    let commands =
        Vec::from_iter(callers.map(|(who, id)| cluster.command_of(who, ask(id, "").wait())));
    let outcomes = cluster.apply_many(commands.into_iter());
    let [.., Outcome::Queued(_), full, Outcome::Granted(..), Outcome::Queued(place)] =
        &outcomes[..]
    else {
        panic!("{:?}", &outcomes[1_000..]);
    };
    assert_eq!(
        *full,
        Outcome::Refused(Refusal::QueueFull { product: product("cad"), limit: 1_000 })
    );
    assert_eq!((place.position, place.length), (1, 1));
}

#[test]
fn a_freed_seat_goes_to_the_first_waiter_that_may_use_it() {
    let mut cluster =
        Cluster::selling([hosted("acme", 1, 1, |_| {}), hosted("acme", 2, 1, |_| {})]);
    cluster.apply(set("acme", [token(ANN, Some(&[1])), token(BOB, Some(&[2]))])).unwrap();
    for (id, who) in (1..).zip([ANN, BOB, ANN, BOB]) {
        cluster.ask_as(who, ask(id, "").wait()).unwrap();
    }
    cluster.apply(Command::Cancel(Cancel { lease: LeaseId(2), subject: subject(BOB) })).unwrap();
    assert_eq!(cluster.seated(), [1, 4]);
    assert!(cluster.ledger.is_waiting(LeaseId(3)));
}

#[test]
fn a_borrow_on_a_removed_license_takes_no_seat_of_the_accounts_other_license() {
    let mut cluster = Cluster::selling([hosted("acme", 1, 1, |_| {})]);
    let bobs = cluster.sell(hosted("acme", 2, 1, |model| model.borrow_max_ms = Some(DAY)));
    cluster.apply(set("acme", [token(ANN, Some(&[1])), token(BOB, Some(&[2]))])).unwrap();
    cluster.ask_as(BOB, ask(1, "").borrow(DAY)).unwrap();
    cluster.remove(&bobs).unwrap();
    assert_eq!(short(cluster.ask_as(ANN, ask(2, ""))), "ok");
    assert_eq!(short(cluster.ask_as(ANN, ask(3, ""))), "no_seat_free");
}

#[test]
fn an_idle_seat_is_reclaimed_only_for_a_waiter_that_may_use_it() {
    let mut cluster = Cluster::selling([1, 2, 3].map(|tmr| hosted("acme", tmr, 1, |_| {})));
    cluster.set_rules([for_everyone(Effect::Idle { timeout_ms: 60_000, if_waiting: true })]);
    cluster.apply(set("acme", [token(ANN, Some(&[1])), token(BOB, Some(&[2]))])).unwrap();
    cluster.ask_as(ANN, ask(1, "")).unwrap();
    cluster.ask_as(BOB, ask(2, "")).unwrap();
    cluster.pass(61_000);
    assert_eq!(short(cluster.ask_as(BOB, ask(3, "").wait())), "queued");
    let answers = [(1, ANN), (2, BOB)].map(|(id, who)| {
        let (lease, subject) = (LeaseId(id), subject(who));
        let token = cluster.ledger.grant(lease).unwrap().0.token;
        let renew = Renew { lease, subject, token, hold_ended: false };
        short(cluster.apply(Command::RenewIdle(RenewIdle { renew, idle_ms: 61_000 })))
    });
    assert_eq!(answers, ["ok", "seat_idle"], "license 3 is free, but not for the waiter");
}

#[test]
fn removing_devices_does_not_multiply_a_borrowed_personal_seat() {
    let terms = hosted("acme", 1, 1, |model| {
        (model.station, model.borrow_max_ms) = (Some(license::model::Station::User), Some(DAY));
    });
    let mut cluster = Cluster::selling([Terms { counting: Counting::PerStation, ..terms }]);
    let mut borrow_on = |number: u128, after_ms| {
        let device = format!("acct:acme/ann/d{number}");
        cluster.pass(after_ms);
        cluster.apply(set("acme", [token(&device, None)])).unwrap();
        short(cluster.ask_as(&device, ask(number, "ann@pc").borrow(DAY)))
    };
    assert_eq!([1, 2, 3, 4].map(|it| borrow_on(it, 0)), ["ok", "ok", "ok", "no_seat_free"]);
    assert_eq!(borrow_on(5, 2 * DAY), "ok");
}

#[test]
fn a_flood_of_denials_does_not_hide_those_of_another_account() {
    let mut cluster = two_accounts(1, |_| {});
    let denied = |who: &str, number: u128| {
        let command = cluster.command_of(who, ask(number, "user").of("cam"));
        let Command::AcquireWith(mut body) = command else { panic!("expected an acquire") };
        body.acquire.holder = HolderName::parse(&number.to_string()).unwrap();
        Command::AcquireWith(body)
    };
    let flood = (0..4_200).map(|number| denied(&format!("acct:acme/{}", number % 8), number));
    let commands: Vec<_> = flood.chain([denied(OTHER, 5_000)]).collect();
    cluster.apply_many(commands.into_iter());

    let page = Page::decode(&cluster.pages.last().unwrap().bytes).unwrap();
    let [.., own, other] = &page.records[..] else { panic!("expected two records") };
    assert!(matches!(other.fact, Fact::Denied(_)));
    assert_eq!(other.fact.product().map(ProductName::as_str), Some("beta/cam"));
    assert_eq!(own.fact.subject().map(Subject::as_str), Some("acct:acme/"));
    assert_eq!(cluster.ledger.check(), Ok(()));
}

#[test]
fn moving_an_account_keeps_its_usage_and_reports_how_long_its_seats_are_held() {
    let model = |model: &mut Model| {
        (model.units, model.usage_period_ms) = (Some(10), Some(3 * DAY));
        model.borrow_max_ms = Some(DAY);
    };
    let mut source = two_accounts(1, model);
    assert_eq!(source.consume_as(ANN, 1, 7), "ok");
    source.ask_as(ANN, ask(1, "").borrow(DAY)).unwrap();
    source.ask_as(BOB, ask(2, "").wait()).unwrap();
    for _ in 0..2 {
        source.apply(change("acme", AccountChange::Remove)).unwrap();
    }
    let left = source.account("acme");
    assert_eq!((left.tokens, left.waiting, left.borrowed), (0, 0, 1));
    assert_eq!(left.held_until, Some(source.ledger.clock().plus_millis(DAY)));
    assert!(left.licenses[0].removed);
    assert_eq!(short(source.ask_as(OTHER, ask(3, ""))), "ok");

    let mut target = two_accounts(1, model);
    target.pass(DAY);
    let carry = |account, used| change(account, AccountChange::CarryOver { license: id(1), used });
    let used = left.licenses[0].used;
    assert_eq!(short(target.apply(carry("beta", used))), "unknown_license");
    for used in [used, used, LicenseUse::default()] {
        target.apply(carry("acme", used)).unwrap();
    }
    assert_eq!(target.consume_as(ANN, 1, 4), "units_exhausted");
    assert_eq!(target.consume_as(ANN, 2, 2), "ok");
    target.pass(2 * DAY + 1_000);
    assert_eq!(target.consume_as(ANN, 3, 1), "usage_period_over");

    source
        .sell(Terms { serial: license::product::LicenseSerial(2), ..hosted("acme", 1, 1, model) });
    source.apply(carry("acme", target.account("acme").licenses[0].used)).unwrap();
    assert_eq!(source.account("acme").licenses[0].used.units, 9, "after moving back");
}

#[test]
fn a_restore_keeps_accounts() {
    let mut cluster = Cluster::new();
    let license = cluster.sell(hosted("acme", 1, 2, |model| model.units = Some(10)));
    cluster.apply(set("acme", [token(ANN, Some(&[1])), token(BOB, Some(&[]))])).unwrap();
    cluster.ask_as(ANN, ask(1, "")).unwrap();
    assert_eq!(cluster.consume_as(ANN, 1, 7), "ok");
    let before = cluster.account("acme");
    cluster.restore(0);
    cluster.install(&license).unwrap();
    assert_eq!(cluster.account("acme"), before);
    assert_eq!(cluster.renew_as(ANN, 1), "ok");
    assert_eq!(short(cluster.ask_as(BOB, ask(2, ""))), "policy_denied");
}

#[test]
fn an_update_cannot_change_the_account() {
    let mut cluster = two_accounts(1, |_| {});
    for account in ["beta".parse().ok(), None] {
        let mut update = cad(2, 1, |_| {});
        update.set_account(account.as_ref());
        let refusal = cluster.license("acme", update).err();
        assert!(matches!(refusal, Some(Refusal::Package(PackageRefusal::OtherProduct { .. }))));
    }
}

#[test]
fn level_2_refuses_licenses_tokens_and_requests_of_an_account() {
    let mut cluster = Cluster::at_level_1();
    cluster.raise_to(Level::TWO);
    let refusal = cluster.license("acme", hosted("acme", 1, 1, |_| {})).err();
    assert!(matches!(refusal, Some(Refusal::Package(PackageRefusal::Terms(_)))));
    let (digest, expires) = ([1; 32], WallTime(i64::MAX));
    let issue = IssueToken { digest, subject: subject(ANN), expires, by: subject("ops") };
    for command in
        [set("acme", []), cluster.command_of(ANN, ask(1, "")), Command::IssueToken(issue)]
    {
        assert_eq!(short(cluster.apply(command)), "level_too_low");
    }
}
