//! The steps of a license's life, and random scripts of them.
//!
//! A ticket is named by its position among those sold so far, and a site by its position among
//! those that fit the step. Both wrap around, so every part of a script is a script too.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const STEPS: usize = 36;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Machine,
    /// For a machine, from a second vendor whose product has the same name.
    OtherVendor,
    Server,
    Team,
    Personal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    Forever,
    /// For 100 days.
    Fixed,
    /// For 30 days from the first use.
    Trial,
    /// Renewed each year on payment, with 10 days of grace.
    Paid,
    /// Renews itself each year.
    Auto,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extra {
    Plain,
    /// 1,000 units.
    Units,
    /// The same, with automatic refills.
    Refills,
    /// From a CSV file, with the key of another system.
    Imported,
    /// The item without a royalty.
    Gratis,
    NoMoves,
    TwoMachines,
    /// A contact every 30 days, and one copy of each machine.
    Contact,
    /// A token pool, in which `solver` takes two seats.
    Tokens,
    /// It may be hosted, on a server or on a machine.
    Places,
    Tight,
    Monthly,
    /// The item with a second product name.
    Cam,
    /// 1,000 devices.
    Quota,
    /// A lapsed subscription keeps its version.
    Fallback,
    /// The sale is paid for 14 days, as a shop's trial is.
    Short,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Nobody,
    Person(usize),
    Group,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// To a customer.
    Sell(Kind, Plan, usize, [Extra; 2]),
    // The first number of these is a ticket.
    Seats(usize, u64),
    Machines(usize, usize),
    /// Ends it, or its trial, in so many days.
    End(usize, i64),
    Refill(usize),
    Renew(usize),
    PayThrough(usize, i64),
    Correct(usize, i64),
    Cancel(usize),
    Resume(usize),
    Suspend(usize),
    Reinstate(usize),
    Revoke(usize),
    ChangeItem(usize),
    /// Between a monthly and a yearly item.
    ChangePlan(usize),
    /// The quantity was a typing error. It becomes 1, and the excess is credited by hand.
    Repair(usize),
    /// To an item with the other product name.
    ChangeProduct(usize),
    /// A subscription becomes perpetual.
    BuyOut(usize),
    Transfer(usize),
    NewCode(usize),
    ImportAgain(usize),
    Assign(usize, Holder),
    Move(usize),
    /// Adds days to a trial.
    Extend(usize, i64),
    /// Deactivates it, and changes its place.
    Relocate(usize, Kind),
    // A ticket and a site. A hosted ticket is activated by signing in with its code.
    Activate(usize, usize),
    /// The same in place of a lost machine.
    Replace(usize, usize),
    Deactivate(usize, usize),
    /// The same, and then a copy of the store from before syncs.
    KeepCopy(usize, usize),
    Free(usize, usize),
    Consume(usize, usize, u64),
    /// The site goes offline before it reports.
    ConsumeOffline(usize, usize, u64),
    Produce(usize, usize),
    /// A server gets its update by file, and is offline afterward.
    ByFile(usize, usize),
    /// One seat, for 30 days.
    Borrow(usize, usize),
    Return(usize),
    /// An item's royalty.
    Price(usize, u64),
    /// The changes of machine that later sales allow.
    LimitChanges(u64),
    /// A customer joins or leaves the reseller.
    Resell(usize),
    /// The shop gets a new API key, and its old one is deleted.
    NewShopKey,
    /// Servers report more than by default. It comes before any use.
    SendAllReports,
    // A customer, a person and perhaps a machine.
    Invite(usize, usize),
    RemoveUser(usize, usize),
    Erase(usize, usize),
    JoinOrLeave(usize, usize),
    Approve(usize, usize, usize),
    // A machine.
    PublicTrial(usize),
    SignOut(usize),
    RemoveDevice(usize),
    Reinstall(usize),
    CloneMachine(usize),
    // A customer's account.
    MoveAccount(usize),
    Resync(usize),
    ReplaceKey,
    ReplaceRoot,
    /// A server and a customer's account change over to the newest root.
    ChangeOver(usize),
    /// Four machines and two servers. Any step at a site brings it online.
    Offline(usize),
    /// The portal's reply after so many others.
    LoseReply(u32),
    Days(i64),
    Backup,
    /// Restores the portal, and gives a ticket so many seats before any site is heard from.
    Restore(usize, u64),
    BackupServer(usize),
    RestoreServer(usize),
}

impl Step {
    pub(super) fn name(&self) -> String {
        format!("{self:?}").split('(').next().unwrap().to_owned()
    }
}

/// Each script leaves out some kinds of tickets and steps, so that the others meet often.
pub(super) fn script(seed: u64) -> Vec<Step> {
    let random = &mut StdRng::seed_from_u64(seed);
    let all = [Kind::Machine, Kind::Server, Kind::Team, Kind::Personal];
    let mut kinds = vec![all[seed as usize % 4]; 3];
    kinds.push([Kind::OtherVendor, kinds[0], all[random.random_range(0..4)]][seed as usize % 3]);
    let is_hosted = kinds.iter().any(|it| matches!(it, Kind::Team | Kind::Personal));
    let has = |kind| u32::from(kinds.contains(&kind));
    let wanted = [1, u32::from(is_hosted), has(Kind::Machine), has(Kind::Server)];
    let first = choices(random, &kinds, wanted);
    // Sales and activations come first in the list, and are never left out.
    let weights: Vec<_> = (first.iter().enumerate())
        .map(|(index, it)| it.0 * u32::from(index < 3 || random.random_bool(0.55)))
        .collect();
    let mut script = vec![Step::Invite(0, 0), first[0].1, first[1].1];
    while script.len() < STEPS {
        let mut left = random.random_range(0..weights.iter().sum::<u32>());
        let index =
            weights.iter().position(|it| left.checked_sub(*it).map(|it| left = it).is_none());
        script.push(choices(random, &kinds, wanted)[index.unwrap()].1);
    }
    // What no step has reached shows in the second year.
    script.push(Step::Days(370));
    let mut script = super::turnover::add_steps(script, seed);
    if seed / 4 % 3 == 1 {
        script.insert(0, Step::SendAllReports);
    }
    script
}

/// One subscription, with only the steps that change its bill. They seldom meet in other scripts.
pub(super) fn billing_script(seed: u64) -> Vec<Step> {
    use Step::*;
    let random = &mut StdRng::seed_from_u64(seed);
    let extras = [Extra::Monthly, Extra::Short, Extra::Units, Extra::Fallback, Extra::Imported];
    let extras = [extras[seed as usize % 3], extras[random.random_range(0..5)]];
    let plan = if seed % 4 == 3 { Plan::Auto } else { Plan::Paid };
    let mut script = vec![Sell(Kind::Machine, plan, 0, extras)];
    while script.len() < STEPS {
        let (count, days) = (random.random_range(1..6), [1, 4, 9, 20][random.random_range(0..4)]);
        #[rustfmt::skip]
        let steps = [
            Days(days), Days(days), Days(days), Machines(0, count), Machines(0, count), Repair(0),
            Renew(0), PayThrough(0, days * 4), PayThrough(0, 360 + days), Correct(0, days - 5),
            ChangeItem(0), ChangePlan(0), Transfer(0), Resell(count % 2), Refill(0), Cancel(0), Resume(0),
        ];
        script.push(steps[random.random_range(0..steps.len())]);
    }
    script.extend([[BuyOut(0), Revoke(0), Suspend(0)][seed as usize % 3], Days(40)]);
    script
}

/// Every step with random arguments, and its weight.
fn choices(random: &mut StdRng, kinds: &[Kind], wanted: [u32; 4]) -> Vec<(u32, Step)> {
    use {Extra::*, Plan::*, Step::*};
    fn any<T: Copy>(random: &mut StdRng, of: &[T]) -> T {
        of[random.random_range(0..of.len())]
    }
    let [_, hosted, machine, server] = wanted;
    let (ticket, site) = (any(random, &[0, 0, 0, 1, 1, 2, 3]), random.random_range(0..4));
    let (customer, person) = (any(random, &[0, 0, 0, 1]), any(random, &[0, 0, 0, 1, 2]));
    let (seats, days) = (random.random_range(1..4), any(random, &[1, 1, 2, 9, 25, 40, 100, 190]));
    let plan = any(random, &[Forever, Fixed, Trial, Paid, Paid, Auto]);
    let extras = [Plain, Units, Units, Gratis, NoMoves, TwoMachines, Contact, Refills, Imported];
    let more = [
        &extras[..],
        &[Tokens, Tokens, Places, Places, Places, Tight, Cam, Cam, Quota, Quota, Fallback],
    ]
    .concat();
    let extras = [&extras[..], &[Monthly; 3], &[Short; 2]].concat();
    let extras = [any(random, &extras), any(random, &more)];
    let holder = any(random, &[Holder::Nobody, Holder::Person(person), Holder::Group]);
    let shared = (hosted + server).min(1);
    vec![
        (5, Sell(any(random, kinds), plan, customer, extras)),
        (14, Activate(ticket, site)),
        (10, Days(any(random, &[days, days, days, days, 340, 370]))),
        (2, Seats(ticket, seats)),
        (2 * machine, Machines(ticket, seats as usize)),
        (3, End(ticket, days)),
        (3, Refill(ticket)),
        (2, Renew(ticket)),
        (2, PayThrough(ticket, days * 3)),
        (2, Correct(ticket, days - 20)),
        (2, Cancel(ticket)),
        (1, Resume(ticket)),
        (2, Suspend(ticket)),
        (3, Reinstate(ticket)),
        (1, Revoke(ticket)),
        (2, ChangeItem(ticket)),
        (2, Transfer(ticket)),
        (2, NewCode(ticket)),
        (1, ImportAgain(ticket)),
        (3 * hosted, Assign(ticket, holder)),
        (3 * server, Move(ticket)),
        (2, Extend(ticket, days)),
        (5, Relocate(ticket, any(random, &[Kind::Machine, Kind::Server, Kind::Team]))),
        (3 * machine, Replace(ticket, site)),
        (3 * machine, PublicTrial(site)),
        (6 * (machine + server).min(1), Deactivate(ticket, site)),
        (2 * (machine + server).min(1), Free(ticket, site)),
        (8, Consume(ticket, site, any(random, &[1, 300, 500, 900]))),
        (6 * shared, Borrow(ticket, site)),
        (2 * shared, Return(site)),
        (2, Price(customer, seats * 70)),
        (4 * hosted, Invite(any(random, &[0, 1]), person)),
        (2 * hosted, RemoveUser(customer, person)),
        (hosted, Erase(customer, person)),
        (3 * hosted, JoinOrLeave(customer, person)),
        (10 * hosted, Approve(customer, person, site)),
        (2 * hosted, SignOut(site)),
        (3 * hosted, RemoveDevice(site)),
        (5 * (machine + hosted).min(1), Reinstall(site)),
        (3 * machine, CloneMachine(site)),
        (hosted, MoveAccount(customer)),
        (hosted, Resync(customer)),
        (1, ReplaceKey),
        (1, ReplaceRoot),
        (2 * shared, ChangeOver(site)),
        (3 * machine, Offline(site)),
        (3 * server, Offline(4 + site % 2)),
        (3, LoseReply(seats as u32 - 1)),
        (3, Backup),
        (4, Restore(ticket, seats)),
        (2 * server, BackupServer(site)),
        (2 * server, RestoreServer(site)),
        (2, ChangeProduct(ticket)),
        (1, BuyOut(ticket)),
        (3, ConsumeOffline(ticket, site, 300)),
        (4 * server, Produce(ticket, site)),
        (3 * server, ByFile(ticket, site)),
        (2, Resell(customer)),
        (1, NewShopKey),
        (3, ChangePlan(ticket)),
        (3, Repair(ticket)),
    ]
}
