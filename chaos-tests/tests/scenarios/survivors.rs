//! After a restore, the programs that had seats (the *survivors*) get them again before any new
//! program. The restored cluster makes new programs wait during its grant freeze.

use std::time::Duration;

use chaos_tests::sim::{PRODUCT, Simulation, run_coarse_scenario};
use tokio::task::spawn_local;
use tokio::time::sleep;
use trine_client::{Client, Seat, Standing};

const SEATS: u32 = 3;
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
struct Case {
    level: u16,
    /// Whether the license lets the programs run through the outage. If not, they pause.
    is_tolerated: bool,
    /// The number of their leases that are in the backup.
    backed_up: u32,
    /// The number of leases in the backup whose programs have ended since.
    ended: u32,
    /// If set, programs use the balancers, which start this long after the restore.
    balancers_delay: Option<Duration>,
}

impl Case {
    fn program(self, sim: &Simulation, name: &str) -> Client {
        match self.balancers_delay {
            Some(_) => sim.application_via_virtual_ip(name),
            None => sim.application(name),
        }
    }
}

async fn install_license_for(sim: &Simulation, case: Case) {
    sim.limit_level(case.level);
    sim.form().await;
    let request = sim.request().await;
    let mut terms = sim.terms(&request, SEATS);
    let mut model = terms.model();
    model.outage_tolerance_ms = if case.is_tolerated { 900_000 } else { 0 };
    terms.set_model(&model);
    sim.install(&sim.issue(|vendor, rng| vendor.issue(&request, terms, rng).unwrap())).await;
    sim.until_serving().await;
    if case.balancers_delay.is_some() {
        sim.start_balancers().await;
    }
}

/// Starts programs that each take a seat. A TTL of a minute makes the leases in the backup expire
/// just as the freeze ends.
async fn start(sim: &Simulation, case: Case, names: std::ops::Range<u32>) -> Vec<Seat> {
    let mut seats = Vec::new();
    for name in names {
        let program = case.program(sim, &format!("old-{name}"));
        seats.push(program.acquire(PRODUCT).ttl(MINUTE).send().await.unwrap());
    }
    seats
}

fn is_held(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Held { .. })
}

fn assert_survivors_go_first(seed: u64, case: Case) {
    run_coarse_scenario(seed, async move |sim| {
        install_license_for(&sim, case).await;
        // Without any recorded lease, the freeze would last an hour.
        sim.work(1).await?;
        let mut seats = start(&sim, case, 0..case.backed_up).await;
        let ended = start(&sim, case, 10..10 + case.ended).await;
        let backup = sim.back_up().await;
        for seat in ended {
            seat.release().await?;
        }
        seats.extend(start(&sim, case, case.backed_up..SEATS).await);
        sim.crash_all().await;
        let balancers = if case.balancers_delay.is_some() { 0..2 } else { 0..0 };
        for number in balancers.clone() {
            sim.crash_balancer(number).await;
        }
        sleep(MINUTE).await;
        assert!(seats.iter().all(|it| it.standing().is_usable() == case.is_tolerated));

        sim.restore_with_default_freeze(&backup).await;
        sim.until_serving().await;
        sleep(case.balancers_delay.unwrap_or_default()).await;
        for number in balancers {
            sim.restart_balancer(number).await;
        }
        let newcomers = [0, 1, 2].map(|name| {
            let program = case.program(&sim, &format!("new-{name}"));
            spawn_local(async move { program.acquire(PRODUCT).wait(10 * MINUTE).send().await })
        });
        for second in 0..70 {
            sleep(Duration::from_secs(1)).await;
            let standings = Vec::from_iter(seats.iter().map(Seat::standing));
            let usable = standings.iter().filter(|it| it.is_usable()).count();
            if case.is_tolerated {
                assert_eq!(usable, seats.len(), "{case:?} at {second} s: {standings:?}");
            } else if second < 50 {
                assert_eq!(usable, 0, "{case:?} at {second} s: {standings:?}");
            }
            if second == 20 && case.is_tolerated && case.backed_up + case.ended == 0 {
                assert!(seats.iter().all(is_held), "{case:?}: not counted during the freeze");
            }
        }
        assert!(
            seats.iter().all(is_held),
            "{case:?}: {:?}",
            Vec::from_iter(seats.iter().map(Seat::standing))
        );
        assert_eq!(sim.taken_and_waiting(sim.leader().await), Some((3, 3)), "{case:?}");
        assert!(!newcomers.iter().any(|it| it.is_finished()), "{case:?}");
        drop(seats);
        for newcomer in newcomers {
            newcomer.await??.release().await?;
        }
        Ok(())
    });
}

/// Runs three seeds, or the first N with `TRINE_SURVIVOR_SEEDS=N`.
fn run_seeds(is_tolerated: bool) {
    let seeds = std::env::var("TRINE_SURVIVOR_SEEDS").map_or(3, |it| it.parse().unwrap());
    for seed in 0..seeds {
        let (backed_up, ended) = [(0, 0), (3, 0), (1, 2), (0, 3), (1, 0)][seed as usize % 5];
        // Both levels must end with the holders of a history without a restore (C6).
        let (level, balancers_delay) =
            [(7, Some(MINUTE * 3 / 2)), (7, None), (6, None)][seed as usize % 3];
        assert_survivors_go_first(
            seed,
            Case { level, is_tolerated, backed_up, ended, balancers_delay },
        );
    }
}

#[test]
fn running_programs_keep_their_seats_across_a_restore() {
    run_seeds(true);
}

#[test]
fn paused_programs_get_their_seats_before_new_ones() {
    run_seeds(false);
}

#[test]
fn running_programs_keep_their_seats_with_a_backup_of_level_5() {
    let case = Case { level: 5, is_tolerated: true, backed_up: 0, ended: 0, balancers_delay: None };
    assert_survivors_go_first(0, case);
}

#[test]
fn a_start_waits_for_the_last_minute_and_a_late_survivor_goes_before_the_queue() {
    run_coarse_scenario(0, async |sim| {
        let balancers_delay = Some(Duration::ZERO);
        let case = Case { level: 7, is_tolerated: false, backed_up: 0, ended: 0, balancers_delay };
        install_license_for(&sim, case).await;
        sim.work(1).await?;
        let backup = sim.back_up().await;
        let late = start(&sim, case, 0..1).await.remove(0);
        sim.crash_all().await;
        for number in 0..2 {
            sim.crash_balancer(number).await;
        }
        sim.restore_with_default_freeze(&backup).await;
        sim.until_serving().await;
        sleep(2 * MINUTE).await;

        // The simulated nodes trust no balancer, so a direct request begins the minute.
        let (program, began) = (sim.application("new"), tokio::time::Instant::now());
        let full = program.acquire(PRODUCT).count(SEATS).send().await?;
        assert!(began.elapsed() > MINUTE * 9 / 10, "{:?}", began.elapsed());
        let waits = program.acquire(PRODUCT).count(SEATS).wait(10 * MINUTE);
        let newcomer = spawn_local(async move { waits.send().await });
        sleep(Duration::from_secs(1)).await;
        sim.restart_balancer(0).await;
        sleep(MINUTE / 2).await;
        assert!(is_held(&full) && !late.standing().is_usable());
        full.release().await?;
        sleep(Duration::from_secs(5)).await;
        assert!(is_held(&late) && !newcomer.is_finished(), "{:?}", late.standing());
        late.release().await?;
        newcomer.await??.release().await?;
        Ok(())
    });
}
