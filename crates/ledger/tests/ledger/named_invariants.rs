//! Random histories of named users and their borrows. Every reply is compared with the model's.

use ledger::command::{AcquireOption, Command, LeaseId, NamedUser, Outcome, Refusal, Unlock};
use ledger::level::Level;
use ledger::name::Name;
use license::model::NamedUsers;
use paper::{Ask, Edition, Extras, Mode, Model, Options, Said, Sold, Terms};
use proptest::prelude::*;

use crate::level3::cluster::{Cluster, KEY};
use crate::level3::requests::{DAY, HOUR, ask, cad, first, short};
use crate::support::{ISSUED, digest_of, subject};

const SEATS: u32 = 4;
const SUBJECTS: [&str; 2] = ["app", "other"];
const KEYS: [[u8; 32]; 2] = [KEY, [0; 32]];

#[derive(Debug, Clone)]
enum Op {
    /// Starts a job. A short one ends at once. `borrow` is the index of its key in [`KEYS`].
    Start {
        user: u32,
        machine: u32,
        is_short: bool,
        borrow: Option<usize>,
    },
    End {
        lease: prop::sample::Index,
        subject: usize,
        key: usize,
    },
    Pass(u64),
    Remove(u32),
    Raise,
}

fn op() -> impl Strategy<Value = Op> {
    let user = prop::sample::select(vec![0, 0, 0, 0, 0, 0, 1, 2]);
    let start = (user, 0..6u32, prop::bool::weighted(0.8), prop::option::weighted(0.1, 0..2usize));
    prop_oneof![
        60 => start.prop_map(|(user, machine, is_short, borrow)| Op::Start { user, machine, is_short, borrow }),
        20 => (any::<prop::sample::Index>(), 0..2usize, 0..2usize).prop_map(|(lease, subject, key)| Op::End { lease, subject, key }),
        4 => prop::sample::select(vec![1, HOUR, HOUR, DAY - HOUR]).prop_map(Op::Pass),
        1 => (0..3u32).prop_map(Op::Remove),
        8 => Just(Op::Raise),
    ]
}

struct Pair {
    cluster: Cluster,
    model: Model,
    beats: u64,
}

impl Pair {
    fn new(devices: u32) -> Self {
        let mut cluster = Cluster::selling([cad(1, SEATS, |model| {
            model.named_users = Some(NamedUsers { users: 2, devices });
            model.borrow_max_ms = Some(DAY);
        })]);
        (1..=3).for_each(|node| cluster.world.upgrade(node, Level::SIX));
        cluster.pass(1);
        cluster.raise_to(Level::FIVE);
        let edition = Edition {
            id: 1,
            serial: 1,
            product: "cad",
            mode: Mode::Instance,
            seats: SEATS.into(),
            issued: ISSUED.0,
            until: None,
            version: None,
            holders: [1, 2, 3].into(),
            attested: [1, 2].into(),
            withdrawn: [].into(),
            signed: Some(cluster.term),
        };
        let mut model = Model::new([1, 2, 3]);
        model.raise_level(5);
        model.sell(&edition, Sold { borrow_max: Some(DAY), units: None });
        model.set_terms(&edition, Terms { named: Some((2, devices as usize)), ..Terms::default() });
        model.install(&edition);
        let mut pair = Self { cluster, model, beats: 0 };
        pair.pass(1);
        pair
    }

    fn pass(&mut self, millis: u64) {
        self.cluster.pass(millis);
        self.model.begin(self.cluster.ledger.clock().0, self.cluster.term, false);
        self.beats += 1;
        (1..=3).for_each(|node| _ = self.model.beat(node, self.beats, ISSUED.0));
    }

    fn play(&mut self, id: u128, op: &Op) {
        match *op {
            Op::Start { user, machine, is_short, borrow } => {
                self.start(id, user, machine, borrow);
                if is_short && borrow.is_none() {
                    self.end(id, 0, 0);
                }
            }
            Op::End { lease, subject, key } => {
                let busy = self.model.busy();
                if !busy.is_empty() {
                    self.end(*lease.get(&busy), subject, key);
                }
            }
            Op::Pass(millis) => self.pass(millis),
            Op::Remove(user) => {
                let name = Name::parse(&format!("user-{user}")).unwrap();
                let body = NamedUser { license: first(), user: name, by: subject("ops") };
                // The model does not limit removals.
                if self.cluster.apply(Command::RemoveNamedUser(body)).is_ok() {
                    self.model.remove_user(1, user);
                }
            }
            Op::Raise => {
                self.cluster.raise_to(Level::SIX);
                self.model.raise_level(6);
            }
        }
        assert_eq!(self.cluster.ledger.live(), self.model.live());
    }

    fn start(&mut self, id: u128, user: u32, machine: u32, borrow: Option<usize>) {
        let Command::AcquireWith(mut body) = self.cluster.command(ask(id, "")) else {
            panic!("expected an acquire")
        };
        let lock = borrow.map(|key| digest_of(&KEYS[key]));
        let requester = ask(id, &format!("user-{user}@pc-{machine}")).requester;
        let options = [
            lock.map(AcquireOption::ReleaseLock),
            Some(AcquireOption::Requester(requester)),
            lock.map(|_| AcquireOption::Borrow(2 * HOUR)),
        ];
        body.options = options.into_iter().flatten().collect();
        let asked = Ask {
            id,
            subject: 0,
            product: "cad",
            version: None,
            ttl: HOUR,
            not_after: body.acquire.not_after.0,
            wait_until: None,
        };
        let extras = Extras { count: 1, borrow: lock.map(|_| 2 * HOUR) };
        let options =
            Options { user: Some(user), machine: Some(machine), lock, ..Options::default() };
        let model_reply = self.model.acquire(&asked, extras, options);
        compare(self.cluster.apply(Command::AcquireWith(body)), &model_reply);
    }

    fn end(&mut self, id: u128, by: usize, key: usize) {
        let (lease, key) = (LeaseId(id), KEYS[key]);
        let model_reply = self.model.unlock(id, by as u32, None, Some(digest_of(&key)));
        let unlock = Unlock { lease, subject: subject(SUBJECTS[by]), token: None, key };
        compare(self.cluster.apply(Command::Unlock(unlock)), &model_reply);
    }
}

fn compare(answer: Result<Outcome, Refusal>, model_reply: &Said) {
    let found = match answer {
        Err(Refusal::ReleaseLocked) => "release_locked".to_owned(),
        answer => short(answer),
    };
    assert_eq!(found, if let Said::Refused(why) = model_reply { *why } else { "ok" });
}

#[test]
fn from_level_6_only_its_own_credential_returns_a_borrow_with_the_default_key() {
    let mut pair = Pair::new(1);
    (1..=3).for_each(|id| pair.start(id, 0, 0, Some(usize::from(id < 3))));
    pair.end(1, 1, 1);
    assert_eq!(pair.cluster.seated(), [2, 3], "level 5 accepts the default key from any subject");
    pair.play(0, &Op::Raise);
    pair.end(2, 1, 1);
    pair.end(3, 1, 0);
    assert_eq!(pair.cluster.seated(), [2], "a secret key is still enough");
    pair.end(2, 0, 1);
    assert_eq!(pair.cluster.ledger.live(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn named_users_match_the_model(devices in 1..=3u32, ops in prop::collection::vec(op(), 40..90)) {
        let mut pair = Pair::new(devices);
        (1..).zip(&ops).for_each(|(id, op)| pair.play(id, op));
    }
}
