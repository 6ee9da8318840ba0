//! `trine slurm`: withholds from Slurm the licenses that its jobs cannot get.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Duration;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;
use wire::v2;

use super::Call;

const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Slurm ends even an "infinite" reservation after a year, so this command moves the end.
const END: &str = "EndTime=now+365days";
const EXTEND_EVERY: Duration = Duration::from_hours(24);

/// Keep Slurm's license counts in step with the seats that are used outside it
///
/// For each license in slurm.conf that is named like a product, keeps a reservation trine-NAME of
/// the seats that Slurm's jobs cannot get. Needs a viewer's credential, and the right to run
/// `scontrol create reservation`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine slurm --dry-run
  trine slurm --every 15s")]
pub struct Slurm {
    /// Only these of Slurm's licenses; NAME=PRODUCT if the names differ [default: all]
    #[arg(value_name = "NAME[=PRODUCT]")]
    licenses: Vec<String>,
    /// Repeat at this interval, and go on after a failure
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration)]
    every: Option<Duration>,
    /// The seats that the site policy reserves are for Slurm's jobs
    #[arg(long)]
    use_reserved: bool,
    /// Show the counts, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// One license in `trine slurm --json`.
#[derive(Debug, PartialEq, Serialize)]
struct Count {
    license: String,
    product: String,
    /// As slurm.conf has it.
    total: u64,
    /// What running jobs have asked Slurm for.
    jobs: u64,
    /// The size of the reservation.
    withheld: u64,
}

impl Slurm {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.every.is_some_and(|every| !(Duration::from_secs(1)..=EXTEND_EVERY).contains(&every))
        {
            return Err(Failure::usage("--every takes a time from 1s to 24h"));
        }
        connection::runtime()?.block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            let (mut shown, mut extend_at) = (Vec::new(), Instant::now());
            loop {
                let extends = extend_at <= Instant::now();
                match self.update(&connection, &shown, extends).await {
                    Ok(counts) => {
                        extend_at += EXTEND_EVERY * u32::from(extends);
                        if counts != shown {
                            show(call, &counts)?;
                        }
                        shown = counts;
                    }
                    Err(failure) if self.every.is_none() => return Err(failure),
                    Err(failure) => call.console.failure(&failure),
                }
                let Some(every) = self.every else { return Ok(Exit::Done) };
                tokio::time::sleep(every).await;
            }
        })
    }

    async fn update(
        &self,
        connection: &Connection,
        last: &[Count],
        extends: bool,
    ) -> Result<Vec<Count>, Failure> {
        let reservations = slurm("scontrol", &["--oneliner", "show", "reservation"]).await?;
        let reserved: BTreeMap<_, _> = reservations
            .lines()
            .map(|it| (field(it, "ReservationName="), field(it, "Licenses=")))
            .collect();
        let (counts, mut result) = (self.count(connection, last).await?, Ok(String::new()));
        for Count { license, withheld, .. } in counts.iter().filter(|_| !self.dry_run) {
            let (name, wanted) = (format!("trine-{license}"), format!("{license}:{withheld}"));
            let (which, licenses) =
                (format!("ReservationName={name}"), format!("Licenses={wanted}"));
            let arguments: &[&str] = match (reserved.get(&*name), withheld) {
                (None, 0) => continue,
                (Some(_), 0) => &["delete", &which],
                (Some(found), _) if *found == wanted && !extends => continue,
                (Some(_), _) => &["update", &which, &licenses, END],
                (None, _) => &[
                    "create",
                    "reservation",
                    &which,
                    &licenses,
                    "StartTime=now",
                    END,
                    "Users=root",
                    "Flags=LICENSE_ONLY",
                ],
            };
            result = result.and(slurm("scontrol", arguments).await);
        }
        result.map(|_| counts)
    }

    async fn count(&self, connection: &Connection, last: &[Count]) -> Result<Vec<Count>, Failure> {
        let licenses = slurm("scontrol", &["--oneliner", "show", "licenses"]).await?;
        let nodes = slurm("sinfo", &["--all", "--noheader", "--Node", "--format=%N %n"]).await?;
        let nodes: BTreeSet<_> = nodes.split_whitespace().map(short_name).collect();
        let unread = |error| connection.unread(&error);
        let products = connection.client.products().await.map_err(unread)?;
        let named: BTreeMap<_, _> =
            self.licenses.iter().map(|it| it.split_once('=').unwrap_or((it, it))).collect();
        let mut counts = Vec::new();
        for line in licenses.lines() {
            let license = field(line, "LicenseName=");
            let Some(name) = named.get(license).or(named.is_empty().then_some(&license)) else {
                continue;
            };
            // A license in Slurm's database is NAME@SERVER.
            let product = name.split('@').next().unwrap_or_default().to_lowercase();
            let [total, jobs] =
                ["Total=", "Used="].map(|key| field(line, key).parse::<u64>().unwrap_or(0));
            let available = match products.iter().find(|it| it.name == product) {
                Some(found) => {
                    let holders =
                        super::lmstat::counted_holders(&connection.operator(), &product).await;
                    let held = holders
                        .map_err(unread)?
                        .1
                        .into_iter()
                        .filter(|it| !it.lingering)
                        .filter_map(|it| it.checkout);
                    let inside = held.filter(|it| nodes.contains(&short_name(&it.machine)));
                    // Slurm counts a job from its start, before it has its seats. A seat on a
                    // node beyond that count belongs to a job that did not ask Slurm for it.
                    self.free(found)
                        .saturating_add(jobs.min(inside.map(|it| u64::from(it.count)).sum()))
                }
                // Its last license was removed.
                None if last.iter().any(|it| it.license == license) => 0,
                None => continue,
            };
            counts.push(Count {
                license: license.to_owned(),
                product,
                total,
                jobs,
                withheld: total.saturating_sub(available),
            });
        }
        let missing = named.keys().find(|name| counts.iter().all(|it| it.license != **name));
        if missing.is_some() || counts.is_empty() {
            let what = missing.map_or("no name is".to_owned(), |name| format!("{name} is not"));
            return Err(Failure::refused("UNKNOWN_PRODUCT", format!("{what} both a license of Slurm and a product"))
                .next("compare `scontrol show licenses` with `trine products`, and add Licenses=PRODUCT:SEATS to slurm.conf"));
        }
        Ok(counts)
    }

    /// An unsigned term lasts only for a moment after an election.
    fn free(&self, product: &v2::Product) -> u64 {
        let serves = matches!(&*product.state, "serving" | "term-unsigned");
        let reserved = if self.use_reserved { 0 } else { product.reserved };
        if serves { product.free.unwrap_or(u64::MAX).saturating_sub(reserved) } else { 0 }
    }
}

fn field<'a>(line: &'a str, key: &str) -> &'a str {
    line.split_whitespace().find_map(|word| word.strip_prefix(key)).unwrap_or_default()
}

fn short_name(host: &str) -> String {
    host.split('.').next().unwrap_or_default().to_lowercase()
}

async fn slurm(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = tokio::process::Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let why = match tokio::time::timeout(ANSWER_MAX, output).await {
        Ok(Ok(output)) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into());
        }
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer within a minute".to_owned(),
    };
    Err(Failure::failed(format!("`{program} {}` failed: {why}", arguments.join(" ")))
        .next("run this on a host with Slurm's commands, as root or as Slurm's user"))
}

fn show(call: &Call, counts: &[Count]) -> Result<(), Failure> {
    let row = |it: &Count| {
        let numbers =
            [it.total, it.jobs, it.withheld, it.total.saturating_sub(it.jobs + it.withheld)];
        [it.license.clone()].into_iter().chain(numbers.map(|it| it.to_string())).collect::<Vec<_>>()
    };
    call.console.result(&json!({"licenses": counts}), |page| {
        page.table(&["license", "total", "jobs", "withheld", "available"], counts.iter().map(row));
    })
}
