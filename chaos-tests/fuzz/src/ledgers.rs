//! What a ledger reads: log batches, snapshots, backups, and terms that a vendor signed.

use std::io::Read;
use std::sync::LazyLock;

use ledger::cluster::backup::{Backup, Front, Header};
use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Batch, Command, Consume, Item, LeaseId, Release, Renew,
    Requester, Restore, RestoreFinish, Token,
};
use ledger::name::Name;
use ledger::time::{ClusterTime, Stamp};
use ledger::usage::detail::DetailedPage;
use ledger::view::Filter;
use ledger::{Ledger, codec};
use license::hosting::Hosting;
use license::model::{DeviceQuota, Model, NamedUsers, Station};
use license::product::{ProductName, WallTime};
use license::terms::{Counting, Terms};

use crate::cluster::{Cluster, KEY, request};
use crate::support::{self, ISSUED, World, digest_of, subject};
use crate::{LEVEL, RELEASES, SEPARATOR, Seeds, files, ok_or_format, read, split};

pub(crate) const GOLDEN: &str = "crates/ledger/tests/golden";
/// The hash and the checksum at the end of a snapshot.
const SEAL_BYTES: usize = 64;

/// A cluster at the highest level with two licenses, a policy, leases and a queue.
pub(crate) static BUSY: LazyLock<Cluster> = LazyLock::new(|| {
    let mut cluster = Cluster::new();
    for terms in sample_terms().into_iter().take(2) {
        cluster.license("acme", terms).unwrap();
    }
    let rules = "[[max]]\nusers = ['*']\nper = 'user'\nseats = 9\n\
                 [[reserve]]\nproducts = ['cad']\nusers = ['user-2']\nseats = 1";
    let rules = policy::parse(rules).unwrap().0.commands(&Default::default(), 0, &subject("ops"));
    for command in rules.into_iter().chain(workload(0)) {
        _ = cluster.apply(command);
    }
    assert!(cluster.ledger.live() > 1 && !cluster.ledger.waiters(None).is_empty());
    cluster
});

fn sample_terms() -> Vec<Terms> {
    let with = |product, code, counting, edit: fn(&mut Model)| {
        let mut terms = Terms { counting, ..support::terms(product, code, 1, 1, 6) };
        let mut model = Model::default();
        edit(&mut model);
        terms.set_model(&model);
        terms
    };
    let mut pool = support::terms("tokens", 3, 1, 1, 12);
    let mut addendum = pool.addendum();
    addendum.prices = [("cad".into(), 2), ("solver".into(), 3)].into();
    (addendum.licensee, addendum.fields) = ("Acme".into(), [("a".into(), "b".into())].into());
    pool.set_addendum(&addendum);
    vec![
        with("cad", 1, Counting::PerInstance, |it| {
            (it.borrow_max_ms, it.units) = (Some(60_000), Some(100));
            (it.linger_ms, it.overdraft, it.emergencies) = (5_000, 1, 1);
        }),
        with("solver", 2, Counting::PerStation, |it| it.station = Some(Station::Machine)),
        with("cad", 1, Counting::ExclusivePerStation, |it| {
            it.named_users = Some(NamedUsers { users: 2, devices: 1 });
            (it.usage_period_ms, it.maintenance_until) = (Some(60_000), Some(ISSUED));
        }),
        with("cad", 1, Counting::PerInstance, |it| {
            it.devices = Some(DeviceQuota { total: 10, development: false, stations: true });
        }),
        pool,
    ]
}

/// Requests with every option, under lease ids above `first`.
pub(crate) fn workload(first: u128) -> Vec<Command> {
    use AcquireOption::{Alternatives, Borrow, Count, More, Project, ReleaseDate, ReleaseLock};
    let name = |text: String| Name::parse(&text).unwrap();
    let requester = |id| Requester {
        user: Some(name(format!("user-{id}"))),
        machine: Some(name(format!("host-{id}"))),
        ..Requester::default()
    };
    let solver = |id| {
        let (lease, product) = (LeaseId(first + id), ProductName::parse("solver").unwrap());
        vec![Item { lease, product, count: 1, version: None, release_lock: None }]
    };
    let acquire = |id, lock: Option<AcquireOption>, more: Vec<_>| {
        let acquire = Acquire { wait_until: Some(ClusterTime(20_000)), ..request(first + id) };
        let options = lock.into_iter().chain([AcquireOption::Requester(requester(id))]);
        Command::AcquireWith(AcquireWith { acquire, options: options.chain(more).collect() })
    };
    let Acquire { lease, subject, product, not_after, .. } = request(first + 1);
    let (id, token) = (LeaseId(first + 9), Token(1));
    vec![
        Command::Acquire(request(first + 1)),
        acquire(2, Some(ReleaseLock(digest_of(&KEY))), vec![Count(2), Borrow(30_000)]),
        acquire(3, None, vec![More(solver(7)), ReleaseDate(ISSUED)]),
        acquire(4, None, vec![Project(name("bridge".into())), Alternatives(solver(8))]),
        acquire(5, None, vec![Count(5), AcquireOption::Features(vec![1])]),
        Command::Renew(Renew { lease, subject: subject.clone(), token, hold_ended: false }),
        Command::Release(Release { lease, subject: subject.clone(), token }),
        Command::Consume(Consume {
            id,
            subject,
            requester: requester(9),
            product,
            units: 3,
            not_after,
        }),
    ]
}

/// Applies commands `millis` after the last batch.
pub(crate) fn apply(ledger: &mut Ledger, millis: u64, commands: Vec<Command>) -> ledger::Applied {
    let (time, term) = (ledger.clock().plus_millis(millis), ledger.term());
    let batch = Batch { stamp: Stamp { time, term, withheld: false }, commands };
    ledger.apply(ledger.applied().saturating_add(1), term, &batch)
}

/// Checks the invariants and the snapshot, and computes the views that operators request.
pub(crate) fn verify(ledger: &Ledger) {
    assert_eq!(ledger.check(), Ok(()));
    assert!(Ledger::restore(&ledger.snapshot()).unwrap() == *ledger);
    let all = Filter { limit: 100, ..Filter::default() };
    _ = (ledger.members(), ledger.licenses(), ledger.pools(), ledger.history());
    _ = (ledger.entitlements(), ledger.products(), ledger.holders(&all), ledger.queue(&all));
}

pub(crate) fn terms_seeds() -> Seeds {
    sample_terms().iter().map(|terms| postcard::to_stdvec(terms).unwrap()).collect()
}

/// The vendor signs the input, so that it reaches the code behind a license's signature.
pub(crate) fn terms(data: &[u8]) -> Option<()> {
    static FORMED: LazyLock<Ledger> = LazyLock::new(|| Cluster::new().ledger);
    let mut terms: Terms = postcard::from_bytes(data).ok()?;
    crate::licenses::describe(&terms);
    terms.addendum().facts();
    let ours = support::terms("cad", 1, 1, 1, 1);
    (terms.cluster, terms.act, terms.license.firm) = (ours.cluster, ours.act, ours.license.firm);
    terms.validate_at(LEVEL).ok().filter(|()| terms.hosting() <= Hosting::Server)?;
    // The seed of `Cluster::new`.
    let (mut ledger, mut world) = (FORMED.clone(), World::new(3));
    let issued = world.issue(terms);
    let mut commands = vec![World::install(&issued)];
    commands.extend([1, 2].map(|node| world.attest(&issued, node)));
    commands.push(Command::SignTerm(world.sign(&issued, 1)));
    apply(&mut ledger, 1, [commands, workload(0)].concat());
    verify(&ledger);
    (ledger.license_count() == 1).then_some(())
}

/// Ledgers at every level: the empty one, the golden ones, the releases' and [`BUSY`].
static LEDGERS: LazyLock<Vec<Ledger>> = LazyLock::new(|| {
    let golden = files(GOLDEN, "snapshot").into_iter().map(|it| Ledger::restore(&it).unwrap());
    let released = backups().into_iter().map(|it| Backup::decode(it).unwrap().ledger);
    [BUSY.ledger.clone(), Ledger::new()].into_iter().chain(golden).chain(released).collect()
});

pub(crate) fn batch_seeds() -> Seeds {
    let golden = files(GOLDEN, "batch");
    let commands = golden.iter().flat_map(|file| Batch::decode(file).unwrap().commands);
    let stamp = Stamp { time: ClusterTime(2_000), term: 1, withheld: false };
    let encode = |commands| Batch { stamp, commands }.encode().unwrap();
    let single = commands.chain(workload(0)).map(|command| encode(vec![command]));
    let mut seeds: Seeds = single.map(|batch| [&[0], &batch[..]].concat()).collect();
    seeds.push([&[0], &[encode(workload(10)), encode(workload(20))].join(SEPARATOR)[..]].concat());
    for ledger in 1..LEDGERS.len() as u8 {
        seeds.extend(golden.iter().map(|batch| [&[ledger], &batch[..]].concat()));
    }
    seeds
}

/// The first byte chooses a ledger, which applies the batches that follow.
pub(crate) fn batch(data: &[u8]) -> Option<()> {
    let (choice, data) = data.split_first()?;
    let batches =
        split(data, SEPARATOR).into_iter().map(|bytes| ok_or_format(Batch::decode(bytes)));
    let batches = batches.collect::<Option<Vec<_>>>()?;
    let mut ledger = LEDGERS.get(usize::from(*choice))?.clone();
    for batch in batches {
        assert_eq!(Batch::decode(&batch.encode().unwrap()).as_ref(), Ok(&batch));
        let applied = ledger.apply(ledger.applied() + 1, batch.stamp.term, &batch);
        assert_eq!(applied.replies.len(), batch.commands.len());
        // A node stops at a level that its build does not know.
        ledger.is_within_reach().then_some(())?;
        for page in applied.pages {
            DetailedPage::decode(&page.bytes).unwrap();
        }
    }
    verify(&ledger);
    Some(())
}

pub(crate) fn snapshot_seeds() -> Seeds {
    let unsealed = |file: Vec<u8>| file[..file.len() - SEAL_BYTES].to_vec();
    LEDGERS.iter().map(Ledger::snapshot).map(unsealed).collect()
}

/// The input is a snapshot. It is restored as it is, and then with a correct hash and checksum.
pub(crate) fn snapshot(data: &[u8]) -> Option<()> {
    assert!(ok_or_format(Ledger::restore(data)).is_none_or(|it| LEDGERS.contains(&it)));
    let ledger = ok_or_format(Ledger::restore(&codec::seal_snapshot(data).ok()?))?;
    // A node trusts its cluster's snapshots. Only a backup's counters are checked.
    ledger.check().ok()?;
    verify(&ledger);
    Some(())
}

/// The golden backup, and those of the releases without their encryption.
fn backups() -> Seeds {
    let decrypt = |release| {
        let key = read(format!("cli/tests/fixtures/{release}/backup.key"));
        let key = str::from_utf8(&key).unwrap().lines().last().unwrap();
        let key: age::x25519::Identity = key.parse().unwrap();
        let file = read(format!("cli/tests/fixtures/{release}/cluster.backup"));
        let decryptor = age::Decryptor::new(&file[..]).unwrap();
        let mut plain = Vec::new();
        decryptor.decrypt([&key as _].into_iter()).unwrap().read_to_end(&mut plain).unwrap();
        plain
    };
    [files(GOLDEN, "backup"), RELEASES.map(decrypt).into()].concat()
}

pub(crate) fn backup_seeds() -> Seeds {
    let header = Backup::decode(backups().remove(0)).unwrap().header;
    let header = postcard::to_stdvec(&header).unwrap();
    let parts = snapshot_seeds().into_iter().map(|state| [&header[..], &state].join(SEPARATOR));
    parts.chain(backups()).collect()
}

/// The input is a file, or a header and a state that get the right checksums. An empty cluster
/// then restores it.
pub(crate) fn backup(data: &[u8]) -> Option<()> {
    static WORLD: LazyLock<World> = LazyLock::new(|| World::new(3));
    let [header, state] = split(data, SEPARATOR)[..] else {
        return ok_or_format(Backup::decode(data.to_vec())).map(drop);
    };
    let header: Header = postcard::from_bytes(header).ok()?;
    if let Some(front) = ok_or_format(Front::decode(&header.encode())) {
        assert_eq!(front.header, header);
        _ = (header.next_epoch(WallTime(0), 0), header.lowest_epoch(), header.taken.to_string());
    }
    let snapshot = codec::seal_snapshot(state).ok()?;
    let (view, size) = (Ledger::restore(&snapshot).ok()?.still(), snapshot.len() as u64);
    let header = Header::of(&view, (size, digest_of(&snapshot)), header.taken, &header.version)?;
    let mut backup = ok_or_format(Backup::decode([header.encode(), snapshot].concat()))?;
    backup.supply_history(0);

    let mut plan = WORLD.plan(&backup.snapshot, header.lowest_epoch(), 1_000);
    (plan.cluster, plan.members) = (header.cluster, backup.ledger.charter()?.members.clone());
    let finish = RestoreFinish { backup: plan.backup };
    let part = WORLD.part(&backup.snapshot, 0);
    let steps = [Restore::Begin(plan), Restore::Part(part), Restore::Finish(finish)];
    let mut ledger = Ledger::new();
    apply(&mut ledger, 1, steps.map(Command::Restore).into());
    ledger.charter()?;
    // Every lease ends.
    apply(&mut ledger, 400 * 24 * 3_600_000, Vec::new());
    // A counter that was just within its range may have left it.
    if ledger.check() != Err("a counter is out of range") {
        verify(&ledger);
    }
    Some(())
}
