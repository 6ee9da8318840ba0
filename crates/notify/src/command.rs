//! The flags and subcommands of `trine notify`.

use std::pin::pin;
use std::time::Duration;

use admin::call::Call;
use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::dates::{parse_short_duration, show_date};
use common::exit::Exit;
use common::failure::Failure;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};
use trine_client::Endpoint;

use crate::check::{Check, Checker, cannot_check};
use crate::delivery::DestinationArgs;
use crate::message::{Format, Message};
use crate::state::{State, StateDir};
use crate::tracker::Timing;
use crate::usage::Thresholds;

const EVERY_MIN: Duration = Duration::from_millis(100);

/// Send mail or call a webhook when something needs attention
///
/// Reports licenses and credentials about to end, repeated denials, low units, servers that
/// are down, an old backup, and the other findings of `trine cluster doctor`. Sends one message
/// when a condition starts and one when it ends. Needs a viewer or operator certificate.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine notify test --webhook https://chat.acme.example/hooks/abc
  trine notify run --webhook https://chat.acme.example/hooks/abc
  trine notify status")]
pub struct Notify {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Run(Box<Run>),
    /// Send a test message to each destination
    #[command(after_help = "\
Examples:
  trine notify test --smtp smtp://mail.acme.example --mail-from trine@acme.example \\
      --mail-to admins@acme.example")]
    Test(Box<DestinationArgs>),
    /// Show the active conditions and the messages that wait
    ///
    /// Reads the state directory, and does not contact the cluster.
    #[command(after_help = "\
Examples:
  trine notify status

Exit codes:
  0  each destination took its last message
  7  a destination did not")]
    Status(StateDir),
}

/// Check the cluster and send messages until stopped
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine notify run --smtp smtp://mail.acme.example --mail-from trine@acme.example \\
      --mail-to admins@acme.example
  trine notify run --webhook https://chat.acme.example/hooks/abc --low-units render=500")]
struct Run {
    #[command(flatten)]
    state: StateDir,
    /// The pause between checks, at least 100ms
    #[arg(long, value_name = "DURATION", env = "TRINE_NOTIFY_EVERY")]
    #[arg(default_value = "30s", value_parser = parse_period)]
    every: Duration,
    /// A condition starts when it has been seen for this long
    #[arg(long, value_name = "DURATION", env = "TRINE_NOTIFY_START_AFTER")]
    #[arg(default_value = "1m", value_parser = parse_period)]
    start_after: Duration,
    /// A condition ends when it has not been seen for this long
    #[arg(long, value_name = "DURATION", env = "TRINE_NOTIFY_END_AFTER")]
    #[arg(default_value = "5m", value_parser = parse_period)]
    end_after: Duration,
    /// Codes to send nothing about, such as DISK_SLOW
    #[arg(long, value_name = "CODE", env = "TRINE_NOTIFY_IGNORE", value_delimiter = ',')]
    ignore: Vec<String>,
    /// The balancers' health listeners, to check them too
    #[arg(long, value_name = "HOST:PORT", env = "TRINE_NOTIFY_BALANCER", value_delimiter = ',')]
    balancer: Vec<Endpoint>,
    #[command(flatten)]
    thresholds: Thresholds,
    #[command(flatten)]
    destinations: DestinationArgs,
}

impl Notify {
    /// Runs the subcommand.
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        match self.action {
            Action::Run(run) => connection::block_on(run.run(call)),
            Action::Test(args) => connection::block_on(test(call, *args)),
            Action::Status(dir) => status(call, &dir),
        }
    }
}

impl Run {
    async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let Self { state: dir, every, start_after, end_after, balancer, thresholds, .. } = self;
        let timing = Timing { every: every.max(EVERY_MIN), start_after, end_after };
        let ignored: Vec<_> = self.ignore.iter().map(|it| it.trim().to_uppercase()).collect();
        let destinations = self.destinations.open()?;
        // Missing settings stop the command now. Later they become a condition.
        Connection::find(&call.global, Purpose::Operator).await?;
        let _lock = dir.lock()?;
        let stored = dir.load().unwrap_or_else(|failure| {
            // Repeating messages is better than sending none.
            call.console.failure(&failure.next("starting anew; active conditions are sent again"));
            None
        });
        let mut state = stored.unwrap_or_default();
        state.conditions.forget(&ignored);
        state.outbox.set_destinations(&destinations.names);
        call.console.progress(format_args!("Notifying {}", destinations.names.join(", ")));

        let mut checker = Checker::new(balancer, thresholds);
        // A full disk must not stop the messages.
        let save = |state: &State| dir.save(state).unwrap_or_else(|it| call.console.failure(&it));
        let (mut stopped, mut pause) = (pin!(connection::interrupted()), Duration::ZERO);
        loop {
            // A signal does not interrupt a delivery, which would then be repeated.
            let mut found = tokio::select! {
                biased;
                signal = &mut stopped => return signal.map(|_| Exit::Done),
                found = async { sleep(pause).await; check(call, &mut checker).await } => found,
            };
            pause = timing.every;
            found.findings.retain(|finding| !ignored.iter().any(|code| code == finding.code));
            state.checked = show_date(call.world.wall_time());
            for (change, condition) in state.conditions.update(&found, timing, &state.checked) {
                let message = Message::new(change, condition, &state.checked)?;
                state.outbox.push(&message);
                let site = &destinations.site;
                // A closed log must not stop the messages either.
                let _ = call
                    .console
                    .result(&message.json(site, Format::Json), |it| it.line(message.subject(site)));
            }
            save(&state);
            let began = Instant::now();
            while state.outbox.send_next(call, &destinations, began).await {
                save(&state);
            }
        }
    }
}

/// Connects anew, so that it reads a renewed certificate.
async fn check(call: &Call, checker: &mut Checker) -> Check {
    match Connection::find(&call.global, Purpose::Operator).await {
        Ok(mut connection) => {
            if call.global.host.is_some() {
                connection.target.nodes.clear();
            }
            checker.check(&connection, call.world.wall_time()).await
        }
        Err(failure) => cannot_check(failure.message()),
    }
}

async fn test(call: &Call, args: DestinationArgs) -> Result<Exit, Failure> {
    let (destinations, date) = (args.open()?, show_date(call.world.wall_time()));
    let (names, message) = (&destinations.names, Message::test(&date)?);
    let results = join_all(names.iter().map(|name| destinations.send(call, name, &message))).await;
    let failed = names.iter().zip(results).filter_map(|(name, result)| {
        Some(format!("cannot send to {name}: {}", result.err()?.reason))
    });
    let failed: Vec<_> = failed.collect();
    if !failed.is_empty() {
        let sent = format!("{} of {} messages were sent", names.len() - failed.len(), names.len());
        return Err(Failure::failed(format!("{sent}\n  {}", failed.join("\n  ")))
            .next("check the address, the login and the server's certificate"));
    }
    call.console.result(&json!({ "sent": names }), |page| {
        page.line(format_args!("Sent a test message to {}", names.join(", ")));
    })?;
    Ok(Exit::Done)
}

fn status(call: &Call, dir: &StateDir) -> Result<Exit, Failure> {
    let State { checked, conditions, outbox } = dir.load()?.ok_or_else(|| {
        Failure::usage(format!("no notifier has run in {}", dir.state_dir.display()))
            .next("start one with `trine notify run`, or name its --state-dir")
    })?;
    let active: Vec<_> = conditions.active().collect();
    let queues = outbox.0.iter().map(|(name, queue)| {
        json!({ "destination": name, "waiting": queue.messages.len(), "error": queue.error })
    });
    let queues: Vec<_> = queues.collect();
    let shown = json!({ "checked": checked, "conditions": active, "destinations": queues });
    call.console.result(&shown, |page| {
        page.line(format_args!("Last check: {checked}. Active conditions: {}", active.len()));
        for it in &active {
            page.line(format_args!("{}  {}: {} (since {})", it.code, it.about, it.what, it.since));
        }
        let rows = outbox.0.iter().map(|(name, queue)| {
            let error = queue.error.clone().unwrap_or_default();
            vec![name.clone(), queue.messages.len().to_string(), error]
        });
        page.table(&["destination", "waiting", "last error"], rows);
    })?;
    let has_failed = outbox.0.values().any(|queue| queue.error.is_some());
    Ok(if has_failed { Exit::Warnings } else { Exit::Done })
}

pub(crate) fn parse_period(text: &str) -> Result<Duration, String> {
    let period = Some(parse_short_duration(text)?).filter(|it| *it <= Duration::from_hours(24));
    period.ok_or_else(|| "the longest period is 24h".to_owned())
}
