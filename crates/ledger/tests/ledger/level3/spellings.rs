//! Different spellings of a user name, such as `Bob` and `bob@corp.test`, count as one user.

use ledger::command::{Command, LeaseId};
use ledger::level::Level;
use ledger::name::Name;
use ledger::policy::{Effect, Group, Members, Per, Policy, Rule};
use ledger::view::Filter;
use license::model::{NamedUsers, Station};
use license::terms::{Counting, Terms};

use super::cluster::Cluster;
use super::requests::{Ask, ask, cad, first, short};
use crate::support::{subject, terms};

const BOB: [&str; 4] = ["bob", "Bob", "bob@Corp.test", r"CORP\bob"];

fn by(id: u128, user: &str, machine: &str) -> Ask {
    let mut ask = ask(id, "");
    (ask.requester.user, ask.requester.machine) =
        (Name::parse(user).ok(), Name::parse(machine).ok());
    ask
}

impl Cluster {
    /// Applies a policy with these domains, and with rules for an LDAP group that contains `bob`.
    fn site(&mut self, domains: &[&str], effects: &[Effect]) -> String {
        let users: Vec<_> = domains.iter().map(ToString::to_string).collect();
        let unnamed =
            Group { members: Members { users, ..Members::default() }, ..Group::default() };
        let staff = Group { name: "staff".into(), ldap: Some("staff".into()), ..Group::default() };
        let groups: Vec<_> =
            (!domains.is_empty()).then_some(unnamed).into_iter().chain([staff]).collect();
        let rule = |effect: &Effect| Rule {
            groups: vec![groups.len() as u32 - 1],
            ..Rule::new(1, *effect)
        };
        let (rules, directory) =
            (effects.iter().map(rule).collect(), [("staff".into(), vec!["bob".into()])]);
        let policy = Policy { groups, rules, directory: directory.into(), ..Policy::default() };
        let revision = self.ledger.stored_policy().map_or(0, |stored| stored.revision);
        let commands = policy.commands(&Default::default(), revision, &subject("ops"));
        commands.into_iter().fold(String::new(), |_, command| short(self.apply(command)))
    }

    fn named(&self) -> Vec<String> {
        let line = |(user, machines): (&Name, &[Name])| {
            format!("{user}: {}", machines.iter().map(Name::as_str).collect::<Vec<_>>().join(" "))
        };
        self.ledger.named_users(first(), None).map(line).collect()
    }
}

fn named(users: u32) -> Terms {
    cad(1, 20, |model| model.named_users = Some(NamedUsers { users, devices: 2 }))
}

fn per_user(seats: u32) -> Terms {
    let terms = cad(1, seats, |model| model.station = Some(Station::User));
    Terms { counting: Counting::PerStation, ..terms }
}

#[test]
fn a_deny_rule_holds_for_every_spelling_even_without_domains() {
    for (domains, other_domain_reply) in [(&[][..], "policy_denied"), (&["corp.test"], "ok")] {
        let mut cluster = Cluster::selling([terms("cad", 1, 1, 1, 9)]);
        cluster.site(domains, &[Effect::Deny]);
        (1..).zip(BOB).for_each(|(id, user)| cluster.expect(by(id, user, "a"), "policy_denied"));
        cluster.expect(by(8, "bob@partner.test", "a"), other_domain_reply);
        cluster.expect(by(9, "bobby@corp.test", "a"), "ok");
    }
}

#[test]
fn allow_rules_and_maximums_hold_for_the_sites_domains_only() {
    let mut cluster = Cluster::selling([terms("cad", 1, 1, 1, 9)]);
    let rules = [Effect::Allow, Effect::Maximum(4, Per::User)];
    cluster.site(&[], &rules);
    cluster.expect(by(7, "bob@corp.test", "a"), "policy_denied");
    cluster.site(&["corp.test"], &rules);
    (1..).zip(BOB).for_each(|(id, user)| cluster.expect(by(id, user, "a"), "ok"));
    cluster.expect(by(8, r"corp\BOB", "a"), "policy_maximum");
    cluster.expect(by(9, "bob@partner.test", "a"), "policy_denied");
}

#[test]
fn a_user_takes_one_seat_and_one_name_and_keeps_the_spelling_of_each_request() {
    for terms in [per_user(1), named(1)] {
        let mut cluster = Cluster::selling([terms]);
        cluster.site(&["corp.test"], &[]);
        let requests = (1..).zip(BOB).zip(["ws", "WS", "Ws", "wS"]);
        requests.for_each(|((id, user), machine)| cluster.expect(by(id, user, machine), "ok"));
        assert_ne!(short(cluster.apply(cluster.command(by(5, "bob@partner.test", "ws")))), "ok");
        let holders = cluster.ledger.holders(&Filter::default()).items;
        let users: Vec<_> =
            holders.iter().flat_map(|it| &it.requester.user).map(Name::as_str).collect();
        assert_eq!(users, BOB);
    }
}

#[test]
fn an_operator_adds_and_removes_a_named_user_by_any_spelling() {
    let mut cluster = Cluster::selling([named(1)]);
    cluster.site(&["corp.test"], &[]);
    assert_eq!(cluster.name(Command::AddNamedUser, r"CORP\Bob"), "ok");
    cluster.expect(by(1, "BOB", "WS"), "ok");
    assert_eq!(cluster.named(), ["bob: ws"]);
    assert_eq!(cluster.name(Command::RemoveNamedUser, "bob@corp.test"), "ok");
    assert_eq!((cluster.named().len(), cluster.renew(1).as_str()), (0, "seat_revoked"));
}

#[test]
fn named_users_of_level_2_are_merged_by_the_upgrade_and_by_new_domains() {
    let mut cluster = Cluster::at_level_1();
    cluster.raise_to(Level::TWO);
    cluster.sell(named(3));
    for (id, (user, machine)) in (1..).zip([("Ann", "A"), ("ann", "b"), ("ann@corp.test", "a")]) {
        cluster.expect(by(id, user, machine), "ok");
        cluster.pass(1);
    }
    cluster.expect(by(4, "bob", "a"), "named_users_full");
    assert_ne!(cluster.site(&["corp.test"], &[]), "ok");
    cluster.raise();
    assert_eq!(cluster.named(), ["ann: a b", "ann@corp.test: a"]);
    cluster.site(&["corp.test"], &[]);
    assert_eq!(cluster.named(), ["ann: a b"]);
    (5..).zip(["bob", "cy"]).for_each(|(id, user)| cluster.expect(by(id, user, "a"), "ok"));
    assert_eq!([1, 2, 3].map(|id| cluster.renew(id)), ["ok"; 3]);
}

#[test]
fn a_seat_in_use_is_shared_after_the_upgrade_and_after_new_domains() {
    let mut cluster = Cluster::at_level_1();
    cluster.raise_to(Level::TWO);
    cluster.sell(per_user(1));
    cluster.expect(by(1, r"CORP\Bob", "WS"), "ok");
    cluster.raise();
    cluster.expect(by(2, r"CORP\Bob", "WS"), "ok");
    cluster.expect(by(3, "bob", "ws").wait(), "queued");
    cluster.site(&["corp.test"], &[]);
    assert_eq!((cluster.seated(), cluster.cad().used), (vec![1, 2, 3], 1));
}

#[test]
fn removing_a_domain_does_not_split_a_seat_in_use() {
    let mut cluster = Cluster::selling([per_user(1)]);
    cluster.site(&["corp.test"], &[]);
    (1..).zip(BOB).for_each(|(id, user)| cluster.expect(by(id, user, "a"), "ok"));
    cluster.site(&[], &[]);
    assert_eq!((cluster.cad().used, cluster.renew(3).as_str()), (1, "ok"));
    cluster.restore(0);
    assert!(cluster.ledger.has_seat(LeaseId(4)));
    assert_eq!(cluster.cad().used, 1);
}
