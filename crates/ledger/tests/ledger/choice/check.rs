//! Compares the ledger's choices on random sites with all possible placements.
//!
//! `TRINE_CHOICE_SEEDS=0..1000` plays other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledger::Ledger;
use ledger::command::{Batch, Command, LeaseId, Outcome, Refusal, RemoveLicense};
use ledger::level::Level;
use ledger::policy::RuleId;

use super::history::{History, Request, Step, apply, batch, name, release};
use super::placements::{Held, License, Parts, Site, suited_by};
use crate::support::{audit, subject};

const LIMIT: &str = "a placement exceeds what was sold";
const BITS: &str = "a lease has lost features that its program uses";
const REFUSED: &str = "a request was refused although a placement fits";
const SECOND_NAME: &str = "a user got a second name";
const RESERVED: &str = "a stranger took a seat that only its reservation's members could need";
const WORSE: &str = "another placement is as good, and serves more next requests";
const UNEQUAL: &str = "a dry run, waiter or move differs from a new request";

/// The refusals that are allowed although a placement fits.
const FOR_CLAIM: &str = "exempt: seats are claimed by a waiter or a reservation";
const FOR_NAME: &str = "exempt: the free seats need a second name";

/// The id of the requests that are tried on a copy of the ledger.
const PROBE: u128 = u128::MAX;

/// How often each fault, exemption and kind of decision occurred, with the first example.
type Findings = BTreeMap<&'static str, (u32, String)>;

struct Check<'a> {
    history: History,
    ledger: Ledger,
    /// For each license, a ledger without the others, leases or reservations.
    alone: Vec<Ledger>,
    /// The same without any license.
    empty: Ledger,
    site: Site,
    waiting: BTreeMap<u128, Request>,
    /// The seats that the policy reserves, and for whom.
    reservation: (u32, &'static [&'static str]),
    findings: &'a mut Findings,
    context: String,
}

fn run(ledger: &mut Ledger, command: Command) -> Outcome {
    apply(ledger, &batch(ledger.clock(), vec![command])).replies.remove(0).outcome
}

impl Check<'_> {
    fn note(&mut self, finding: &'static str, detail: impl FnOnce(&Self) -> String) {
        if !self.findings.contains_key(finding) {
            let example = format!("{}: {}", self.context, detail(self));
            self.findings.insert(finding, (0, example));
        }
        self.findings.get_mut(finding).unwrap().0 += 1;
    }

    fn fault(&mut self, fault: &'static str, detail: impl std::fmt::Debug) {
        self.note(fault, |check| {
            let licenses = check.site.licenses.iter().enumerate().map(|(at, it)| {
                let (terms, model) = (&it.view.terms, &it.view.model);
                let taken = check.site.taken(at);
                format!(
                    "\n{at}: {taken} of {} taken, {terms:?} {model:?} {:?}",
                    it.limit(),
                    it.names
                )
            });
            let (licenses, held) = (String::from_iter(licenses), &check.site.held);
            format!("{detail:?}{licenses}\n{held:?}\n{:?} {:?}", check.waiting, check.reservation)
        });
    }

    /// Returns the licenses of a lease that was just granted or renewed.
    fn parts(&self, ledger: &Ledger, id: u128) -> Option<Parts> {
        let index =
            |id| self.history.licenses.iter().position(|it| it.license.terms().license == id);
        let split = ledger.evidence(LeaseId(id))?.split.into_iter();
        Some(split.map(|(terms, amount)| (index(terms.license).unwrap(), amount)).collect())
    }

    /// Returns what a new request would get from a copy of a ledger.
    fn probe(&self, mut ledger: Ledger, request: Request) -> Option<Parts> {
        let body = Request { waits: false, ..request }.body(PROBE, ledger.clock());
        run(&mut ledger, Command::AcquireWith(body));
        self.parts(&ledger, PROBE)
    }

    fn play(&mut self) {
        let ((step, entry), before) = (self.history.next(&self.ledger), self.ledger.clone());
        let outcome = apply(&mut self.ledger, &entry).replies.remove(0).outcome;
        match &step {
            Step::Acquire(id, request) => self.check_request(&before, *id, *request, &outcome),
            Step::Renew(id) => self.check_renewal(&before, *id, &outcome),
            _ => {}
        }
        self.check_waiters(&before, &step, &entry);
        self.follow(&step, &entry);
    }

    /// Brings the test's own view of the site up to date.
    fn follow(&mut self, step: &Step, entry: &Batch) {
        let mut changed = 0..self.alone.len();
        let mut apply_to_all = |entry: &Batch| {
            self.alone.iter_mut().chain([&mut self.empty]).for_each(|it| drop(apply(it, entry)));
        };
        match step {
            Step::Pass => apply_to_all(entry),
            Step::Policy { reserved, members, without_reservation } => {
                self.reservation = (*reserved, members);
                apply_to_all(&batch(entry.stamp.time, without_reservation.clone()));
            }
            Step::License(at) => {
                self.alone.resize(self.history.licenses.len(), self.empty.clone());
                apply(&mut self.alone[*at], entry);
                changed = *at..at + 1;
                if self.empty.wall().is_none() {
                    // A ledger has no date before its first license.
                    apply(&mut self.empty, entry);
                    let license = self.history.licenses[0].license.terms().license;
                    let remove = RemoveLicense { license, by: subject("ops") };
                    run(&mut self.empty, Command::RemoveLicense(remove));
                }
            }
            _ => changed = 0..0,
        }
        for (at, issued) in self.history.licenses.iter().enumerate() {
            let (id, known) = (issued.license.terms().license, self.site.licenses.get(at));
            let view = self.ledger.entitlement(id);
            let is_same =
                |it: &&License| matches!(step, Step::Pass) && Some(&it.view) == view.as_ref();
            let suits = match known.filter(|it| !changed.contains(&at) || is_same(it)) {
                Some(known) => known.suits,
                None => suited_by(&self.alone[at]),
            };
            let license = License {
                is_installed: view.is_some(),
                view: view.or_else(|| Some(known?.view.clone())).unwrap(),
                names: self.ledger.named_users(id, None).map(|it| it.0.clone()).collect(),
                suits,
            };
            self.site.licenses.splice(at..(at + 1).min(self.site.licenses.len()), [license]);
        }
        self.site.date = self.ledger.wall().unwrap().0;
        self.site.held.retain(|id, _| self.ledger.has_seat(LeaseId(*id)));
        for (id, request) in self.waiting.clone() {
            self.hold(id, request);
        }
        self.waiting.retain(|id, _| self.ledger.is_waiting(LeaseId(*id)));
    }

    fn hold(&mut self, id: u128, mut request: Request) {
        let Some(parts) = self.parts(&self.ledger, id) else { return };
        let mut text = String::new();
        if request.bits == 0 {
            let feature = self.ledger.lease_details(LeaseId(id)).unwrap().feature;
            (request.bits, text) = (feature.map, feature.text);
        }
        self.site.held.insert(id, Held { request, text, parts });
    }

    fn has_claimant(&self) -> bool {
        let has_tokens = self.site.licenses.iter().any(|it| it.price("cad") > 1);
        self.waiting.values().any(|it| it.count > 1 || has_tokens)
    }

    /// Returns the unused reserved seats that a request has to leave free.
    fn reserved_against(&self, ledger: &Ledger, request: Request) -> u32 {
        let (seats, members) = self.reservation;
        let is_member = members.contains(&request.user) && request.product == "cad";
        let used = ledger.reserved_in_use(&name("cad"), RuleId(0)) as u32;
        if is_member || seats == 0 { 0 } else { seats - used }
    }

    /// Returns whether a placement takes from the `unused` seats of the reservation, among the
    /// licenses that all its members can use, or among all.
    fn takes_reserved(
        &self,
        request: Request,
        parts: &Parts,
        unused: u32,
        among_all: bool,
    ) -> bool {
        let serves = |license: &License| {
            let mut members = self.reservation.1.iter();
            among_all
                || members.all(|it| {
                    license.suits(Request::plain("cad", it)) && !license.needs_new_name(it)
                })
        };
        let mut after = self.site.with(request, parts);
        after.licenses.clone_from(&self.site.licenses);
        after.free_seats("cad", serves) < self.site.free_seats("cad", serves).min(unused)
    }

    fn check_request(&mut self, before: &Ledger, id: u128, request: Request, outcome: &Outcome) {
        let (parts, body) = (self.parts(&self.ledger, id), request.body(id, before.clock()));
        let dry_run =
            before.would_grant(&body.acquire, &body.options).map(|it| it.unwrap().license);
        match (outcome, &dry_run) {
            (Outcome::Granted(grant, _), Ok(license)) if grant.license == *license => {}
            (Outcome::Refused(refusal), Err(expected)) if refusal == expected => {}
            (Outcome::Queued(_), Err(_)) => {}
            _ => self.fault(UNEQUAL, (request, outcome, dry_run)),
        }
        let unused = self.reserved_against(before, request);
        let all = self.site.placements(request, false);
        let is_claimed = |check: &Self, parts: &Parts| {
            check.has_claimant()
                || unused > 0 && request.product != "cad"
                || [true, false]
                    .into_iter()
                    .any(|it| check.takes_reserved(request, parts, unused, it))
        };
        let allowed = all.iter().filter(|it| !self.site.gives_second_name(request, it));
        let allowed = Vec::from_iter(allowed.cloned());
        let open = Vec::from_iter(allowed.iter().filter(|it| !is_claimed(self, it)).cloned());
        if let Some(parts) = &parts {
            self.note("grants", |_| String::new());
            if self.takes_reserved(request, parts, unused, false) && !self.site.has_excess() {
                self.fault(RESERVED, (request, parts));
            }
            self.check_placement(request, parts, (&all, &open));
        } else if let Some(parts) = open.first() {
            self.fault(REFUSED, (request, outcome, parts));
        } else if !all.is_empty() {
            self.note(if allowed.is_empty() { FOR_NAME } else { FOR_CLAIM }, |_| String::new());
        }
        self.hold(id, request);
        self.waiting.extend(matches!(outcome, Outcome::Queued(_)).then_some((id, request)));
    }

    /// Checks a chosen placement against all that fit, and those of them that it could have been.
    fn check_placement(
        &mut self,
        request: Request,
        parts: &Parts,
        (all, open): (&[Parts], &[Parts]),
    ) {
        if !all.contains(parts) {
            return self.fault(LIMIT, (request, parts));
        }
        if self.site.gives_second_name(request, parts) {
            self.fault(SECOND_NAME, (request, parts));
        }
        let after = self.site.with(request, parts);
        let is_better = |other: &&Parts| {
            let other_after = self.site.with(request, other);
            other_after.serves_all_of(&after) && !after.serves_all_of(&other_after)
        };
        let as_good =
            open.iter().filter(|it| *it != parts && self.site.is_as_good(request, it, parts));
        if let Some(better) = { as_good }.find(is_better) {
            self.fault(WORSE, (request, parts, better));
        }
    }

    fn check_renewal(&mut self, before: &Ledger, id: u128, outcome: &Outcome) {
        let Some(held) = self.site.held.get(&id).cloned() else { return };
        let (request, is_renewed) = (held.request, matches!(outcome, Outcome::Renewed { .. }));
        let parts = self.parts(&self.ledger, id).filter(|_| is_renewed);
        let feature = |at: &usize| &self.site.licenses[*at].view.terms.feature;
        let own_text = &feature(held.parts.keys().next().unwrap()).text;
        let keeps_text = |parts: &Parts| {
            held.text.is_empty()
                || parts.keys().all(|it| [&held.text, own_text].contains(&&feature(it).text))
        };
        if let Some(parts) = &parts
            && (parts.keys().any(|at| request.bits & !feature(at).map != 0) || !keeps_text(parts))
        {
            return self.fault(BITS, (id, parts));
        }
        let is_gone = matches!(outcome, Outcome::Refused(Refusal::LicenseGone { .. }));
        let has_moved = parts.as_ref().is_some_and(|it| *it != held.parts);
        if request.borrow_ms.is_some() || !(is_gone || has_moved) {
            return;
        }
        let mut site = self.site.clone();
        site.held.remove(&id);
        let mut all = site.placements(request, true);
        all.retain(keeps_text);
        self.site = site;
        let open = all.iter().filter(|it| !self.site.gives_second_name(request, it));
        let open = Vec::from_iter(open.cloned());
        match (&parts, open.first()) {
            (None, Some(parts)) => self.fault(REFUSED, (id, request, parts)),
            (None, None) => {}
            (Some(parts), _) => {
                self.note("moves", |_| String::new());
                self.check_placement(request, parts, (&all, &open));
                let mut released = before.clone();
                run(&mut released, release(id));
                // A new request yields to the queue, reservations and other leases that must move.
                let is_comparable = self.waiting.is_empty()
                    && self.reservation.0 == 0
                    && held.text.is_empty()
                    && !self.site.has_excess();
                let new = self.probe(released, request);
                if is_comparable && new.as_ref() != Some(parts) {
                    self.fault(UNEQUAL, (id, request, parts, new));
                }
            }
        }
        self.site.held.insert(id, Held { parts: parts.unwrap_or(held.parts), ..held });
    }

    /// Checks that a waiter is served exactly when, and as, a new request in its position would be.
    fn check_waiters(&mut self, before: &Ledger, step: &Step, entry: &Batch) {
        let mut ledger = self.ledger.clone();
        for (id, request) in self.waiting.clone().into_iter().rev() {
            if ledger.is_waiting(LeaseId(id)) {
                run(&mut ledger, release(id));
                if let Some(parts) = self.probe(ledger.clone(), request) {
                    self.fault(UNEQUAL, (id, request, "still waits", parts));
                }
            }
        }
        let only = self.waiting.first_key_value().filter(|_| self.waiting.len() == 1);
        if let (Some((&id, &request)), Step::Release | Step::Renew(_)) = (only, step)
            && let Some(parts) = self.parts(&self.ledger, id)
        {
            self.note("served waiters", |_| String::new());
            let mut ledger = before.clone();
            run(&mut ledger, release(id));
            apply(&mut ledger, entry);
            let new = self.probe(ledger, request);
            if new.as_ref() != Some(&parts) {
                self.fault(UNEQUAL, (id, request, parts, new));
            }
        }
    }
}

fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("TRINE_CHOICE_SEEDS") else { return default };
    let (first, end) = text.split_once("..").expect("a range such as 0..1000");
    first.parse().unwrap()..end.parse().unwrap()
}

/// Plays the seeds, and returns the faults with an example of each.
fn faults(level: Level, seeds: Range<u64>) -> BTreeMap<&'static str, String> {
    let mut findings = Findings::new();
    for seed in seeds {
        let ((history, first), mut ledger) = (History::new(seed, level, false), Ledger::new());
        apply(&mut ledger, &first);
        let (alone, site, waiting, reservation, context) = Default::default();
        let (empty, findings) = (ledger.clone(), &mut findings);
        let mut check =
            Check { history, ledger, alone, empty, site, waiting, reservation, findings, context };
        for step in 0..100 {
            check.context = format!("seed {seed}, step {step}");
            check.play();
        }
    }
    findings.iter().for_each(|(finding, (times, _))| println!("{times:>7} {finding}"));
    for decisions in ["grants", "moves", "served waiters"] {
        assert!(findings.remove(decisions).is_some(), "the seeds have no {decisions}");
    }
    findings.retain(|finding, _| ![FOR_CLAIM, FOR_NAME].contains(finding));
    findings.into_iter().map(|(fault, (_, example))| (fault, example)).collect()
}

#[test]
fn no_placement_is_better_than_the_chosen_one() {
    let faults = faults(Level::SEVEN, seeds(0..80));
    faults.iter().for_each(|(fault, example)| println!("\n{fault}: {example}"));
    assert!(faults.is_empty());
}

#[test]
fn the_check_fails_at_level_6() {
    let faults = BTreeSet::from_iter(faults(Level::SIX, 0..50).into_keys());
    assert!(faults.is_superset(&[BITS, RESERVED, SECOND_NAME, WORSE].into()), "{faults:?}");
}

/// These sites also have maximums, lingering seats, extensions, units and emergencies.
#[test]
fn wider_sites_keep_their_indexes_and_pass_the_audit() {
    for seed in seeds(0..40) {
        let from = if seed.is_multiple_of(2) { Level::SIX } else { Level::SEVEN };
        let ((mut history, mut entry), mut ledger) =
            (History::new(seed, from, true), Ledger::new());
        let mut pages = Vec::new();
        for step in 0..150 {
            pages.extend(apply(&mut ledger, &entry).pages);
            assert_eq!(ledger.check(), Ok(()), "seed {seed}, step {step}");
            entry = match step {
                40 => history.raise(&ledger, Level::SEVEN),
                _ => history.next(&ledger).1,
            };
        }
        assert!(Ledger::restore(&ledger.snapshot()).unwrap() == ledger, "seed {seed}");
        audit(&ledger, &pages).unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
    }
}
