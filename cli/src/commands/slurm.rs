//! `trine slurm`: withholds from Slurm the licenses that its jobs cannot get.

mod reservations;
mod shares;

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
use wire::v2;

use self::reservations::Reservation;
use self::shares::{Job, Supply};
use super::Call;

const ANSWER_MAX: Duration = Duration::from_secs(60);
const EVERY_MAX: Duration = Duration::from_hours(24);
/// How much earlier than needed a reservation makes room for another.
const MARGIN: Duration = Duration::from_mins(5);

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
        if self.every.is_some_and(|every| !(Duration::from_secs(1)..=EVERY_MAX).contains(&every)) {
            return Err(Failure::usage("--every takes a time from 1s to 24h"));
        }
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            let mut shown = Vec::new();
            loop {
                match self.update(call, &connection, &shown).await {
                    Ok(counts) => {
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
        call: &Call,
        connection: &Connection,
        last: &[Count],
    ) -> Result<Vec<Count>, Failure> {
        let listing = slurm("scontrol", &["--oneliner", "show", "reservation"]).await?;
        let (mut counts, mut changes) = (self.count(connection, last).await?, Vec::new());
        let now = call.world.wall_time().0 / 1_000;
        let next_run = now + (self.every.unwrap_or_default() + MARGIN).as_secs() as i64;
        for Count { license, total, withheld, .. } in &mut counts {
            let (found, others) = Reservation::of(license, &listing);
            let wanted = Reservation::beside(&others, (*withheld, *total), (now, next_run));
            *withheld = wanted.seats;
            changes.push((
                wanted.seats <= found.map_or(0, |it| it.seats),
                license.clone(),
                found,
                wanted,
            ));
        }
        // Seats are withheld from one license before their tokens are offered under another.
        changes.sort();
        let mut result = Ok(());
        for (_, license, found, wanted) in changes.into_iter().filter(|_| !self.dry_run) {
            result = result.and(reserve(&license, found, wanted).await);
        }
        result.map(|()| counts)
    }

    async fn count(&self, connection: &Connection, last: &[Count]) -> Result<Vec<Count>, Failure> {
        let licenses = slurm("scontrol", &["--oneliner", "show", "licenses"]).await?;
        let nodes = slurm("sinfo", &["--all", "--noheader", "--Node", "--format=%N %n"]).await?;
        let nodes: BTreeSet<_> = nodes.split_whitespace().map(short_name).collect();
        let unread = |error| connection.unread(&error);
        let products = connection.client.products().await.map_err(unread)?;
        let named: BTreeMap<_, _> =
            self.licenses.iter().map(|it| it.split_once('=').unwrap_or((it, it))).collect();
        let (mut counts, mut supplies) = (Vec::new(), Vec::new());
        let pools = BTreeSet::from_iter(products.iter().flat_map(|it| it.pools.keys()));
        for line in licenses.lines() {
            let license = field(line, "LicenseName=");
            let Some(name) = named.get(license).or(named.is_empty().then_some(&license)) else {
                continue;
            };
            // A license in Slurm's database is NAME@SERVER.
            let product = name.split('@').next().unwrap_or_default().to_lowercase();
            let [total, jobs] =
                ["Total=", "Used="].map(|key| field(line, key).parse::<u64>().unwrap_or(0));
            let supply = match products.iter().find(|it| it.name == product) {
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
                    let held = jobs.min(inside.map(|it| u64::from(it.count)).sum());
                    let prices = found
                        .pools
                        .iter()
                        .map(|(pool, price)| (pool.clone(), (*price).max(1).into()));
                    let itself = pools.contains(&product).then(|| (product.clone(), 1));
                    let pools = prices.chain(itself).collect();
                    Supply { free: self.free(found), pools, owed: jobs - held, held, total }
                }
                // Its last license was removed.
                None if last.iter().any(|it| it.license == license) => Supply::default(),
                None => continue,
            };
            counts.push(Count { license: license.to_owned(), product, total, jobs, withheld: 0 });
            supplies.push(supply);
        }
        let tokens = products.iter().filter(|it| pools.contains(&it.name));
        let tokens = BTreeMap::from_iter(tokens.map(|it| (it.name.clone(), self.free(it))));
        let pending = if tokens.is_empty() { Vec::new() } else { pending(&counts).await? };
        let offers = shares::divide(&supplies, &tokens, &pending);
        for ((count, supply), offer) in counts.iter_mut().zip(&supplies).zip(offers) {
            count.withheld = count.total.saturating_sub(supply.held + offer);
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

/// Turns the reservation that was `found` into the one that is `wanted`.
async fn reserve(
    license: &str,
    found: Option<Reservation>,
    wanted: Reservation,
) -> Result<(), Failure> {
    let name = format!("ReservationName=trine-{license}");
    let seats = format!("Licenses={license}:{}", wanted.seats);
    let end = format!("EndTime=now+{}", wanted.end - wanted.start);
    match found {
        Some(found) if found.serves_as(wanted) => return Ok(()),
        Some(found) if found.end > wanted.start && wanted.seats > 0 => {
            return slurm("scontrol", &["update", &name, &seats, &end]).await.map(drop);
        }
        Some(_) => drop(slurm("scontrol", &["delete", &name]).await?),
        None => {}
    }
    if wanted.seats > 0 {
        let rest = ["StartTime=now", "Users=root", "Flags=LICENSE_ONLY"];
        slurm("scontrol", &[&["create", "reservation", &name, &seats, &end][..], &rest].concat())
            .await?;
    }
    Ok(())
}

/// The jobs that wait only for licenses or nodes, the highest priority first.
async fn pending(counts: &[Count]) -> Result<Vec<Job>, Failure> {
    let flags =
        ["--all", "--noheader", "--array", "--states=PENDING", "--sort=-p,i", "--format=%W %r"];
    let job = |line: &str| {
        let (listed, reason) = line.split_once(' ')?;
        let position = |name| counts.iter().position(|it| it.license == name);
        let job = Job::from_iter(
            licenses(listed).filter_map(|(name, seats)| Some((position(name)?, seats))),
        );
        let is_due = ["None", "Licenses", "Resources", "Priority"].contains(&reason);
        (is_due && !job.is_empty()).then_some(job)
    };
    Ok(slurm("squeue", &flags).await?.lines().filter_map(job).collect())
}

/// Reads a list such as `cad:2,fem`.
fn licenses(list: &str) -> impl Iterator<Item = (&str, u64)> {
    let split = |entry| {
        str::split_once(entry, [':', '*'])
            .map_or((entry, 1), |it| (it.0, it.1.parse().unwrap_or(1)))
    };
    list.split([',', ';']).map(split)
}

fn field<'a>(line: &'a str, key: &str) -> &'a str {
    line.split_whitespace().find_map(|word| word.strip_prefix(key)).unwrap_or_default()
}

fn short_name(host: &str) -> String {
    host.split('.').next().unwrap_or_default().to_lowercase()
}

async fn slurm(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = tokio::process::Command::new(program);
    command.env("SLURM_TIME_FORMAT", "%s");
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
