//! Checks the ledger's invariants on random histories.
//!
//! Every reply is compared with the reference model (`paper`), which covers S1 to S14 and S16.
//! S2, S5, S14, S18 and S19 are also checked directly, and `Ledger::check` runs after every step.
//! At the end, an audit of the usage history must arrive at the same live leases as the ledger.

use crate::choices::choices;
use crate::random_history::{
    IDS, LICENSES, Op, PRODUCTS, ROOTS, Step, TERMS, model_license, op, op_of_a_restore,
    op_of_level_2, op_of_level_4, op_of_level_7, op_of_units, op_with_license_rules, root_digest,
    root_of, signed_cache, sold_terms, step, terms_of,
};
use crate::support::{ISSUED, World, audit, digest_of, subject, terms};
use ledger::command::{
    AccessChange, Acquire, AcquireOption, AcquireWith, Batch, Cancel, Command, Consume,
    ConsumePinned, ExtendBorrow, LaterCommand, LeaseId, LogId, Outcome, Refusal, Release, Renew,
    Reply, Restore, RestoreFinish, Revoke, RotateRoot, Route, Standing, Token, Unlock,
    WithdrawShare,
};
use ledger::level::Level;
use ledger::name::{HolderName, Subject};
use ledger::policy::{Effect, Policy, Rule, RuleLicenses};
use ledger::time::{ClusterTime, Stamp, Ttl};
use ledger::usage::WrittenPage;
use ledger::{Event, Ledger};
use license::product::{LicenseId, NodeId, ProductName, Version};
use paper::{Ask, Extras, Model, Options, Rank, Said, Stands};
use proptest::prelude::*;

/// A ledger and the reference model, which get the same commands.
struct Pair {
    level: Level,
    /// The restore epoch: 0 at first, and 1 after a restore.
    epoch: u64,
    policy_revision: u64,
    ledger: Ledger,
    /// From level 7, a copy that applies each command before the model, to show it the choices.
    ahead: Option<Ledger>,
    model: Model,
    log: Vec<(u64, u64, Vec<u8>)>,
    now: i64,
    term: u64,
    last_log_id: Option<LogId>,
    last_token: u64,
    /// Every heartbeat so far, with its node's index and its counter.
    beats: Vec<(usize, u64, Command)>,
    pages: Vec<WrittenPage>,
}

impl Pair {
    fn new(level: Level) -> Self {
        let mut pair = Self {
            level,
            epoch: 0,
            policy_revision: 0,
            ledger: Ledger::new(),
            ahead: None,
            model: Model::new([1, 2, 3]),
            log: Vec::new(),
            now: 0,
            term: 1,
            last_log_id: None,
            last_token: 0,
            beats: Vec::new(),
            pages: Vec::new(),
        };
        pair.model.raise_level(level.number());
        for edition in 0..LICENSES.len() {
            pair.model.sell(&model_license(edition), sold_terms(edition, level));
            pair.model.set_root(&model_license(edition), root_digest(root_of(edition, level)));
            pair.model.set_terms(&model_license(edition), terms_of(edition, level));
        }
        pair.apply_and_compare(vec![(signed_cache(level, 0).genesis.clone(), Said::Done)]);
        pair
    }

    fn apply(&mut self, entry_term: u64, commands: Vec<Command>) -> ledger::Applied {
        let time = ClusterTime(u64::try_from(self.now).unwrap_or(0));
        let batch = Batch { stamp: Stamp { time, term: self.term, withheld: false }, commands };
        let bytes = batch.encode().expect("within the limits");
        let index = self.log.len() as u64 * 100 + 1;
        assert_eq!(Batch::decode(&bytes).as_ref(), Ok(&batch));
        self.log.push((index, entry_term, bytes));
        let applied = self.ledger.apply(index, entry_term, &batch);
        self.pages.extend(applied.pages.iter().cloned());
        applied
    }

    /// Tells the model what the ledger is going to choose for these commands.
    fn show_choices(&mut self, commands: &[Command]) {
        let Some(ahead) = &mut self.ahead else { return };
        let time = ClusterTime(u64::try_from(self.now).unwrap_or(0));
        let stamp = Stamp { time, term: self.term, withheld: false };
        let batch = Batch { stamp, commands: commands.to_vec() };
        let mut steps = choices(&ahead.apply(ahead.applied() + 1, self.term, &batch), model_number);
        let units = std::mem::take(&mut steps[0].units);
        self.model.observe(paper::Choices { units, ..steps.pop().unwrap() });
    }

    /// Applies the commands as one entry. Each comes with the reply that the model expects.
    fn apply_and_compare(&mut self, commands: Vec<(Command, Said)>) {
        let (commands, expected): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        let applied = self.apply(self.term, commands);
        let answers: Vec<Said> = applied.replies.iter().map(to_model_reply).collect();
        assert_eq!(answers, expected, "replies");
        let mut settled = Vec::new();
        let mut replies: Vec<&Reply> = applied.replies.iter().collect();
        for event in &applied.events {
            if let Event::Settled { lease, reply } = event {
                settled.push((lease.0, to_model_reply(reply)));
                replies.push(reply);
            }
        }
        assert_eq!(settled, self.model.settled, "the waits that the entry ended");
        self.check_order(replies);
    }

    /// Checks that log ids are unique and increasing, that fencing tokens increase (S5), and that
    /// each reply has the ledger's current time (S14).
    fn check_order(&mut self, mut replies: Vec<&Reply>) {
        replies.sort_by_key(|reply| reply.log_id);
        for reply in replies {
            assert!(self.last_log_id < Some(reply.log_id), "S5: log ids are unique");
            self.last_log_id = Some(reply.log_id);
            assert_eq!(reply.stamp, self.ledger.clock(), "S14: a reply has the ledger's time");
            if let Outcome::Granted(grant, _) = &reply.outcome
                && grant.log_id == reply.log_id
            {
                assert!(grant.token.0 > self.last_token, "S5: tokens rise");
                self.last_token = grant.token.0;
            }
        }
    }

    fn play(&mut self, step: &Step) {
        if step.restart {
            let bytes = self.ledger.snapshot();
            assert_eq!(bytes, self.ledger.clone().snapshot(), "S19: deterministic bytes");
            let restored = Ledger::restore(&bytes).expect("the ledger's own snapshot decodes");
            assert_eq!(restored, self.ledger, "S19: a snapshot restores the same state");
            self.ledger = restored;
        }
        if step.stale {
            let before = self.ledger.clone();
            let commands = vec![self.any_acquire()];
            self.now += 1_000_000;
            let applied = self.apply(self.term + 1, commands);
            self.now -= 1_000_000;
            assert_eq!(
                applied.replies[0].outcome,
                Outcome::Refused(Refusal::StaleStamp),
                "S16: a stale stamp is refused"
            );
            self.last_log_id = Some(applied.replies[0].log_id);
            assert_eq!(before, self.ledger, "S16: a stale stamp has no effect");
        }
        self.now += step.elapsed;
        self.term = if step.new_term { (self.term + 1).min(TERMS) } else { self.term };
        self.ahead = (self.level >= Level::SEVEN).then(|| self.ledger.clone());
        self.show_choices(&[]);
        self.model.begin(u64::try_from(self.now).unwrap_or(0), self.term, false);
        let mut commands = Vec::new();
        for node in (0..3usize).filter(|node| step.heartbeat_mask & (1 << node) != 0) {
            let wall = ISSUED.plus_millis(self.model.clock as i64);
            let count = self.beats.len() as u64 + 1;
            let world = signed_cache(self.level, self.epoch).world.lock().unwrap();
            let beat = world.beat_as(node as u64 + 1, count, wall, (0, [0; 32]));
            drop(world);
            self.beats.push((node, count, beat.clone()));
            self.show_choices(std::slice::from_ref(&beat));
            commands.push((beat, self.model.beat(node as u64 + 1, count, wall.0)));
            self.model.hand_on();
        }
        for op in &step.asked {
            self.push_commands(op, &mut commands);
        }
        self.apply_and_compare(commands);
        assert_eq!(self.ledger.clock().0, self.model.clock, "S14: the ledger has the model's time");
        assert_eq!(self.ledger.check(), Ok(()));
        assert_eq!(self.ledger.live(), self.model.live());
        assert_eq!(self.model.load().0, self.ledger.pools().iter().map(|pool| pool.seats).sum());
        assert_eq!(
            self.model.units_used(),
            self.ledger.entitlements().iter().map(|it| it.units_used).sum()
        );
        assert_eq!(
            self.model.granted,
            self.model.ended + self.model.live(),
            "S2: granted = ended + live, in the model"
        );
    }

    /// Restores a backup of the current state into a new log, and attests all shares again.
    fn restore(&mut self, freeze_ms: Option<u64>) {
        assert_eq!(self.ledger.default_freeze_ms(), self.model.default_freeze());
        let freeze_ms = freeze_ms.unwrap_or(self.model.default_freeze());
        let snapshot = std::mem::take(&mut self.ledger).snapshot();
        (self.epoch, self.log, self.pages) = (1, Vec::new(), Vec::new());
        let world = signed_cache(self.level, self.epoch).world.lock().unwrap();
        let steps = [
            Restore::Begin(world.plan(&snapshot, self.epoch, freeze_ms)),
            Restore::Part(world.part(&snapshot, 0)),
            Restore::Finish(RestoreFinish { backup: digest_of(&snapshot) }),
        ];
        drop(world);
        let applied = self.apply(self.term, steps.map(Command::Restore).into());
        assert!(applied.replies.iter().all(|reply| reply.outcome == Outcome::Done));
        self.model.restore(self.epoch, freeze_ms);
        let attests = (0..LICENSES.len())
            .flat_map(|edition| (0..3).map(move |node| Op::Attest { edition, node }));
        self.play(&entry(0, 0b111, attests.chain([Op::SignAll]).collect()));
    }

    /// Applies `op` to the model, and appends its commands with the model's replies.
    fn push_commands(&mut self, op: &Op, commands: &mut Vec<(Command, Said)>) {
        if let Op::Reserve(seats) | Op::NameLicenses(seats, _) = op {
            let named = if let Op::NameLicenses(_, named) = op { &named[..] } else { &[] };
            let policy = self.apply_policy(*seats, named);
            return commands.extend(policy.into_iter().map(|command| (command, Said::Done)));
        }
        if let Op::MinimumTtl { millis, is_for_cad } = *op {
            let policy =
                self.apply_minimum_ttl(millis, Vec::from_iter(is_for_cad.then_some("cad")));
            return commands.extend(policy.into_iter().map(|command| (command, Said::Done)));
        }
        if let Op::SignAll = op {
            for edition in 0..LICENSES.len() {
                self.push_commands(&Op::Sign { edition, term: self.term }, commands);
            }
            return;
        }
        if let Op::Update { edition } = *op {
            self.push_commands(&Op::Install { edition }, commands);
            for node in 0..3 {
                self.push_commands(&Op::Attest { edition, node }, commands);
            }
            return self.push_commands(&Op::Sign { edition, term: self.term }, commands);
        }
        if let Op::Replay { node, back } = *op {
            let mut kept = self.beats.iter().rev().filter(|(of, ..)| *of == node);
            let Some((_, count, beat)) = kept.nth(back) else { return };
            let Command::Heartbeat(signed) = beat else {
                unreachable!("only heartbeats are stored")
            };
            let expected_reply = self.model.beat(node as u64 + 1, *count, signed.heartbeat.wall.0);
            return commands.push((beat.clone(), expected_reply));
        }
        let op = &self.redirect_to_active_id(op);
        let command = self.with_key(self.extending(self.command(op)));
        self.show_choices(std::slice::from_ref(&command));
        let expected_reply = self.ask_model(op, &command);
        self.model.hand_on();
        commands.push((command, expected_reply));
    }

    fn apply_policy(&mut self, seats: [u32; 2], named: &[(bool, Vec<u32>, u32)]) -> Vec<Command> {
        let reserved = (0..).zip(seats).filter(|(_, seats)| *seats > 0).map(|(who, seats)| {
            (Effect::Reserve(seats), paper::Effect::Reserve(seats.into()), Vec::new(), who)
        });
        let named = named.iter().cloned().map(|(allows, ids, who)| match allows {
            true => (Effect::Allow, paper::Effect::Allow, ids, who),
            false => (Effect::Deny, paper::Effect::Deny, ids, who),
        });
        let (mut rules, mut licenses, mut modeled) = (Vec::new(), RuleLicenses::new(), Vec::new());
        for (position, (effect, model_effect, ids, who)) in (0..).zip(reserved.chain(named)) {
            let mut rule = Rule::new(who + 1, effect);
            rule.members.subjects.push(NAMES[who as usize].to_owned());
            if ids.is_empty() {
                rule.products.push(ProductName::parse("cad").unwrap());
            } else {
                licenses.insert(position, ids.iter().copied().map(license_id).collect());
            }
            rules.push(rule);
            modeled.push(paper::Rule {
                products: Vec::from_iter(ids.is_empty().then_some("cad")),
                licenses: ids,
                versions: Vec::new(),
                members: Some(vec![who]),
                except: Vec::new(),
                effect: model_effect,
            });
        }
        self.install_policy(rules, &licenses, modeled)
    }

    fn apply_minimum_ttl(&mut self, millis: u64, products: Vec<&'static str>) -> Vec<Command> {
        let mut rule = Rule { everyone: true, ..Rule::new(1, Effect::MinimumTtl(millis)) };
        rule.products.extend(products.iter().map(|it| ProductName::parse(it).unwrap()));
        let (licenses, versions, except) = Default::default();
        let effect = paper::Effect::MinimumTtl(millis);
        let modeled = paper::Rule { products, licenses, versions, members: None, except, effect };
        self.install_policy(vec![rule], &RuleLicenses::new(), vec![modeled])
    }

    fn install_policy(
        &mut self,
        rules: Vec<Rule>,
        licenses: &RuleLicenses,
        modeled: Vec<paper::Rule>,
    ) -> Vec<Command> {
        self.policy_revision += 1;
        let source = format!("# {}", self.policy_revision);
        let policy = Policy { source, rules, ..Policy::default() };
        let commands = policy.commands(licenses, self.policy_revision - 1, &subject("ops"));
        self.show_choices(&commands);
        self.model.apply_policy(modeled);
        self.model.hand_on();
        commands
    }

    /// From level 3, turns the renewals in two of every three entries into borrow extensions.
    fn extending(&self, command: Command) -> Command {
        match (command, self.log.len() as u64 % 3) {
            (Command::Renew(renew), step @ 1..) if self.level >= Level::THREE => {
                Command::ExtendBorrow(ExtendBorrow { renew, period_ms: step * step * 9_000 })
            }
            (command, _) => command,
        }
    }

    /// Adds the release key to the release or cancellation of a borrowed lease.
    fn with_key(&self, command: Command) -> Command {
        let (lease, subject, token) = match command.clone() {
            Command::Release(it) => (it.lease, it.subject, Some(it.token)),
            Command::Cancel(it) => (it.lease, it.subject, None),
            _ => return command,
        };
        self.model
            .extras(lease.0)
            .borrow
            .map_or(command, |_| Command::Unlock(Unlock { lease, subject, token, key: KEY }))
    }

    fn extras(&self, op: &Op) -> Extras {
        if let Op::Acquire { extras, .. } = op {
            *extras
        } else {
            self.model.extras(self.ask(op).id)
        }
    }

    /// Returns the rank that a request states. A retry states none, and `Paused` needs level 6.
    fn rank(&self, op: &Op) -> Rank {
        match op {
            Op::Acquire { rank, .. } if *rank == Rank::Running || self.level >= Level::SIX => *rank,
            _ => Rank::Newcomer,
        }
    }

    /// Returns the options of a request. From level 7, its id decides whether it is a start, and
    /// whether it names a lease from before the restore, one from after it, or none.
    fn options(&self, op: &Op) -> Options {
        let (id, is_level_7) = (self.ask(op).id as usize, self.level >= Level::SEVEN);
        let highest_earlier = ledger::limits::TOKENS_PER_EPOCH;
        let tokens = [Some(1), Some(highest_earlier), Some(highest_earlier + 1), None, None];
        Options {
            features: features(op),
            lock: self.extras(op).borrow.map(|_| digest_of(&KEY)),
            rank: self.rank(op),
            former_token: tokens[id % 5].filter(|_| is_level_7),
            is_start: is_level_7 && id % 3 != 0,
            ..Options::default()
        }
    }

    /// Redirects three of four renewals, releases and similar operations to an id that holds a
    /// seat or waits.
    fn redirect_to_active_id(&self, op: &Op) -> Op {
        let mut op = op.clone();
        if let Op::Again { id, .. }
        | Op::Renew { id, .. }
        | Op::Release { id, .. }
        | Op::Cancel { id, .. }
        | Op::Revoke { id } = &mut op
        {
            let busy = self.model.busy();
            if *id % 4 != 0 && !busy.is_empty() {
                *id = busy[*id as usize % busy.len()] as u8;
            }
        }
        op
    }

    fn any_acquire(&self) -> Command {
        self.command(&Op::Acquire {
            id: IDS,
            subject: 0,
            product: 0,
            version: None,
            ttl: 5_000,
            wait: None,
            ahead: 0,
            extras: Extras::default(),
            features: 0,
            rank: Rank::Newcomer,
        })
    }

    fn owner(&self, id: u8, other: Option<u8>) -> Subject {
        let owner = self.model.asked(u128::from(id)).map_or(0, |ask| ask.subject);
        subject(NAMES[other.map_or(owner, u32::from) as usize])
    }

    /// Returns the pinned vendor roots for a request for units. There are none below level 6.
    fn pinned(&self, roots: &[&str]) -> Option<Vec<[u8; 32]>> {
        let is_pinned = self.level >= Level::SIX && !roots.is_empty();
        is_pinned.then(|| roots.iter().copied().map(root_digest).collect())
    }

    fn command(&self, op: &Op) -> Command {
        let lease = |id: &u8| LeaseId(u128::from(*id));
        let token =
            |id: &u8, wrong: &bool| Token(self.model.token(u128::from(*id)) + u64::from(*wrong));
        match op {
            Op::Acquire { .. } | Op::Again { .. } => {
                acquire(&self.ask(op), self.extras(op), &self.options(op))
            }
            Op::Consume { id, product, units, ahead, roots } => {
                let consume = Consume {
                    id: lease(id),
                    subject: subject(NAMES[0]),
                    requester: Default::default(),
                    product: ProductName::parse(PRODUCTS[*product]).unwrap(),
                    units: *units,
                    not_after: ClusterTime(self.model.clock + ahead),
                };
                let Some(roots) = self.pinned(roots) else { return Command::Consume(consume) };
                let pinned = ConsumePinned {
                    consume,
                    project: None,
                    claim: None,
                    roots,
                    request: [*id; 16],
                };
                Command::later(LaterCommand::ConsumePinned(pinned.into()))
            }
            Op::Rotate => {
                let [old, new] = ROOTS.map(root_digest);
                Command::RotateRoot(RotateRoot { old, new, by: subject("ops") })
            }
            Op::Renew { id, wrong, subject } => Command::Renew(Renew {
                lease: lease(id),
                subject: self.owner(*id, *subject),
                token: token(id, wrong),
                hold_ended: *wrong || self.log.len().is_multiple_of(2),
            }),
            Op::Release { id, wrong, subject } => Command::Release(Release {
                lease: lease(id),
                subject: self.owner(*id, *subject),
                token: token(id, wrong),
            }),
            Op::Cancel { id, subject } => {
                Command::Cancel(Cancel { lease: lease(id), subject: self.owner(*id, *subject) })
            }
            Op::Revoke { id } => {
                Command::Revoke(Revoke { seat: token(id, &false), by: subject("ops") })
            }
            Op::Install { edition } => {
                World::install(&signed_cache(self.level, self.epoch).issued[*edition])
            }
            Op::Attest { edition, node } => {
                signed_cache(self.level, self.epoch).attests[*edition][*node].clone()
            }
            Op::Sign { edition, term } => {
                signed_cache(self.level, self.epoch).signs[&(*edition, *term)].clone()
            }
            Op::Withdraw { edition, node } => Command::WithdrawShare(WithdrawShare {
                license: license_id(LICENSES[*edition].0),
                node: NodeId(*node as u64 + 1),
                by: subject("ops"),
            }),
            Op::NarrowFreeze => Command::later(LaterCommand::NarrowFreeze),
            Op::EndFreeze => Command::Access(AccessChange::EndFreeze.into()),
            Op::NoteRequest(route) => Command::NoteRequest(*route),
            Op::SignAll
            | Op::MinimumTtl { .. }
            | Op::Reserve(_)
            | Op::NameLicenses(..)
            | Op::Update { .. }
            | Op::Replay { .. } => {
                unreachable!("push_commands handles these operations")
            }
        }
    }

    fn ask(&self, op: &Op) -> Ask {
        match op {
            Op::Acquire { id, subject, product, version, ttl, wait, ahead, .. } => Ask {
                id: u128::from(*id),
                subject: u32::from(*subject),
                product: PRODUCTS[*product],
                version: *version,
                ttl: *ttl,
                not_after: self.model.clock + ahead,
                wait_until: wait.map(|wait| self.model.clock + wait),
            },
            Op::Again { id, subject } => {
                let id = u128::from(*id);
                let asked = self.model.asked(id).cloned();
                let mut ask = asked.unwrap_or(Ask {
                    id,
                    subject: 0,
                    product: "cad",
                    version: None,
                    ttl: 5_000,
                    not_after: self.model.clock,
                    wait_until: None,
                });
                ask.subject = subject.map_or(ask.subject, u32::from);
                ask
            }
            other => unreachable!("{other:?} is not an acquire"),
        }
    }

    fn ask_model(&mut self, op: &Op, command: &Command) -> Said {
        let who = |subject: &Subject| {
            NAMES.iter().position(|name| *name == subject.as_str()).unwrap() as u32
        };
        match (op, command) {
            (Op::Consume { product, roots, .. }, _) => {
                let (c, pinned) = (command.consumption().unwrap(), self.pinned(roots));
                self.model.consume(
                    c.id.0,
                    (0, PRODUCTS[*product], c.units),
                    c.not_after.0,
                    pinned.as_deref(),
                )
            }
            (Op::Rotate, _) => Said::Done,
            (_, Command::Acquire(_) | Command::AcquireWith(_)) => {
                self.model.acquire(&self.ask(op), self.extras(op), self.options(op))
            }
            (_, Command::Renew(r) | Command::ExtendBorrow(ExtendBorrow { renew: r, .. }))
                if r.hold_ended
                    && self.model.refuses_lapsed(r.lease.0, who(&r.subject), r.token.0) =>
            {
                Said::Refused("restored")
            }
            (Op::NarrowFreeze, _) => {
                self.model.narrow_freeze();
                Said::Done
            }
            (Op::NoteRequest(route), _) => {
                self.model.note_request(*route == Route::PastBalancers);
                Said::Done
            }
            (Op::EndFreeze, _) => {
                self.model.end_freeze();
                Said::Done
            }
            (_, Command::Renew(r)) => self.model.renew(r.lease.0, who(&r.subject), r.token.0, 0),
            (_, Command::ExtendBorrow(ExtendBorrow { renew: r, period_ms })) => {
                self.model.extend_borrow(r.lease.0, who(&r.subject), r.token.0, *period_ms)
            }
            (_, Command::Release(r)) => self.model.release(r.lease.0, who(&r.subject), r.token.0),
            (_, Command::Cancel(c)) => self.model.cancel(c.lease.0, who(&c.subject)),
            (_, Command::Unlock(it)) => {
                let token = it.token.map(|token| token.0);
                self.model.unlock(it.lease.0, who(&it.subject), token, Some(digest_of(&it.key)))
            }
            (_, Command::Revoke(r)) => self.model.revoke(r.seat.0),
            (Op::Install { edition }, _) => self.model.install(&model_license(*edition)),
            (Op::Attest { edition, node }, _) => {
                let (id, serial, ..) = LICENSES[*edition];
                self.model.attest(id, serial, *node as u64 + 1)
            }
            (Op::Sign { edition, term }, _) => {
                let (id, serial, ..) = LICENSES[*edition];
                self.model.sign(id, serial, *term, [1, 2])
            }
            (Op::Withdraw { edition, node }, _) => {
                self.model.withdraw(LICENSES[*edition].0, *node as u64 + 1)
            }
            (op, _) => unreachable!("{op:?} has no counterpart in the model"),
        }
    }

    /// Checks that a replay of the whole log gives the same ledger (S19).
    fn replay(&self) {
        let mut replayed = Ledger::new();
        let mut pages = Vec::new();
        for (index, term, bytes) in &self.log {
            pages.extend(replayed.apply(*index, *term, &Batch::decode(bytes).unwrap()).pages);
        }
        assert_eq!(pages, self.pages, "a replay writes the same history");
        assert_eq!(replayed.hash(), self.ledger.hash(), "S18: a replay gives the same hash");
        assert_eq!(
            replayed.snapshot(),
            self.ledger.snapshot(),
            "S19: a replay gives the same snapshot"
        );
        assert_eq!(replayed, self.ledger, "S19: a replay gives the same state");
    }
}

impl Pair {
    /// Checks that the usage history alone gives the ledger's live leases and counters.
    fn audit(&self) {
        let report = audit(&self.ledger, &self.pages).expect("the history passes the audit");
        let counters = self.ledger.counters();
        let audited = (report.granted, report.released, report.expired, report.revoked);
        let kept = (counters.granted, counters.released, counters.expired, counters.revoked);
        assert_eq!(audited, kept, "granted, released, expired, revoked");
    }
}

const KEY: [u8; 32] = [9; 32];
const NAMES: [&str; 4] = ["alice", "bob", "carol", "dave"];

pub(crate) fn model_number(id: LicenseId) -> u32 {
    id.product.0 * 10 + id.tmr.0
}

fn license_id(id: u32) -> LicenseId {
    terms("cad", id / 10, id % 10, 1, 1).license
}

/// Returns the feature bits that a request needs. A retry states none, and must still match.
fn features(op: &Op) -> u32 {
    if let Op::Acquire { features, .. } = op { *features } else { 0 }
}

fn acquire(ask: &Ask, extras: Extras, options: &Options) -> Command {
    let Options { features, rank, former_token, is_start, .. } = *options;
    let acquire = Acquire {
        lease: LeaseId(ask.id),
        subject: subject(NAMES[ask.subject as usize]),
        product: ProductName::parse(ask.product).unwrap(),
        holder: HolderName::parse("test").unwrap(),
        version: ask.version.map(|major| Version { major, minor: 0 }),
        ttl: Ttl::from_millis(ask.ttl).unwrap(),
        not_after: ClusterTime(ask.not_after),
        wait_until: ask.wait_until.map(ClusterTime),
    };
    if extras == Extras::default() && *options == Options::default() {
        return Command::Acquire(acquire);
    }
    let lock = extras.borrow.map(|_| AcquireOption::ReleaseLock(digest_of(&KEY)));
    let options = [
        lock,
        Some(AcquireOption::Count(extras.count as u32)),
        extras.borrow.map(AcquireOption::Borrow),
        (features != 0).then(|| AcquireOption::Features(vec![features])),
        (rank == Rank::Running).then_some(AcquireOption::Reclaim),
        (rank == Rank::Paused).then_some(AcquireOption::Paused),
        former_token.map(Token).map(AcquireOption::FormerToken),
        is_start.then_some(AcquireOption::Start),
    ];
    Command::AcquireWith(AcquireWith { acquire, options: options.into_iter().flatten().collect() })
}

pub(crate) fn to_model_reply(reply: &Reply) -> Said {
    match &reply.outcome {
        Outcome::Granted(grant, standing) => {
            let stands = match standing {
                Standing::Live { deadline } => Stands::Live(deadline.0),
                Standing::Ended(ending) => Stands::Ended(match format!("{ending:?}").as_str() {
                    "Released" => "released",
                    "Expired" => "expired",
                    _ => "revoked",
                }),
            };
            let license = model_number(grant.license);
            let (at, deadline) = (grant.granted.0, grant.deadline.0);
            Said::Granted { token: grant.token.0, license, at, deadline, stands }
        }
        Outcome::Queued(place) => Said::Queued {
            position: place.position,
            length: place.length,
            ask_before: place.ask_before.0,
        },
        Outcome::Renewed { deadline } => Said::Renewed(deadline.0),
        Outcome::Released => Said::Released,
        Outcome::Cancelled => Said::Cancelled,
        Outcome::Done => Said::Done,
        Outcome::Refused(Refusal::Rule(rule)) => Said::Refused(rule.code().to_lowercase().leak()),
        Outcome::Refused(Refusal::Policy(rule)) => Said::Refused(rule.label()),
        Outcome::Refused(refusal) => Said::Refused(refusal.reason().label()),
    }
}

/// Installs the first six licenses, runs the steps, and checks the replay and the audit.
fn compare(level: Level, steps: &[Step]) -> Pair {
    let mut pair = Pair::new(level);
    let opening = (0..6).flat_map(|edition| {
        let attest = move |node| Op::Attest { edition, node };
        let rotate = (edition == 0 && level >= Level::SIX).then_some(Op::Rotate);
        [Op::Install { edition }].into_iter().chain((0..3).map(attest)).chain(rotate)
    });
    let asked = opening.chain([Op::SignAll]).collect();
    pair.play(&entry(0, 0b111, asked));
    for step in steps {
        pair.play(step);
    }
    pair.replay();
    pair.audit();
    pair
}

/// Runs the first phase before a restore, and the other three after it. The third begins shortly
/// before the shortest freeze ends, and the fourth shortly before the longest ends. With
/// `is_ended`, no time is skipped, and an operator ends the freeze before the fourth. Level 7
/// repeats two phases: shortly before the opening, and before survivors lose their precedence.
fn compare_restore(level: Level, freeze_ms: Option<u64>, is_ended: bool, phases: &[Vec<Step>; 4]) {
    let mut pair = compare(level, &phases[0]);
    // A restored ledger treats a heartbeat at time 0 as missing. No real backup is that early.
    pair.play(&entry(1 - pair.now.min(0), 0b111, vec![]));
    let from = pair.model.clock as i64;
    let length = freeze_ms.unwrap_or(pair.model.default_freeze()) as i64;
    pair.restore(freeze_ms);
    pair.play(&entry(0, 0b111, Vec::from_iter((level >= Level::SIX).then_some(Op::NarrowFreeze))));
    for (steps, begins) in phases[1..].iter().zip([0, 52_000, length - 8_000]) {
        let elapsed = if is_ended { 0 } else { (from + begins - pair.now).max(0) };
        let end = (is_ended && begins == length - 8_000).then_some(Op::EndFreeze);
        pair.play(&entry(elapsed, 0b111, Vec::from_iter(end)));
        steps.iter().for_each(|step| pair.play(step));
    }
    if level >= Level::SEVEN {
        pair.play(&entry(0, 0b111, vec![Op::NoteRequest(Route::Usual)]));
        let opening = pair.model.opening().expect("a request has come") as i64;
        for (steps, ends) in phases[1..].iter().zip([opening, from + 86_400_000]) {
            pair.play(&entry((ends - 8_000 - pair.now).max(0), 0b111, vec![]));
            steps.iter().for_each(|step| pair.play(step));
        }
    }
    pair.replay();
    // The pages begin at the restore but the counters do not, so the counters are not compared.
    audit(&pair.ledger, &pair.pages).expect("the history passes the audit");
}

fn entry(elapsed: i64, heartbeat_mask: u8, asked: Vec<Op>) -> Step {
    Step { elapsed, heartbeat_mask, asked, new_term: false, stale: false, restart: false }
}

fn wait_for(id: u8, count: u64) -> Op {
    Op::Acquire {
        id,
        subject: 0,
        product: 0,
        version: None,
        ttl: 10_000,
        wait: Some(15_000),
        ahead: 0,
        extras: Extras { count, borrow: None },
        features: 0,
        rank: Rank::Newcomer,
    }
}

/// A regression test from a failed random history. Lease 0 expires in the last entry.
#[test]
fn an_expiry_ends_no_wait_while_a_license_is_unsigned() {
    let steps = [
        Step { new_term: true, ..entry(0, 0b111, vec![Op::Update { edition: 7 }]) },
        entry(0, 0b111, vec![Op::Again { id: 0, subject: None }]),
        entry(3_000, 0b111, vec![wait_for(1, 4)]),
        entry(1_000, 0b111, vec![Op::Reserve([0, 2])]),
        entry(1_000, 0b111, vec![]),
    ];
    for level in [Level::TWO, Level::THREE, Level::FOUR] {
        assert_eq!(compare(level, &steps).model.load(), (0, 1));
    }
}

/// The third attempt comes over a day after the first, and within a day of the second.
#[test]
fn a_retry_of_a_consumption_keeps_its_id_for_another_day() {
    let consume =
        || vec![Op::Consume { id: 5, product: 0, units: 4, ahead: 0, roots: Default::default() }];
    let wait = || entry(0, 0b111, vec![]);
    let first = vec![entry(0, 0b111, consume()), entry(2_999, 0b111, vec![])];
    let retry = vec![entry(2_500, 0b111, vec![]), entry(2_501, 0b111, consume())];
    compare_restore(Level::SEVEN, None, false, &[first, vec![wait()], retry, vec![wait()]]);
}

#[test]
fn a_policy_change_during_the_freeze_reaches_a_waiting_survivor() {
    let mut survivor = wait_for(2, 4);
    if let Op::Acquire { rank, .. } = &mut survivor {
        *rank = Rank::Running;
    }
    let step = |asked| entry(0, 0b111, asked);
    let before =
        vec![step(vec![Op::Update { edition: 15 }]), step(vec![wait_for(0, 1), wait_for(1, 1)])];
    let frozen = vec![
        step(vec![Op::Update { edition: 7 }]),
        step(vec![survivor]),
        step(vec![Op::SignAll, Op::Reserve([2, 2])]),
    ];
    compare_restore(Level::SEVEN, None, false, &[before, frozen, Vec::new(), Vec::new()]);
}

/// Of five seats, two are reserved and one is on an unsigned license. A request for four waits.
#[test]
fn a_policy_or_status_change_but_no_release_ends_a_wait_while_a_license_is_unsigned() {
    let asked = vec![
        Op::Update { edition: 7 },
        Op::Reserve([0, 2]),
        wait_for(0, 1),
        wait_for(4, 4),
        Op::Release { id: 0, wrong: false, subject: None },
    ];
    let release = Step { new_term: true, ..entry(0, 0b111, asked) };
    let then = |op| vec![entry(0, 0b111, vec![op])];
    // Each case has the steps after the release, and the level from which they end the wait.
    let continuations = [
        (vec![entry(1_000, 0b111, vec![])], None),
        (then(Op::Sign { edition: 2, term: 2 }), None),
        (then(Op::Sign { edition: 1, term: 2 }), Some(Level::TWO)),
        (then(Op::Reserve([0, 2])), Some(Level::TWO)),
        (then(Op::Sign { edition: 7, term: 2 }), Some(Level::THREE)),
        (then(Op::Withdraw { edition: 7, node: 2 }), Some(Level::THREE)),
        (vec![entry(2_000, 0b011, vec![]); 2], Some(Level::THREE)),
    ];
    for level in [Level::TWO, Level::THREE, Level::FOUR] {
        for (continuation, from) in &continuations {
            let pair = compare(level, &[std::slice::from_ref(&release), continuation].concat());
            let is_refused = from.is_some_and(|from| level >= from);
            let expected = is_refused.then_some((4, Said::Refused("seats_reserved")));
            assert_eq!(pair.model.settled, Vec::from_iter(expected), "{level:?}: {continuation:?}");
            assert_eq!(pair.model.load(), (0, u64::from(!is_refused)));
        }
    }
}

#[test]
fn from_level_5_the_key_returns_a_borrow_under_another_credential() {
    let mut borrow = wait_for(0, 1);
    if let Op::Acquire { wait, extras, .. } = &mut borrow {
        (*wait, extras.borrow) = (None, Some(2_000));
    }
    let subject = Some(1);
    for end in [Op::Release { id: 0, wrong: false, subject }, Op::Cancel { id: 0, subject }] {
        let steps = [entry(0, 0b111, vec![borrow.clone(), end])];
        assert_eq!(compare(Level::FOUR, &steps).ledger.live(), 1);
        assert_eq!(compare(Level::FIVE, &steps).ledger.live(), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn level_1_matches_the_model(steps in prop::collection::vec(step(op()), 1..40)) {
        compare(Level::LOWEST, &steps);
    }

    #[test]
    fn level_2_matches_the_model(steps in prop::collection::vec(step(op_of_level_2()), 1..40)) {
        compare(Level::TWO, &steps);
    }

    #[test]
    fn level_3_matches_the_model(steps in prop::collection::vec(step(op_of_level_2()), 1..40)) {
        compare(Level::THREE, &steps);
    }

    #[test]
    fn level_4_matches_the_model(steps in prop::collection::vec(step(op_of_level_4()), 1..40)) {
        compare(Level::FOUR, &steps);
    }

    #[test]
    fn level_5_matches_the_model(steps in prop::collection::vec(step(op_of_level_4()), 1..40)) {
        compare(Level::FIVE, &steps);
    }

    #[test]
    fn license_rules_match_the_model(
        steps in prop::collection::vec(step(op_with_license_rules()), 1..40),
    ) {
        compare(Level::SIX, &steps);
    }

    #[test]
    fn level_7_matches_the_model(
        steps in prop::collection::vec(
            step(prop_oneof![4 => op_with_license_rules(), 1 => op_of_units()]),
            1..40,
        ),
    ) {
        compare(Level::SEVEN, &steps);
    }

    #[test]
    fn pinned_units_match_the_model(steps in prop::collection::vec(step(op_of_units()), 1..20)) {
        compare(Level::SIX, &steps);
    }

    #[test]
    fn a_restore_matches_the_model(
        level in prop::sample::select(vec![Level::FIVE, Level::SIX, Level::SIX, Level::SIX]),
        freeze_ms in prop::option::weighted(0.2, Just(90_000)),
        is_ended in prop::bool::weighted(0.2),
        phases in prop::array::uniform4(prop::collection::vec(step(op_of_a_restore()), 1..14)),
    ) {
        compare_restore(level, freeze_ms, is_ended, &phases);
    }

    #[test]
    fn a_restore_at_level_7_matches_the_model(
        freeze_ms in prop::option::weighted(0.2, prop::sample::select(vec![59_000, 90_000])),
        is_ended in prop::bool::weighted(0.1),
        phases in prop::array::uniform4(prop::collection::vec(step(op_of_level_7()), 1..14)),
    ) {
        compare_restore(Level::SEVEN, freeze_ms, is_ended, &phases);
    }
}
