//! `trine borrow` and `trine return`: seats for use without a network.

use std::time::{Duration, UNIX_EPOCH};

use admin::connection::{self, Connection};
use admin::report;
use clap::Args;
use common::dates::{parse_duration, show_date, show_duration, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use launcher::checkout::parse_map;
use launcher::connect::Pinned;
use license::product::WallTime;
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;
use trine_client::borrow::{self, BorrowError, Borrowed, Store};

use super::Call;

/// Borrow a seat for use without a network, or list borrowed seats
///
/// `trine run` and programs that use a Trine library then find the seat on this machine.
/// It returns by itself when the period ends, or sooner with `trine return`. The license
/// and the site policy must allow borrowing. Seats are saved in TRINE_BORROW_DIR, by
/// default ~/.local/share/trine/borrowed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine borrow cad-pro --for 3d
  trine borrow solver --for 12h --count 4
  trine borrow cad-pro --for 5d --extend
  trine borrow                          # lists what this machine has borrowed")]
pub struct Borrow {
    /// The product
    #[arg(requires = "period", value_parser = super::product_name)]
    product: Option<String>,
    /// For how long: 8h, 3d
    #[arg(long = "for", value_name = "PERIOD", requires = "product", value_parser = parse_duration)]
    period: Option<Duration>,
    /// Make what is already borrowed last this long from now; needs no free seat
    #[arg(long, requires = "product", conflicts_with_all = ["count", "version", "features", "project"])]
    extend: bool,
    /// How many seats
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: u32,
    /// The user [default: the login name]
    #[arg(long, env = "TRINE_USER", value_name = "NAME")]
    user: Option<String>,
    /// What the use is charged to in reports [default: TRINE_PROJECT]
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    /// The version that will run; only MAJOR.MINOR counts
    #[arg(long)]
    version: Option<String>,
    /// Feature bits that the license must have, decimal or 0x…
    #[arg(long, value_name = "MASK", default_value_t = 0, value_parser = parse_map)]
    features: u32,
    #[command(flatten)]
    pinned: Pinned,
}

/// Return a borrowed seat before its period ends
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine return cad-pro")]
pub struct Return {
    /// The product
    #[arg(value_parser = super::product_name)]
    product: String,
    #[command(flatten)]
    pinned: Pinned,
}

/// `trine borrow --json`
#[derive(Debug, Default, Serialize)]
struct Shown {
    product: String,
    count: u32,
    until: Option<String>,
    remaining_seconds: u64,
    /// Set if a new or extended borrow is shorter than requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// Why it cannot be used: a code and a message.
    reason: Option<&'static str>,
    problem: Option<String>,
}

impl From<Borrowed> for Shown {
    fn from(borrowed: Borrowed) -> Self {
        let until = borrowed.until.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self {
            product: borrowed.product,
            count: borrowed.count,
            until: Some(show_date(WallTime(until.cast_signed().saturating_mul(1_000)))),
            remaining_seconds: borrowed.remaining.as_secs(),
            ..Self::default()
        }
    }
}

impl Shown {
    fn in_words(&self) -> String {
        self.problem.clone().unwrap_or_else(|| {
            let (seats, left) =
                (report::seats(self.count.into()), show_millis(self.remaining_seconds * 1_000));
            let until = self.until.as_deref().unwrap_or_default();
            format!("{seats} of {} borrowed until {until} ({left} left)", self.product)
        })
    }
}

impl Borrow {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let store = Store::from_env().map_err(Failure::usage)?;
        let Some((product, period)) = self.product.zip(self.period) else {
            return list(call, &store);
        };
        let request = borrow::Borrow::new(&product, period).count(self.count);
        let request = self.user.iter().fold(request, |request, user| request.user(user));
        let request = self.project.iter().fold(request, |request, name| request.project(name));
        let request = request.version(&self.version.unwrap_or_default()).features(self.features);
        let asked_at = Instant::now();
        let mut shown = Shown::from(connection::block_on(async {
            let connection = self.pinned.connect(call, None).await?;
            let borrowed = if self.extend {
                connection.client.extend_borrowed(&product, period, &store).await
            } else {
                connection.client.borrow(&request, &store).await
            };
            borrowed.map_err(|error| failed(&connection, &error))
        })?);
        if is_shortened(period, Duration::from_secs(shown.remaining_seconds) + asked_at.elapsed()) {
            let warning = format!(
                "the borrow is shorter than {}, because no license with a free seat lasts that long; once one does, run `trine borrow {product} --extend --for PERIOD`",
                show_duration(period)
            );
            call.console.note(format_args!("warning: {warning}"));
            shown.warning = Some(warning);
        }
        call.console.result(&shown, |page| page.line(shown.in_words()))?;
        Ok(Exit::Done)
    }
}

/// A holder stops slightly before its deadline, to allow for its clock.
fn is_shortened(period: Duration, granted: Duration) -> bool {
    granted + period / 100 + Duration::from_secs(2) < period
}

fn list(call: &Call, store: &Store) -> Result<Exit, Failure> {
    let status = |product: String| match store.status(&product) {
        Ok(borrowed) => Shown::from(borrowed),
        Err(error) => {
            let (reason, problem) = (Some(error.reason()), Some(error.to_string()));
            Shown { product, reason, problem, ..Shown::default() }
        }
    };
    let all: Vec<Shown> =
        store.products().map_err(Failure::failed)?.into_iter().map(status).collect();
    call.console.result(&json!({ "borrowed": all }), |page| {
        if all.is_empty() {
            page.line("Nothing is borrowed. To borrow a seat: trine borrow PRODUCT --for 3d");
        }
        all.iter().for_each(|shown| page.line(shown.in_words()));
    })?;
    Ok(Exit::Done)
}

impl Return {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let (product, store) = (&self.product, Store::from_env().map_err(Failure::usage)?);
        connection::block_on(async {
            let connection = self.pinned.connect(call, None).await?;
            let returned = connection.client.return_borrowed(product, &store).await;
            returned.map_err(|error| failed(&connection, &error))
        })?;
        call.console.result(&json!({ "product": product, "returned": true }), |page| {
            page.line(format_args!("Returned {product}"));
        })?;
        Ok(Exit::Done)
    }
}

fn failed(connection: &Connection, error: &BorrowError) -> Failure {
    match error {
        BorrowError::Cluster(error) => connection.failed(error),
        BorrowError::Request { .. } => Failure::usage(error),
        BorrowError::Store { .. } => Failure::failed(error),
        _ => Failure::refused(error.reason(), error),
    }
}
