//! Fixed scripts: cases in which two features once met badly, and every route that changes state.

use std::sync::Mutex;

use super::steps::Extra::*;
use super::steps::Kind::*;
use super::steps::Plan::*;
use super::steps::Step::{self, *};
use super::steps::{Holder, Kind};
use super::vendor::{ROUTES, without_ids};

const fn sell(kind: Kind) -> Step {
    Sell(kind, Forever, 0, [Plain; 2])
}

const ANA: Step = Invite(0, 0);

#[rustfmt::skip]
const SCRIPTS: &[(&str, &[Step])] = &[
    ("a colleague's trial takes no revenue", &[
        ANA, Invite(0, 1), Sell(Personal, Forever, 0, [Units; 2]), Approve(0, 0, 0),
        Sell(Personal, Trial, 0, [Units, Gratis]), Assign(1, Holder::Person(1)), Approve(0, 1, 1),
        Consume(0, 0, 500), Price(0, 70), Consume(0, 0, 300), Consume(1, 0, 1),
    ]),
    ("a server bills each license at the price of its time", &[
        Sell(Server, Forever, 0, [Units; 2]), Sell(Server, Forever, 1, [Units, Gratis]), Activate(0, 0),
        Activate(1, 0), Consume(0, 0, 900), ChangeItem(0), Consume(0, 0, 900), Move(0),
    ]),
    ("borrowed seats are deducted after a move", &[
        sell(Server), Activate(0, 0), Borrow(0, 0), Borrow(0, 0), Deactivate(0, 0), Activate(0, 1),
        Return(0), Activate(0, 1), Days(40), Free(0, 0),
    ]),
    ("and after a hosted ticket changes its customer", &[
        sell(Team), Activate(0, 0), Borrow(0, 0), Transfer(0), Activate(0, 1), Days(40),
    ]),
    ("but only once when it comes back", &[
        sell(Team), Activate(0, 0), Borrow(0, 0), Transfer(0), Transfer(0), Activate(0, 1),
    ]),
    ("a stolen laptop stays removed", &[
        ANA, sell(Team), Approve(0, 0, 0), Backup, RemoveDevice(0), Restore(0, 2), Approve(0, 0, 1),
    ]),
    ("a restore keeps a renewal and a refill, and repeats no id", &[
        Sell(Server, Paid, 0, [Units; 2]), Activate(0, 0), Backup, Renew(0), Refill(0), sell(Machine),
        Restore(0, 3), sell(Machine),
    ]),
    ("nor does a second restore", &[
        sell(Machine), Backup, Restore(0, 1), Backup, sell(Machine), Restore(0, 1), sell(Machine),
    ]),
    ("a restore keeps a hosted ticket's renewal and refill", &[
        Sell(Team, Paid, 0, [Units; 2]), Backup, Activate(0, 0), Renew(0), Refill(0), Restore(0, 3),
        RemoveDevice(0),
    ]),
    ("a new code ends the access by the old one", &[
        ANA, sell(Team), Activate(0, 0), RemoveUser(0, 0), NewCode(0),
    ]),
    ("an erased person does not keep the code of a machine's ticket", &[
        ANA, sell(Machine), Assign(0, Holder::Person(0)), Activate(0, 0), Erase(0, 0), Replace(0, 1),
    ]),
    ("a new root interrupts nobody", &[
        sell(Team), sell(Server), sell(Machine), Activate(0, 0), Activate(1, 0), Activate(2, 1),
        ReplaceRoot, Seats(0, 3), Suspend(1), Sell(Team, Forever, 1, [Plain; 2]), Activate(3, 2),
        ChangeOver(0), Reinstate(1), ReplaceKey, Reinstall(1), Activate(2, 1), MoveAccount(0), Resync(0),
    ]),
    ("one person belongs to two customers", &[
        ANA, Invite(1, 0), sell(Team), Assign(0, Holder::Group), JoinOrLeave(0, 0), Approve(0, 0, 0),
        RemoveUser(1, 0), JoinOrLeave(0, 0), SignOut(0),
    ]),
    ("a new customer sees nothing of the previous one", &[
        sell(Machine), sell(Server), Activate(0, 0), Activate(1, 0), Transfer(0), Transfer(1),
    ]),
    ("each machine has its own trial", &[
        Sell(Machine, Trial, 0, [TwoMachines; 2]), Activate(0, 0), Days(40), Deactivate(0, 0), Activate(0, 1),
    ]),
    ("a deactivation frees a place or keeps the license", &[
        Sell(Machine, Forever, 0, [NoMoves; 2]), Activate(0, 0), Reinstall(0), Activate(0, 0), Deactivate(0, 0),
    ]),
    ("clones are listed and limited", &[
        Sell(Machine, Forever, 0, [Contact; 2]), Activate(0, 0), CloneMachine(0), Days(1), Days(1), Days(25),
        Days(9),
    ]),
    ("also if they sync seldom", &[
        Sell(Machine, Forever, 0, [Contact; 2]), Activate(0, 0), CloneMachine(0), Days(40), Days(40), Days(100),
    ]),
    ("a reinstall reuses its place, and personal licenses add up", &[
        ANA, sell(Personal), Approve(0, 0, 0), Reinstall(0), Approve(0, 0, 0), Reinstall(0), Approve(0, 0, 0),
        Reinstall(0), Approve(0, 0, 0), Approve(0, 0, 1), Approve(0, 0, 2), sell(Personal), Approve(0, 0, 3),
    ]),
    ("a shortened ticket stops remote functions", &[
        Sell(Machine, Fixed, 0, [Plain; 2]), Activate(0, 0), Offline(0), End(0, 1), Days(2),
    ]),
    ("an end that passes between two syncs takes effect", &[
        Sell(Server, Fixed, 0, [Plain; 2]), Activate(0, 0), Offline(4), End(0, 1), Days(2), Borrow(0, 0), End(0, 9),
    ]),
    ("a restored portal signs above the installed serial", &[
        sell(Server), Activate(0, 0), Backup, Seats(0, 3), Seats(0, 1), Restore(0, 3), Revoke(0),
    ]),
    ("a new customer gets the units that are left", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Consume(0, 0, 300), Transfer(0), Activate(0, 1),
        Consume(0, 0, 500), Consume(0, 0, 300), Revoke(0),
    ]),
    ("a hosted trial that is shortened into the past ends", &[
        Sell(Personal, Trial, 0, [Plain; 2]), Activate(0, 1), Days(1), End(0, 1), End(0, 9),
    ]),
    ("a device finds its moved account although a reply is lost", &[
        Sell(Personal, Auto, 1, [TwoMachines, Units]), Activate(0, 3), Transfer(0), MoveAccount(0), Activate(2, 0),
        LoseReply(2), MoveAccount(0),
    ]),
    ("a restore keeps a hosted license that was first installed after the backup", &[
        sell(Team), Suspend(0), Backup, Transfer(0), Reinstate(0), Restore(0, 1), Activate(0, 0),
    ]),
    ("a hosted trial expires", &[Sell(Team, Trial, 0, [Plain; 2]), Activate(0, 0), Days(40), End(0, 100)]),
    ("refills stop at their cap, on each source", &[
        Sell(Machine, Forever, 0, [Refills; 2]), Sell(Server, Forever, 0, [Refills; 2]), Sell(Team, Forever, 0, [Refills; 2]),
        Activate(0, 0), Activate(1, 0), Activate(2, 1), Backup, Consume(0, 0, 900), Consume(1, 0, 900), Consume(2, 0, 900),
        Days(1), Consume(0, 0, 900), Consume(1, 0, 900), Consume(2, 0, 900), Days(1), Restore(0, 1),
    ]),
    ("a restore sells no refill twice", &[
        Sell(Server, Forever, 0, [Refills; 2]), Sell(Team, Forever, 0, [Refills; 2]), Activate(0, 0), Activate(1, 0), Backup,
        Consume(0, 0, 500), Consume(1, 0, 500), Days(1), Restore(0, 3),
    ]),
    ("a repeated import brings back no key and no person", &[
        ANA, Sell(Personal, Auto, 0, [Imported; 2]), Sell(Machine, Paid, 0, [Imported; 2]), Sell(Server, Fixed, 0, [Imported; 2]),
        Activate(0, 0), Activate(1, 1), Activate(2, 0), Renew(1), Transfer(1), ImportAgain(1), Erase(0, 0), ImportAgain(0),
        Days(370),
    ]),
    ("a public trial outlasts a reinstall, is extended and is bought", &[
        PublicTrial(0), Days(25), Reinstall(0), PublicTrial(0), Days(9), PublicTrial(0), Extend(0, 9), PublicTrial(1),
        sell(Machine), Activate(2, 0), Days(40),
    ]),
    ("a bought license that was moved does not end a public trial", &[
        sell(Machine), Activate(0, 2), Days(40), Replace(0, 0), PublicTrial(0),
    ]),
    ("lost machines are replaced within the moves", &[
        Sell(Machine, Forever, 0, [Tight; 2]), Activate(0, 0), Offline(0), LoseReply(0), Replace(0, 1), Replace(0, 2),
        Replace(0, 3), sell(Machine), Activate(1, 3),
    ]),
    ("units and borrows are counted once in all places", &[
        Sell(Team, Forever, 0, [Units, Places]), Activate(0, 0), Consume(0, 0, 300), Borrow(0, 0), Relocate(0, Machine),
        Activate(0, 1), Consume(0, 0, 300), Relocate(0, Server), Activate(0, 0), Consume(0, 0, 300), Move(0),
        Relocate(0, Team), Consume(0, 0, 300), Consume(0, 0, 100), Days(40),
    ]),
    ("a restore keeps a ticket's place", &[
        Sell(Team, Forever, 0, [Places; 2]), Activate(0, 0), Backup, Relocate(0, Machine), Activate(0, 1), Restore(0, 2),
        Backup, Relocate(0, Team), Restore(0, 2),
    ]),
    ("a restored portal follows an account to a cluster that it has lost", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Consume(0, 0, 100), MoveAccount(0), Activate(0, 1),
        Consume(0, 0, 300), Days(1), Restore(0, 2), Consume(0, 0, 1), MoveAccount(0),
    ]),
    ("and a ticket to an account that it has lost", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Consume(0, 0, 100), Transfer(0), Activate(0, 1),
        Consume(0, 0, 300), Restore(0, 2), Consume(0, 0, 1), Transfer(0), Activate(0, 0), Consume(0, 0, 1), Restore(0, 3),
    ]),
    ("hosted use keeps its prices through a restore", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Consume(0, 0, 100), Price(0, 200), Consume(0, 0, 300),
        Restore(0, 2),
    ]),
    ("an account is moved there and back before a restore", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, MoveAccount(0), Consume(0, 0, 300), MoveAccount(0),
        Restore(0, 2), MoveAccount(0),
    ]),
    ("tokens are sold, borrowed and restored", &[
        Sell(Server, Paid, 0, [Imported, Tokens]), Sell(Team, Paid, 0, [Tokens; 2]), Activate(0, 0), Activate(1, 0),
        Backup, Borrow(0, 0), Seats(0, 3), Renew(1), Restore(1, 3), Days(400),
    ]),
    ("added machines are billed in each period, and a refund is a credit to who paid", &[
        Resell(0), Sell(Machine, Paid, 0, [Monthly; 2]), Days(9), Machines(0, 3), Renew(0), Machines(0, 10),
        Days(9), Resell(0), Machines(0, 2), Correct(0, 5), Days(25),
    ]),
    ("a price, a customer and a deleted key are repeated after a restore", &[
        Sell(Server, Forever, 0, [Units; 2]), Activate(0, 0), NewShopKey, Backup, Consume(0, 0, 100), Price(0, 200),
        Consume(0, 0, 500), Transfer(0), NewShopKey, ReplaceKey, Consume(0, 0, 1), Days(1), Restore(0, 2),
    ]),
    ("free units stay free when they are reported after a purchase", &[
        Sell(Machine, Trial, 0, [Units, Gratis]), Activate(0, 0), ConsumeOffline(0, 0, 300), ChangeItem(0), Days(1),
        Consume(0, 0, 1),
    ]),
    ("an automatic refill goes to one machine", &[
        Sell(Machine, Forever, 0, [Refills, TwoMachines]), Activate(0, 0), Activate(0, 1), Backup, Consume(0, 0, 900),
        Restore(0, 1), Consume(0, 0, 900), Consume(0, 1, 900), Consume(0, 1, 900),
    ]),
    ("a request above the threshold is refilled", &[
        Sell(Machine, Forever, 0, [Refills; 2]), Activate(0, 0), Consume(0, 0, 300), Consume(0, 0, 900),
    ]),
    ("also on a server", &[Sell(Server, Forever, 0, [Refills; 2]), Activate(0, 0), Consume(0, 0, 300), Consume(0, 0, 900)]),
    ("and when hosted", &[Sell(Team, Forever, 0, [Refills; 2]), Activate(0, 0), Consume(0, 0, 300), Consume(0, 0, 900)]),
    ("a subscription becomes perpetual", &[
        Sell(Machine, Auto, 0, [Monthly; 2]), Sell(Machine, Paid, 0, [Monthly, Fallback]), Activate(0, 0), Days(25),
        Backup, BuyOut(0), Restore(0, 1), Days(40), Activate(1, 1), Renew(1),
    ]),
    ("an air-gapped factory changes its seats and its product", &[
        Sell(Server, Auto, 0, [Quota; 2]), sell(Server), Activate(0, 0), Activate(1, 0), Produce(0, 0), ByFile(0, 0),
        Seats(0, 3), ByFile(0, 1), ChangeProduct(1), ByFile(1, 2), Price(0, 70), Produce(0, 0),
    ]),
    ("a bought license that a restore has lost does not shorten a trial", &[
        Backup, sell(Machine), Activate(0, 2), Days(40), Replace(0, 0), Restore(0, 1), PublicTrial(0),
    ]),
    ("a year is billed after a change from a monthly item", &[
        Sell(Machine, Paid, 0, [Monthly; 2]), Days(9), ChangePlan(0), PayThrough(0, 364),
    ]),
    ("and after a shop's trial", &[Sell(Server, Paid, 0, [Short; 2]), Days(9), PayThrough(0, 369)]),
    ("seats are billed again after a typing error was credited", &[
        Sell(Server, Paid, 0, [Plain; 2]), Days(1), Repair(0), Days(9), Seats(0, 2), Seats(0, 3), Days(1), Repair(0),
        Renew(0), Seats(0, 2),
    ]),
    ("a revocation is marked", &[Sell(Machine, Forever, 0, [TwoMachines; 2]), Revoke(0)]),
    ("a refund after a change of customer credits each what they paid", &[
        Sell(Server, Paid, 0, [Monthly; 2]), Renew(0), Transfer(0), Seats(0, 3), ChangeItem(0), Correct(0, 9),
    ]),
    ("a credit covers only the days for which its item was billed", &[
        Sell(Machine, Paid, 0, [Monthly, Short]), ChangePlan(0), Transfer(0), Transfer(0), Days(4), Resell(0),
        Correct(0, 4), Machines(0, 2), PayThrough(0, 36), ChangePlan(0), Repair(0),
    ]),
    ("and its quantity", &[
        Sell(Machine, Paid, 0, [Monthly; 2]), Days(4), Correct(0, 4), Resell(0), Machines(0, 5), PayThrough(0, 80),
        Repair(0),
    ]),
    ("a new customer pays for its change of a fallback in the days of grace", &[
        Sell(Machine, Paid, 0, [Short, Fallback]), Correct(0, 4), Days(9), Transfer(0), ChangePlan(0),
    ]),
    ("also for added machines, and through its own reseller", &[
        Resell(1), Sell(Machine, Paid, 0, [Monthly, Fallback]), Days(20), Correct(0, -4), Transfer(0), Machines(0, 5),
    ]),
    ("machines that were added in the days of grace are billed when their period runs again", &[
        Sell(Machine, Paid, 0, [Monthly; 2]), Days(24), Correct(0, -1), Machines(0, 5), Days(5), Machines(0, 2),
        Correct(0, 4),
    ]),
    ("and so is a new customer's item", &[
        Sell(Machine, Paid, 0, [Monthly; 2]), Days(33), Transfer(0), ChangeItem(0), PayThrough(0, 4), Days(1),
        Machines(0, 2),
    ]),
    ("payments and corrections", &[
        Sell(Machine, Paid, 0, [Plain; 2]), Activate(0, 0), PayThrough(0, 729), PayThrough(0, 364),
        Correct(0, 5), Cancel(0), Resume(0), Days(25), PayThrough(0, 90), Revoke(0),
    ]),
];

/// What changes without changing a license's terms must also outlast a restore.
#[rustfmt::skip]
const RESTORES: &[(&str, &[Step])] = &[
    ("a new root between two restores", &[
        Sell(Machine, Paid, 0, [Contact, Quota]), Activate(0, 0), Backup, Restore(0, 3), ReplaceRoot, Restore(2, 1),
    ]),
    ("a new root, on a server and hosted", &[
        sell(Server), sell(Team), Activate(0, 0), Backup, Seats(0, 3), Seats(1, 1), ReplaceRoot, Restore(0, 3),
        ReplaceRoot, Restore(0, 3),
    ]),
    ("a new root after a suspension and a freed place", &[
        sell(Machine), sell(Machine), Activate(0, 0), Activate(1, 1), Backup, Suspend(0), Free(1, 0), ReplaceRoot,
        Restore(0, 1),
    ]),
    ("a new firm key, hosted", &[Sell(Team, Paid, 0, [Plain; 2]), Backup, Renew(0), ReplaceKey, Restore(0, 2)]),
    ("a new customer has no license while all seats are borrowed", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Borrow(0, 0), Borrow(0, 0), Transfer(0),
        ChangeItem(0), Restore(0, 3),
    ]),
    ("nor has the old customer when the ticket comes back", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Borrow(0, 0), Borrow(0, 0), Transfer(0),
        Transfer(0), ChangeItem(0), Restore(0, 3),
    ]),
    ("a device that had no license signs in again", &[
        sell(Team), Activate(0, 0), Backup, Borrow(0, 0), Borrow(0, 0), Transfer(0), Activate(0, 1), Restore(0, 3),
        Activate(0, 1),
    ]),
    ("with one seat free, a license brings back the new item", &[
        Sell(Team, Forever, 0, [Units; 2]), Activate(0, 0), Backup, Borrow(0, 0), Transfer(0), ChangeItem(0),
        Restore(0, 1),
    ]),
    ("a new customer's activation", &[
        Sell(Machine, Paid, 1, [TwoMachines, Places]), Activate(0, 0), Backup, Transfer(0), Activate(0, 0),
        Restore(0, 3), Transfer(2),
    ]),
    ("also under a new root", &[
        Sell(Machine, Paid, 1, [TwoMachines, Places]), Activate(0, 0), Backup, Transfer(0), Deactivate(0, 3),
        ReplaceRoot, Activate(0, 0), Restore(0, 3), Transfer(2),
    ]),
    ("a machine that changed its root takes one place, and needs no move", &[
        Sell(Machine, Forever, 0, [TwoMachines, NoMoves]), Sell(Machine, Forever, 0, [TwoMachines, Units]),
        Activate(0, 0), Activate(1, 1), Consume(1, 0, 300), Backup, Deactivate(0, 0), Reinstall(1), ReplaceRoot,
        Activate(0, 0), Activate(1, 1), Consume(1, 0, 300), Restore(0, 1), Deactivate(0, 0), Days(1),
    ]),
    ("also on a server, and by file", &[
        sell(Server), Activate(0, 0), Backup, Transfer(0), Activate(0, 0), Restore(0, 2), Transfer(0), Backup,
        ByFile(0, 0), Restore(0, 2), Transfer(0),
    ]),
    ("also after a reinstall, and with no license left", &[
        Sell(Machine, Forever, 0, [TwoMachines; 2]), Activate(0, 0), Activate(0, 1), Backup, Transfer(0), Reinstall(0),
        Activate(0, 0), Activate(0, 1), Deactivate(0, 1), Restore(0, 1), Transfer(0),
    ]),
];

/// The routes that need no step, and why.
const EXEMPT: &[(&str, &str)] = &[
    (
        "They change names and settings, and not who may work or what is billed.",
        "PUT /v1/product-groups/{}, PUT /v1/resellers/{}, \
         PUT /v1/groups/{}, DELETE /v1/groups/{}, PUT /v1/branding, PUT /v1/clusters/{}, \
         DELETE /v1/clusters/{}, DELETE /v1/modules/{}, \
         PUT /v1/tickets/{}/metadata",
    ),
    (
        "It makes a password link, which test_portal_roles.py checks.",
        "POST /v1/users/{}/invitation",
    ),
    (
        "They manage the second factor, which test_portal_accounts.py checks.",
        "PUT /v1/settings, DELETE /v1/users/{}/second-factor",
    ),
    ("It erases users and removes devices, which have steps.", "POST /v1/customers/{}/erase"),
    ("They only read.", "POST /v1/reports/product-usage, POST /v1/reports/license-usage"),
    (
        "They only send messages.",
        "POST /v1/webhooks, PUT /v1/webhooks/{}, DELETE /v1/webhooks/{}, POST /v1/webhooks/{}/secret, \
         POST /v1/webhooks/{}/replay, POST /v1/messages/{}/replay, POST /v1/users/{}/mail, \
         POST /v1/tickets/{}/mail",
    ),
];

fn run_all(scripts: &'static [(&str, &[Step])]) {
    let failures = Mutex::new(Vec::new());
    super::on_all_cores(scripts.iter(), |(name, script)| {
        if let Err(failure) = super::run(script, &Mutex::default()) {
            failures.lock().unwrap().push((name, failure));
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_restore_outlasts_new_keys_and_new_owners() {
    run_all(RESTORES);
}

#[test]
fn fixed_scripts_keep_the_six_promises_and_take_every_route() {
    run_all(SCRIPTS);

    let document = serde_json::json!(crate::api::document());
    let paths = document["paths"].as_object().unwrap().iter();
    let listed = paths.flat_map(|(path, methods)| {
        methods.as_object().unwrap().keys().map(move |it| format!("{} {path}", it.to_uppercase()))
    });
    let sources = [
        include_str!("../issuing/site.rs"),
        include_str!("../api/sign_in.rs"),
        include_str!("../functions.rs"),
    ];
    let unlisted = sources.iter().flat_map(|it| it.split(".route(\"").skip(1));
    let unlisted = unlisted.filter_map(|it| {
        it.lines().next()?.split_once("\", post(").map(|it| format!("POST {}", it.0))
    });
    let taken = ROUTES.lock().unwrap();
    let untested = listed.chain(unlisted).map(|it| without_ids(&it)).filter(|route| {
        let is_exempt = EXEMPT.iter().any(|it| it.1.split(", ").any(|it| it == route));
        !route.starts_with("GET") && !taken.contains(route) && !is_exempt
    });
    assert_eq!(untested.collect::<Vec<_>>(), [""; 0], "these routes need a step or an exemption");
}
