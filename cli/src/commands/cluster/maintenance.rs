//! `trine cluster maintenance`: holders keep their seats while every server is stopped.

use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::terminal::{Page, Tone};
use clap::Args;
use common::dates::{parse_short_duration, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use ledger::limits::MAINTENANCE_MILLIS_MAX;
use serde::Serialize;
use tokio::time::Instant;
use wire::v2;

use super::Call;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Extend all leases, so that jobs keep running while every server is stopped
///
/// Each holder gets the longer lease at its next renewal. The command waits for that, and
/// exits with 0 when it is safe to stop the servers. Otherwise it lists the holders that would
/// stop, such as programs with an older library, and exits with 3. Without a flag it shows the
/// current window.
///
/// Seats stay counted. No job can start while the servers are stopped, and the seat of a job
/// that crashes is not free until its extended lease ends.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster maintenance --for 30m && sudo reboot
  trine cluster maintenance --end")]
pub(super) struct Maintenance {
    /// Open a window of this length, up to 4h
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_short_duration)]
    length: Option<Duration>,
    /// How long to wait for the holders
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, default_value = "1m", requires = "length")]
    wait: Duration,
    /// End the window; leases that were extended keep their deadlines
    #[arg(long, conflicts_with = "length")]
    end: bool,
}

/// `trine cluster maintenance --json`
#[derive(Debug, Serialize)]
struct Window {
    /// 0 without a window.
    left_ms: u64,
    /// Whether every holder outlasts the window without a server.
    safe: bool,
    /// How many do not, counted up to 10,000.
    unextended: u32,
    /// The first 100 of them.
    holders: Vec<Holder>,
}

#[derive(Debug, Serialize)]
struct Holder {
    seat: u64,
    product: String,
    user: String,
    machine: String,
    holder: String,
    expires_in_ms: u64,
}

impl Maintenance {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let length_ms = self.length.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        if length_ms.is_some_and(|millis| !(1_000..=MAINTENANCE_MILLIS_MAX).contains(&millis)) {
            return Err(Failure::usage("--for takes a time from 1s to 4h")
                .next("for longer work, start the servers in between and run this again"));
        }
        let connection = Connection::to(target).await?;
        let (operator, failed) = (connection.operator(), |error| connection.failed(&error));
        let mut window = match length_ms.or(self.end.then_some(0)) {
            Some(length_ms) => operator.set_maintenance(length_ms).await,
            None => operator.maintenance().await,
        }
        .map_err(failed)?;
        let began = Instant::now();
        while length_ms.is_some() && window.unextended > 0 && began.elapsed() < self.wait {
            call.console.progress(format_args!("waiting for {} holders", window.unextended));
            tokio::time::sleep(POLL_INTERVAL).await;
            window = operator.maintenance().await.map_err(failed)?;
        }
        let window = Window::from(window);
        call.console.result(&window, |page| window.show(page))?;
        Ok(if length_ms.is_none() || window.safe { Exit::Done } else { Exit::Refused })
    }
}

impl From<v2::Maintenance> for Window {
    fn from(v2::Maintenance { as_of, left_ms, unextended, holders }: v2::Maintenance) -> Self {
        let holder = |listed: v2::Holder| {
            let (seat, checkout) = (listed.seat?, listed.checkout?);
            Some(Holder {
                seat: seat.seat,
                product: seat.product,
                user: checkout.user,
                machine: checkout.machine,
                holder: seat.holder,
                expires_in_ms: seat.until_ms.saturating_sub(as_of?.stamp_ms),
            })
        };
        let holders = holders.into_iter().filter_map(holder).collect();
        Self { left_ms, safe: left_ms > 0 && unextended == 0, unextended, holders }
    }
}

impl Window {
    fn show(&self, page: &mut Page) {
        let seconds = |millis: u64| show_millis(millis / 1_000 * 1_000);
        if self.left_ms == 0 {
            return page.line("No maintenance window is open");
        }
        if self.safe {
            let safe = page.tone(Tone::Good, "It is safe to stop every server");
            page.line(format_args!("{safe}. Start them within {}", seconds(self.left_ms)));
            return page
                .line("A program that starts from now on is covered if it accepts a longer lease");
        }
        let unsafe_to_stop = page.tone(Tone::Bad, "It is not safe to stop every server");
        page.line(format_args!(
            "{unsafe_to_stop}. Holders that would stop during the window: {}",
            self.unextended
        ));
        let row = |it: &Holder| {
            let names = [&it.product, &it.user, &it.machine, &it.holder].map(String::clone);
            let [product, user, machine, holder] = names;
            vec![it.seat.to_string(), product, user, machine, holder, seconds(it.expires_in_ms)]
        };
        let heading = ["SEAT", "PRODUCT", "USER", "MACHINE", "HOLDER", "EXPIRES IN"];
        page.table(&heading, self.holders.iter().map(row));
        page.line(format_args!(
            "The window stays open for {}. A holder follows within a minute, unless it is \
             offline, its license ends first, it renews without may_extend, or its library is older \
             than 0.1.5",
            seconds(self.left_ms)
        ));
    }
}
