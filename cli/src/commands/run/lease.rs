//! Ties the job to its seat: decides when it runs, is suspended or is terminated.

use std::future::pending;
use std::time::Duration;

use admin::connection::Connection;
use admin::terminal::Console;
use common::exit::Exit;
use common::failure::Failure;
use humantime::format_duration;
use tokio::time::{sleep, timeout};
use trine_client::clock::{BootClock, Clock, Moment};
use trine_client::hold::Hold;
use trine_client::{Loss, Reason, Seat, Standing};

use super::acquire::{self, Name, SETTLE_MAX};
use super::job::Control;
use super::{OnLoss, Run};

/// The grace period is at most this fraction of a lease. Renewal starts at a third, and
/// needs the time in between to outlast a failover.
const GRACE_DIVISOR: u32 = 4;
/// Timers do not count while the machine sleeps, so the clock is read at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How long one request of a suspended job stays queued. The protocol allows under a day.
const QUEUE_MAX: Duration = Duration::from_hours(23);
/// The pause after a suspended job was refused a seat.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The job's seat, which is replaced if the job is suspended and the seat is lost.
pub(super) struct Lease<'a> {
    run: &'a Run,
    connection: &'a Connection,
    console: Console,
    seat: Option<Seat>,
}

/// When a job whose lease is not renewed gets SIGTERM and SIGKILL.
#[derive(Debug, PartialEq, Eq)]
struct Deadlines {
    terminate: Moment,
    kill: Moment,
}

impl Deadlines {
    fn of(hold: Hold, grace: Duration) -> Self {
        // Two clocks may drift apart by 1%. The other 2% is for delivering SIGKILL.
        let kill = hold.length() * 97 / 100;
        let terminate = kill - grace.min(hold.length() / GRACE_DIVISOR);
        Self { terminate: hold.until().min(hold.start() + terminate), kill: hold.start() + kill }
    }
}

impl<'a> Lease<'a> {
    pub(super) fn new(
        run: &'a Run,
        connection: &'a Connection,
        console: Console,
        seat: Seat,
    ) -> Self {
        Self { run, connection, console, seat: Some(seat) }
    }

    /// Lets the job run only while it has a seat. Returns after ordering its termination.
    pub(super) async fn enforce(&mut self, job: &Control) -> Failure {
        loop {
            if let Some(seat) = &self.seat
                && let Err(failure) = self.until_suspended(seat, job).await
            {
                return failure;
            }
            if let Err(failure) = self.regain().await {
                job.terminate(BootClock.now());
                return failure.during("the suspended job was killed");
            }
            self.console.note("trine: a seat is held again; continuing the job");
        }
    }

    /// Extends the job's time with each renewal. Then suspends it, or terminates it and fails.
    async fn until_suspended(&self, seat: &Seat, job: &Control) -> Result<(), Failure> {
        let mut changes = seat.watch();
        let (mut checked, mut resumed) = (seat.hold().start(), None);
        let mut warned = false;
        loop {
            let (now, hold, standing) = (BootClock.now(), seat.hold(), seat.standing());
            // After Ctrl-Z, system sleep or a late grant, renewal has not had its usual time.
            if now.since(checked) > hold.length() / 3 {
                resumed = Some(now);
            }
            checked = now;
            let was_paused =
                resumed.is_some_and(|resumed| hold.start() + hold.length() / 3 < resumed);
            let suspends = self.run.on_loss == OnLoss::Suspend || was_paused;
            let deadlines = Deadlines::of(hold, self.run.grace());
            let stop_at = if suspends { hold.until() } else { deadlines.terminate };
            if now >= stop_at || !standing.is_usable() {
                let failure = lost(&self.run.product, &standing);
                if suspends {
                    job.suspend();
                    self.console.note(format_args!(
                        "trine: {failure}; the job is suspended until it has a seat"
                    ));
                    return Ok(());
                }
                let kill_at = deadlines.kill.min(now + self.run.grace());
                job.run_until(kill_at);
                job.terminate(kill_at);
                self.console.note(format_args!("trine: {failure}; sending SIGTERM to the job"));
                return Err(failure);
            }
            job.run_until(hold.until());
            if let (Standing::AtRisk { why, .. }, false) = (&standing, warned) {
                self.console.note(format_args!("trine: the seat was not renewed: {}", why.message));
            }
            warned = matches!(standing, Standing::AtRisk { .. });
            let pause = stop_at.since(now).min(hold.length() / 10).min(SLEEP_MAX);
            let _ = timeout(pause, changes.changed()).await;
        }
    }

    /// Waits for a usable seat, for at most `--wait` if that is given.
    async fn regain(&mut self) -> Result<(), Failure> {
        let limit = self.run.wish.wait.map_or(Moment::NEVER, |wait| BootClock.now() + wait);
        // Even without time to wait, one renewal must tell whether the lease has ended.
        let renewal_limit = limit.max(BootClock.now() + RETRY_INTERVAL);
        // Cluster time stops during an outage, so the old lease may still be renewed.
        while let Some(seat) = &self.seat {
            match seat.standing() {
                standing if standing.is_usable() => return Ok(()),
                // Left to expire: a release could overtake the order to stop the job.
                Standing::Lost(_) => _ = self.seat.take().map(Seat::detach),
                standing if BootClock.now() >= renewal_limit => {
                    return Err(lost(&self.run.product, &standing));
                }
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
        let Self { run, connection, console, .. } = *self;
        let (mut wish, holder, name) = (run.wish.clone(), run.holder(), Name::default());
        let mut last_reason = String::new();
        loop {
            wish.wait = Some(limit.since(BootClock.now()).min(QUEUE_MAX));
            let request =
                acquire::take(connection, console, &run.product, &wish, &holder, &name, pending());
            let failure = match request.await {
                Ok(seat) => {
                    self.seat = Some(seat);
                    return Ok(());
                }
                Err(failure) => failure,
            };
            let may_pass = match run.on_loss {
                OnLoss::Suspend => matches!(failure.exit(), Exit::Refused | Exit::Unreachable),
                OnLoss::Terminate => super::is_temporary(&failure),
            };
            if !may_pass || BootClock.now() + RETRY_INTERVAL >= limit {
                return Err(failure);
            }
            if last_reason != failure.reason() {
                console.note(format_args!("trine: {}; retrying", failure.message()));
                failure.reason().clone_into(&mut last_reason);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Releases the seat, or withdraws the request of a suspended job.
    pub(super) async fn release(self) {
        let Some(seat) = self.seat.filter(|seat| !matches!(seat.standing(), Standing::Lost(_)))
        else {
            self.connection.client.settle(SETTLE_MAX).await;
            return;
        };
        let token = seat.token();
        if !matches!(timeout(SETTLE_MAX, seat.release()).await, Ok(Ok(()))) {
            self.console.note(format_args!(
                "trine: the release of seat {token} was not confirmed; it expires with its TTL"
            ));
        }
    }
}

/// Warns if the requested grace period does not fit into a lease.
pub(super) fn warn_of_short_ttl(run: &Run, console: Console) {
    let grace_max = run.wish.ttl / GRACE_DIVISOR;
    if run.on_loss == OnLoss::Terminate && run.grace.is_some_and(|grace| grace > grace_max) {
        console.note(format_args!(
            "trine: --grace is limited to {}, a quarter of the TTL; raise --ttl for more",
            format_duration(grace_max)
        ));
    }
}

fn lost(product: &str, standing: &Standing) -> Failure {
    let late = format!("the seat of {product} could not be renewed in time");
    let why = match standing {
        Standing::Lost(Loss::Revoked(why) | Loss::Ended(why)) => why,
        Standing::AtRisk { why, .. } | Standing::Overdue { why: Some(why) } => match why.reason {
            Reason::SeatRevoked | Reason::LicenseExpired | Reason::LicenseGone => why,
            reason => {
                return Failure::unreachable(reason.as_str(), format!("{late}: {}", why.message));
            }
        },
        _ => return Failure::unreachable("NO_ANSWER", late),
    };
    Failure::refused(why.reason.as_str(), format!("the seat of {product} is lost: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_period_fits_into_the_lease() {
        let at = |millis| Moment(Duration::from_millis(millis));
        let hold = Hold::counted(at(0), 0, 60_000);
        for (grace, terminate) in [(0, 54_000), (10, 48_200), (15, 43_200), (u64::MAX, 43_200)] {
            let expected = Deadlines { terminate: at(terminate), kill: at(58_200) };
            assert_eq!(Deadlines::of(hold, Duration::from_secs(grace)), expected);
        }
    }
}
