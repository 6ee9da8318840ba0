//! `trine drill`: breaking an installation on purpose, under load, and
//! measuring what its applications feel.

mod gentle;
mod lab;
mod limits;
mod load;
mod page;
mod play;
mod played;
mod record;
mod report;
mod scenario;

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use admin::call::Call;
use admin::connection::{Connection, interrupted, until_interrupted};
use admin::context::{Purpose, Target};
use admin::doctor::may_stop;
use admin::report::seats;
use clap::{Args, ValueEnum as _};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use server::version;
use trine_client::clock::Moment;

use self::lab::{Lab, Script};
use self::limits::Limits;
use self::load::{Crowd, Load};
use self::play::Play;
use self::played::Played;
use self::record::{Kind, Mark, Marks, Span, millis};
use self::report::{Repeat, Report, Seats};
use self::scenario::Scenario;

/// Inject failures under load and measure the effect on applications
///
/// --lab uses a full installation in network namespaces on this machine: five hosts
/// with keepalived and real disks (deploy/lab; requires Linux and root). If the lab is
/// not up, it is started and then removed. --cluster runs only non-destructive
/// scenarios against your staging cluster and asks before each step.
///
/// Clients acquire, renew and release seats throughout. For each scenario, the report
/// shows the longest gaps in grants and renewals, failed requests, and seats lost or
/// granted twice, and compares them with the limits.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo trine drill --lab
  sudo trine drill --lab --scenario leader-killed --repeat 20 --html drill.html
  trine drill --cluster staging.toml --product cad-pro
  trine drill --cluster staging.toml --product cad-pro \\
      --restart 'ssh {host} sudo systemctl restart trine-node'
  trine --json drill --lab | jq '.scenarios[] | {scenario, grant_gap_ms, broken}'

Scenarios that this machine does not support are listed as not run.

Exits with code 8 if a limit is exceeded. If a scenario cannot finish, prints a
partial report and exits with another nonzero code.")]
pub struct Drill {
    /// Run against the lab on this machine
    #[arg(long, required_unless_present = "cluster", conflicts_with = "cluster")]
    lab: bool,
    /// Run the non-destructive scenarios against the cluster in this context file. The file needs
    /// hosts, ca, and cert and key under [application] and [operator], as `trine up` writes them
    #[arg(long, value_name = "CONTEXT")]
    cluster: Option<PathBuf>,
    /// Comma-separated scenarios to run [default: all that apply]
    #[arg(long, value_delimiter = ',', value_name = "SCENARIO")]
    scenario: Vec<Scenario>,
    /// Number of runs of each scenario
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    repeat: u16,
    /// TOML file with limits for each scenario [default: a built-in copy of deploy/lab/limits.toml]
    #[arg(long, value_name = "FILE")]
    limits: Option<PathBuf>,
    /// Write an HTML report with charts to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// With --cluster: the product to use; the drill takes 12 of its seats
    #[arg(long, required_unless_present = "lab", conflicts_with = "lab", value_parser = common::text::product_name)]
    product: Option<String>,
    /// With --cluster: the command that restarts one node; {host} and {node} are filled in. If
    /// omitted, you are asked to restart each node
    #[arg(long, value_name = "COMMAND", conflicts_with = "lab")]
    restart: Option<String>,
    /// With --cluster: verify a proof under this vendor root for each grant and renewal, as the
    /// lab's clients do
    #[arg(long, value_name = "FILE", conflicts_with = "lab")]
    vendor_root: Option<PathBuf>,
    /// With --cluster: do not ask before each step
    #[arg(long, conflicts_with = "lab")]
    yes: bool,
    /// With --lab: leave the lab up
    #[arg(long, conflicts_with = "cluster")]
    keep: bool,
    /// The lab's script, for the drill's own process on the lab's client host
    #[arg(long, hide = true, value_name = "SCRIPT")]
    inside: Option<PathBuf>,
}

/// The lab's applications: 16 seats held, 8 that come and go.
const LAB_CROWD: Crowd = Crowd { holders: 8, renewers: 8, takers: 8 };
/// A shared cluster's seats are not ours to take.
const GENTLE_CROWD: Crowd = Crowd { holders: 4, renewers: 4, takers: 4 };

/// The pictures have so many bars at most.
const BARS_MAX: u64 = 400;
/// And no bar is shorter than this, in milliseconds.
const STEP_MIN: u64 = 20;

impl Drill {
    /// Runs the drill.
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        let limits = Limits::read(self.limits.as_deref())?;
        let runtime = admin::connection::runtime()?;
        runtime.block_on(self.drill(call, &limits))
    }

    async fn drill(&self, call: &Call, limits: &Limits) -> Result<Exit, Failure> {
        match (&self.inside, &self.cluster) {
            (Some(script), _) => self.in_lab(call, limits, Lab::of(script.clone())).await,
            (None, Some(context)) => self.gently(call, limits, context).await,
            (None, None) => self.with_lab().await,
        }
    }

    /// Sees to it that a lab is up, and drills it from its client host.
    async fn with_lab(&self) -> Result<Exit, Failure> {
        // The script would say how to start itself, and it is gone with this process.
        if std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() != 0) {
            return Err(Failure::failed(
                "the lab's hosts are network namespaces, and making them needs root",
            )
            .next("sudo trine drill --lab"));
        }
        let script = Script::unpack()?;
        let lab = Lab::of(script.path());
        let was_up = lab.is_up().await;
        let program = std::env::current_exe().map_err(|error| {
            Failure::failed(format!("cannot find this program's file: {error}"))
        })?;
        if !was_up {
            let mut starting = std::pin::pin!(lab.run_as(&["up"], &program));
            tokio::select! {
                up = &mut starting => up?,
                signal = interrupted() => {
                    // Whatever it has begun would go on without it.
                    drop(starting.await);
                    lab.run(&["down"]).await?;
                    return Err(Failure::signalled(signal?, "interrupted"));
                }
            }
        }
        let drilled = self.on_client_host(&lab, &script, &program).await;
        if !was_up && !self.keep {
            lab.run(&["down"]).await?;
        }
        drilled
    }

    /// This very command again, on the lab's client host.
    async fn on_client_host(
        &self,
        lab: &Lab,
        script: &Script,
        program: &std::path::Path,
    ) -> Result<Exit, Failure> {
        let failed =
            |error: std::io::Error| Failure::failed(format!("the lab's client host: {error}"));
        let mut command = lab.command(&["exec", "client"]);
        command.arg(program).args(std::env::args_os().skip(1));
        command.arg("--inside").arg(script.path());
        let mut inner = command.spawn().map_err(failed)?;
        let ended = tokio::select! {
            ended = inner.wait() => ended,
            signal = interrupted() => {
                signal?;
                // It gives the seats back and tells what it has seen. Ctrl-C has reached
                // it already; a second signal changes nothing.
                if let Some(inner) = inner.id().and_then(|id| i32::try_from(id).ok()) {
                    // An error means that it has ended.
                    let _ = kill(Pid::from_raw(inner), Signal::SIGTERM);
                }
                inner.wait().await
            }
        };
        let ended = ended.map_err(failed)?;
        Ok(Exit::Program(ended.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
    }

    async fn in_lab(&self, call: &Call, limits: &Limits, lab: Lab) -> Result<Exit, Failure> {
        let application = Target::resolve(&call.global, Purpose::Application)?;
        let operator = Target::resolve(&call.global, Purpose::Operator)?;
        let drilled = Drilled::now("lab".to_owned(), &operator).await?;
        let mut played = Played::default();
        for scenario in self.chosen() {
            played.not_played.extend(lab.cannot_play(*scenario).await);
        }
        require_no_seats_held(&operator).await?;
        let load =
            Load::start(application, lab::PRODUCT, LAB_CROWD, Some(&Lab::vendor_root())).await?;
        let playing = self.play_in(call, limits, &lab, &load, &operator, &mut played);
        let ended = until_interrupted(playing).await;
        load.stop().await;
        self.tell(call, drilled, played, ended).await
    }

    fn chosen(&self) -> &[Scenario] {
        if self.scenario.is_empty() { Scenario::value_variants() } else { &self.scenario }
    }

    async fn play_in(
        &self,
        call: &Call,
        limits: &Limits,
        lab: &Lab,
        load: &Load,
        operator: &Target,
        played: &mut Played,
    ) -> Result<(), Failure> {
        let chosen = self.chosen().iter().filter(|chosen| !played.lacks(**chosen));
        let chosen: Vec<Scenario> = chosen.copied().collect();
        let progress = progress(call, chosen.len() * usize::from(self.repeat));
        for scenario in chosen {
            let once = async |round, seats: &mut Seats| {
                progress.set_message(format!("{} {}", scenario.name(), round + 1));
                let play = Play::new(lab, load, operator, round);
                let (span, marks) = play.play(scenario).await?;
                let repeat = repeat(load, span, marks);
                count_seats(load, operator, seats).await?;
                load.record.forget_before(load::now());
                progress.inc(1);
                Ok(repeat)
            };
            self.play_repeats(scenario, load, limits, played, once).await?;
        }
        Ok(())
    }

    /// Reports what was played, and then how the drill `ended`.
    async fn tell(
        &self,
        call: &Call,
        drilled: Drilled,
        played: Played,
        ended: Result<(), Failure>,
    ) -> Result<Exit, Failure> {
        let report = &Report {
            installation: drilled.installation,
            version: version::TEXT.as_str(),
            engine: drilled.engine,
            repeats: self.repeat.into(),
            scenarios: played.scenarios,
            not_played: played.not_played,
            history_broken: history(call).await,
            seconds: load::now().since(drilled.began).as_secs(),
        };
        call.console.result(report, |page| report.show(page))?;
        if let Some(file) = &self.html {
            let html = page::render(report);
            files::write("report", file, html.as_bytes(), Access::Shared, Existing::Replace)?;
            call.console.note(format_args!("HTML report: {}", file.display()));
        }
        ended?;
        // Whoever names a scenario relies on it.
        if let (false, Some(not)) = (self.scenario.is_empty(), report.not_played.first()) {
            return Err(Failure::failed(format!("{} was not run: {}", not.scenario, not.why)));
        }
        Ok(if report.holds() { Exit::Done } else { Exit::Broken })
    }
}

/// What is drilled, asked while it is well.
struct Drilled {
    installation: String,
    engine: String,
    began: Moment,
}

impl Drilled {
    async fn now(installation: String, operator: &Target) -> Result<Self, Failure> {
        Ok(Self { installation, engine: engine(operator).await?, began: load::now() })
    }
}

fn repeat(load: &Load, span: Span, marks: Vec<Mark>) -> Repeat {
    let span_ms = millis(span.to.since(span.from));
    let step_ms = (span_ms / BARS_MAX).max(STEP_MIN);
    let step = Duration::from_millis(step_ms);
    Repeat {
        felt: load.record.felt(span),
        marks,
        span_ms,
        step_ms,
        grants: load.record.pulse(Kind::Grant, span, step),
        renewals: load.record.pulse(Kind::Renewal, span, step),
    }
}

/// Waits until the cluster can serve without `node`.
async fn until_may_stop(operator: &Target, node: u64, wait: Duration) -> Result<(), Failure> {
    let connection = Connection::to(operator.clone()).await?;
    let answer = may_stop::ask(&connection, &operator.nodes, node, wait, |_| {}).await?;
    if answer.may_stop {
        return Ok(());
    }
    Err(Failure::failed(format!("node-{node} may not stop: {}", answer.reasons.join("; ")))
        .next("`trine cluster doctor` says what is wrong"))
}

/// Lets another node lead, and marks it.
async fn hand_over(operator: &Target, marks: &mut Marks) -> Result<(), Failure> {
    marks.add(load::now(), "leadership is transferred");
    let connection = Connection::to(operator.clone()).await?;
    let moved = connection.operator().transfer_leader(None).await;
    let moved = moved.map_err(|error| connection.failed(&error))?;
    marks.add(load::now(), format_args!("node-{} leads", moved.leader));
    Ok(())
}

/// The drill counts every seat: one that somebody else holds would count as lost.
async fn require_no_seats_held(operator: &Target) -> Result<(), Failure> {
    match Connection::to(operator.clone()).await?.listed_seats(lab::PRODUCT).await?.len() {
        0 => Ok(()),
        taken => Err(Failure::failed(format!(
            "{} of the lab's product are held, and the drill needs all seats free",
            seats(taken as u64)
        ))
        .next("`lab exec client trine seats` lists the holders; `lab down` ends them too")),
    }
}

/// Exactly the seats of the license come out, and the ledger has those that are held.
async fn count_seats(load: &Load, operator: &Target, seats: &mut Seats) -> Result<(), Failure> {
    seats.lost += load.missing(operator.clone()).await?;
    let due = lab::SEATS - load.held();
    seats.came_out(load.fill(due + 1).await?, due);
    Ok(())
}

async fn engine(operator: &Target) -> Result<String, Failure> {
    let connection = Connection::to(operator.clone()).await?;
    let Some(first) = connection.target.nodes.first().cloned() else {
        return Ok(String::new());
    };
    let status = connection.operator().at(first).node_status().await;
    status.map(|status| status.engine).map_err(|error| connection.unread(&error))
}

/// Has the usage history counted anew. Gives what does not hold.
async fn history(call: &Call) -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let mut command = tokio::process::Command::new(program);
    command.args(["usage", "verify"]).kill_on_drop(true);
    for (flag, value) in [
        ("--host", call.global.host.clone().map(Into::into)),
        ("--context", call.global.context.clone().map(PathBuf::into_os_string)),
    ] {
        if let Some(value) = value {
            command.arg(flag).arg(value);
        }
    }
    match command.output().await {
        Ok(ended) if ended.status.success() => None,
        Ok(ended) => Some(String::from_utf8_lossy(&ended.stderr).trim().to_owned()),
        Err(error) => Some(format!("not verified: {error}")),
    }
}

fn progress(call: &Call, steps: usize) -> ProgressBar {
    let bar = ProgressBar::new(steps as u64).with_finish(ProgressFinish::AndClear);
    if call.console.json() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {msg}")
    {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(500));
    bar
}
