//! Acquire options and the release lock.

use ledger::Ledger;
use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Cancel, Command, LeaseId, Outcome, Refusal, Release,
    Restore, RestoreFinish, Revoke, Token, Unlock,
};
use ledger::level::Level;
use ledger::time::ClusterTime;

use super::cluster::{Cluster, KEY, request};
use crate::support::{ISSUED, digest_of, subject, terms};

fn with_one_seat(mut cluster: Cluster) -> Cluster {
    cluster.license("acme", terms("cad", 1, 1, 1, 1)).unwrap();
    cluster
}

fn unlock(id: u128, token: Option<Token>, key: [u8; 32]) -> Command {
    Command::Unlock(Unlock { lease: LeaseId(id), subject: subject("app"), token, key })
}

fn cancel(id: u128) -> Command {
    Command::Cancel(Cancel { lease: LeaseId(id), subject: subject("app") })
}

#[test]
fn only_the_key_releases_or_cancels_a_locked_lease() {
    for (token, ended) in [(Some(Token(1)), Outcome::Released), (None, Outcome::Cancelled)] {
        let mut cluster = with_one_seat(Cluster::new());
        cluster.acquire_locked(request(1)).unwrap();
        let release = Release { lease: LeaseId(1), subject: subject("app"), token: Token(1) };
        for wrong in [Command::Release(release), cancel(1), unlock(1, token, digest_of(&KEY))] {
            assert_eq!(cluster.apply(wrong), Err(Refusal::ReleaseLocked));
        }
        assert_eq!(cluster.apply(unlock(1, Some(Token(2)), KEY)), Err(Refusal::NoSuchLease));
        assert_eq!(cluster.ledger.live(), 1);
        assert_eq!(cluster.apply(unlock(1, token, KEY)), Ok(ended.clone()));
        assert_eq!(cluster.apply(unlock(1, token, KEY)), Ok(ended), "a retry");
        assert_eq!(cluster.ledger.live(), 0);
    }
}

#[test]
fn the_lock_follows_a_queued_request_and_is_forgotten_with_it() {
    let mut cluster = with_one_seat(Cluster::new());
    cluster.acquire(1).unwrap();
    let waiting = Acquire { wait_until: Some(ClusterTime(5_000)), ..request(2) };
    assert!(matches!(cluster.acquire_locked(waiting), Ok(Outcome::Queued(_))));
    assert_eq!(cluster.apply(unlock(1, Some(Token(1)), [0; 32])), Ok(Outcome::Released));
    assert_eq!(cluster.apply(cancel(2)), Err(Refusal::ReleaseLocked));
    cluster.advance(10_000, ISSUED);
    assert_eq!(cluster.ledger.live(), 0, "it expires at its deadline");
    cluster.advance(60_000, ISSUED);
    assert_eq!(cluster.ledger.release_lock(LeaseId(2)), None);
}

#[test]
fn a_retry_must_repeat_the_options_also_across_the_upgrade() {
    let mut cluster = with_one_seat(Cluster::at_level_1());
    let granted = cluster.acquire(1).unwrap();
    let too_low = Err(Refusal::LevelTooLow { needs: Level::TWO, level: Level::LOWEST });
    assert_eq!(cluster.acquire_locked(request(2)), too_low);
    assert_eq!(cluster.apply(unlock(1, None, KEY)), too_low);
    cluster.raise();

    let with = |id, options| Command::AcquireWith(AcquireWith { acquire: request(id), options });
    assert_eq!(cluster.apply(with(1, vec![])), Ok(granted));
    assert_eq!(cluster.acquire_locked(request(1)), Err(Refusal::IdReused));
    cluster.apply(cancel(1)).unwrap();

    let granted = cluster.acquire_locked(request(2)).unwrap();
    let other = AcquireOption::ReleaseLock([1; 32]);
    assert_eq!(cluster.acquire(2), Err(Refusal::IdReused));
    assert_eq!(cluster.apply(with(2, vec![other.clone()])), Err(Refusal::IdReused));
    assert_eq!(cluster.acquire_locked(request(2)), Ok(granted));
    assert_eq!(cluster.apply(with(3, vec![other; 2])), Err(Refusal::OptionsInvalid));
}

#[test]
fn no_operator_command_frees_a_locked_seat() {
    let mut cluster = Cluster::new();
    let real = cluster.license("acme", terms("cad", 1, 1, 1, 1)).unwrap();
    cluster.acquire_locked(request(1)).unwrap();
    cluster.remove(&real).unwrap();
    cluster.distrust("acme");
    cluster.rotate("acme", "own");
    let own = cluster.license("own", terms("cad", 1, 2, 1, 100)).unwrap();
    assert!(matches!(cluster.renew_first(), Err(Refusal::LicenseGone { .. })), "it must not move");
    cluster.remove(&own).unwrap();
    cluster.rotate("own", "acme");
    cluster.install(&real).unwrap();
    cluster.apply(Command::Revoke(Revoke { seat: Token(1), by: subject("ops") })).unwrap();
    assert_eq!(cluster.apply(cancel(1)), Err(Refusal::ReleaseLocked));
    assert!(matches!(cluster.acquire(2), Err(Refusal::NoSeatFree { .. })));
}

#[test]
fn the_lock_survives_a_restore() {
    let mut cluster = with_one_seat(Cluster::new());
    cluster.acquire_locked(request(1)).unwrap();
    let snapshot = std::mem::replace(&mut cluster.ledger, Ledger::new()).snapshot();
    for step in [
        Restore::Begin(cluster.world.plan(&snapshot, 100, 0)),
        Restore::Part(cluster.world.part(&snapshot, 0)),
        Restore::Finish(RestoreFinish { backup: digest_of(&snapshot) }),
    ] {
        cluster.apply(Command::Restore(step)).unwrap();
    }
    assert_eq!(cluster.ledger.release_lock(LeaseId(1)), Some(digest_of(&KEY)));
    assert_eq!(cluster.apply(cancel(1)), Err(Refusal::ReleaseLocked));
}
