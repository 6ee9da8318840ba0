//! Policy rules that name licenses (level 6).

use ledger::command::{Command, Consume, LeaseId};
use ledger::level::Level;
use ledger::policy::{Effect, Policy, Rule, RuleLicenses};
use license::terms::Terms;

use super::outages::raised_to_level_5;
use super::tokens::{PRICES, pool};
use super::{BASIC, PRO, license, selling};
use crate::level3::cluster::Cluster;
use crate::level3::requests::{DAY, ask, product, short};
use crate::support::{golden, subject};

fn with_model(mut terms: Terms) -> Terms {
    let mut model = terms.model();
    (model.borrow_max_ms, model.units) = (Some(7 * DAY), Some(5));
    terms.set_model(&model);
    terms
}

fn standard(seats: u32) -> Terms {
    with_model(license(1, 1, seats, BASIC))
}

fn premium(serial: u64) -> Terms {
    with_model(license(2, serial, 2, PRO))
}

fn site(licenses: impl IntoIterator<Item = Terms>) -> Cluster {
    let mut cluster = raised_to_level_5(selling([]));
    (1..=3).for_each(|node| cluster.world.upgrade(node, Level::SIX));
    cluster.pass(1);
    cluster.raise_to(Level::SIX);
    licenses.into_iter().for_each(|terms| drop(cluster.sell(terms)));
    cluster
}

impl Cluster {
    /// Replaces the policy with one rule for a user and a license.
    fn name_license(&mut self, effect: Effect, user: &str, terms: &Terms) -> String {
        let mut rule = Rule::new(1, effect);
        rule.members.users.push(user.to_owned());
        let policy = Policy { rules: vec![rule], ..Policy::default() };
        let revision = self.ledger.stored_policy().map_or(0, |stored| stored.revision);
        let licenses = RuleLicenses::from([(0, vec![terms.license])]);
        let commands = policy.commands(&licenses, revision, &subject("ops"));
        commands.into_iter().fold(String::new(), |_, it| short(self.apply(it)))
    }

    /// Allows only `user` to use this license.
    fn keep_for(&mut self, user: &str, terms: &Terms) {
        assert_eq!(self.name_license(Effect::Allow, user, terms), "ok");
    }
}

#[test]
fn a_user_excluded_from_a_license_gets_or_waits_for_another() {
    let mut cluster = site([standard(1), premium(1)]);
    cluster.keep_for("ann", &premium(1));
    assert_eq!(cluster.needing(ask(1, "bob"), &[0]), "1");
    assert_eq!(cluster.needing(ask(2, "cy").wait(), &[0]), "queued");
    assert_eq!(cluster.needing(ask(3, "cy").wait(), &[PRO]), "policy_denied");
    assert_eq!(cluster.needing(ask(4, "ann"), &[0]), "2");
    cluster.release(4);
    assert_eq!(cluster.seated(), [1]);
    cluster.release(1);
    assert_eq!((cluster.seated(), cluster.charged(2)), (vec![2], 1));
}

#[test]
fn a_group_uses_its_own_license_first_whatever_its_id() {
    for kept in [1, 2] {
        let licenses = [1, 2].map(|tmr| license(tmr, 1, 1, BASIC));
        let mut cluster = site(licenses.clone());
        cluster.keep_for("ann", &licenses[kept - 1]);
        assert_eq!(cluster.needing(ask(1, "ann"), &[0]), kept.to_string());
        cluster.expect(ask(2, "bob"), "ok");
    }
}

#[test]
fn a_count_is_spread_only_over_allowed_licenses() {
    let [one, two, three] = [1, 2, 3].map(|tmr| license(tmr, 1, 2, BASIC));
    let mut cluster = site([one, two.clone(), three]);
    assert_eq!(cluster.name_license(Effect::Deny, "bob", &two), "ok");
    cluster.expect(ask(1, "bob").count(5).wait(), "count_too_high");
    cluster.expect(ask(2, "bob").count(4), "ok");
    // A large waiter holds back no seat that it may not use.
    cluster.expect(ask(3, "bob").count(2).wait(), "queued");
    assert_eq!(cluster.needing(ask(4, "ann").count(2), &[0]), "2");
}

#[test]
fn a_lease_does_not_move_to_a_license_that_is_kept_for_others() {
    let mut cluster = site([]);
    let issued = cluster.sell(standard(2));
    cluster.expect(ask(1, "bob"), "ok");
    cluster.expect(ask(2, "ann"), "ok");
    cluster.sell(premium(1));
    cluster.keep_for("ann", &premium(1));
    cluster.remove(&issued).unwrap();
    assert_eq!([cluster.renew(1), cluster.renew(2)], ["license_gone", "ok"]);
}

#[test]
fn a_new_rule_keeps_holders_and_ends_waits_that_can_no_longer_succeed() {
    let mut cluster = site([premium(1)]);
    cluster.expect(ask(1, "bob").count(2), "ok");
    cluster.expect(ask(2, "cy").wait(), "queued");
    cluster.keep_for("ann", &premium(1));
    assert_eq!((cluster.renew(1).as_str(), cluster.cad().waiting), ("ok", 0));
    cluster.release(1);
    cluster.expect(ask(3, "cy"), "policy_denied");
    cluster.set_rules([]);
    cluster.expect(ask(4, "cy"), "ok");
}

#[test]
fn units_and_tokens_come_only_from_allowed_licenses() {
    let tokens = pool(1, 100, &PRICES);
    let mut cluster = site([standard(1), premium(1), tokens.clone()]);
    cluster.keep_for("ann", &premium(1));
    let steps = [("bob", 6, "units_exhausted"), ("bob", 5, "ok"), ("ann", 5, "ok")];
    for (id, (user, units, expected)) in (50..).zip(steps) {
        let consume = Consume {
            id: LeaseId(id),
            subject: subject("app"),
            requester: ask(id, user).requester,
            product: product("cad"),
            units,
            not_after: cluster.ledger.clock(),
        };
        assert_eq!(short(cluster.apply(Command::Consume(consume))), expected);
    }
    cluster.keep_for("ann", &tokens);
    cluster.expect(ask(1, "bob").of("solver"), "policy_denied");
    cluster.expect(ask(2, "bob").count(2), "ok");
    cluster.expect(ask(3, "bob"), "ok");
    cluster.expect(ask(4, "bob").wait(), "queued");
    cluster.expect(ask(5, "ann"), "ok");
    assert_eq!(cluster.seated(), [2, 3, 5]);
}

#[test]
fn a_rule_outlasts_a_renewal_a_removal_and_a_restore() {
    let mut cluster = site([premium(1)]);
    cluster.keep_for("ann", &premium(1));
    golden("snapshot-2-level-6-license-rules.bin", &cluster.ledger.snapshot());
    let renewed = cluster.sell(premium(2));
    cluster.expect(ask(1, "bob"), "policy_denied");
    cluster.remove(&renewed).unwrap();
    cluster.install(&renewed).unwrap();
    cluster.expect(ask(2, "bob"), "policy_denied");
    cluster.restore(1_000);
    cluster.pass(2_000);
    cluster.install(&renewed).unwrap();
    cluster.expect(ask(3, "bob"), "policy_denied");
    cluster.expect(ask(4, "ann"), "ok");
}

#[test]
fn a_license_rule_is_refused_at_level_5_or_with_an_unsupported_effect() {
    assert_eq!(
        raised_to_level_5(selling([])).name_license(Effect::Allow, "ann", &premium(1)),
        "invalid"
    );
    assert_eq!(site([]).name_license(Effect::DenyBorrow, "ann", &premium(1)), "invalid");
}
