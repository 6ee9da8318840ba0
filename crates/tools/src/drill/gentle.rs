//! Drilling a cluster that others use: leadership is moved, nodes are restarted
//! by whoever may, and each step is asked for first.

use std::path::Path;
use std::time::Duration;

use admin::call::Call;
use admin::connection::{Connection, until_interrupted};
use admin::context::{Purpose, Target};
use common::exit::Exit;
use common::failure::Failure;
use trine_client::Endpoint;

use super::load::{self, Load};
use super::played::Played;
use super::record::{Marks, Span};
use super::report::{Repeat, Seats};
use super::scenario::Scenario;
use super::{Drill, Drilled, GENTLE_CROWD, Limits, hand_over, progress, repeat, until_may_stop};

/// How long it is watched after each step.
const WATCHED: Duration = Duration::from_secs(3);

/// A moment to let things settle.
const BREATH: Duration = Duration::from_secs(1);

/// How long a restarted node may take to be back.
const BACK_MAX: Duration = Duration::from_secs(300);

impl Drill {
    pub(super) async fn gently(
        &self,
        call: &Call,
        limits: &Limits,
        context: &Path,
    ) -> Result<Exit, Failure> {
        let mut call = call.clone();
        call.global.context = Some(context.to_owned());
        let chosen = if self.scenario.is_empty() { &Scenario::GENTLE[..] } else { &self.scenario };
        if let Some(rough) = chosen.iter().find(|chosen| !Scenario::GENTLE.contains(chosen)) {
            return Err(Failure::usage(format!(
                "{} is not safe on a shared cluster",
                rough.name()
            ))
            .next("run it in the lab: trine drill --lab"));
        }
        if self.yes && self.restart.is_none() && chosen.contains(&Scenario::RollingRestart) {
            return Err(Failure::usage("--yes disables the prompts to restart nodes manually")
                .next("give the command with --restart, or leave that scenario out: --scenario leader-moved"));
        }
        let operator = Target::resolve(&call.global, Purpose::Operator)?;
        let application = Target::resolve(&call.global, Purpose::Application)?;
        let product = self.product.as_deref().unwrap_or_default();
        let marks = Marks::from(load::now());
        let mut round = Round { drill: self, call: &call, operator: &operator, marks };
        round
            .consent(&format!(
                "{} seats of {product} are taken for the drill and released afterwards.",
                GENTLE_CROWD.seats()
            ))
            .await?;
        let drilled = Drilled::now(context.display().to_string(), &operator).await?;
        let load =
            Load::start(application, product, GENTLE_CROWD, self.vendor_root.as_deref()).await?;
        let mut played = Played::default();
        let ended = until_interrupted(round.play_all(chosen, &load, limits, &mut played)).await;
        load.stop().await;
        self.tell(&call, drilled, played, ended).await
    }
}

struct Round<'a> {
    drill: &'a Drill,
    call: &'a Call,
    operator: &'a Target,
    marks: Marks,
}

impl Round<'_> {
    async fn play_all(
        &mut self,
        chosen: &[Scenario],
        load: &Load,
        limits: &Limits,
        played: &mut Played,
    ) -> Result<(), Failure> {
        let drill = self.drill;
        // Where each step is asked for, the questions say how far it is.
        let steps = chosen.len() * usize::from(drill.repeat);
        let progress = drill.yes.then(|| progress(self.call, steps));
        for scenario in chosen {
            let once = async |_, seats: &mut Seats| {
                let repeat = self.once(*scenario, load, seats).await?;
                if let Some(bar) = &progress {
                    bar.inc(1);
                }
                Ok(repeat)
            };
            drill.play_repeats(*scenario, load, limits, played, once).await?;
        }
        Ok(())
    }

    async fn once(
        &mut self,
        scenario: Scenario,
        load: &Load,
        seats: &mut Seats,
    ) -> Result<Repeat, Failure> {
        tokio::time::sleep(BREATH).await;
        self.begin();
        self.play(scenario).await?;
        tokio::time::sleep(WATCHED).await;
        let span = Span { from: self.marks.began, to: load::now() };
        let repeat = repeat(load, span, std::mem::take(&mut self.marks.list));
        seats.lost += load.missing(self.operator.clone()).await?;
        load.record.forget_before(span.to);
        Ok(repeat)
    }

    fn begin(&mut self) {
        self.marks = Marks::from(load::now());
    }

    fn mark(&mut self, what: impl ToString) {
        self.marks.add(load::now(), what);
    }

    async fn play(&mut self, scenario: Scenario) -> Result<(), Failure> {
        match scenario {
            Scenario::LeaderMoved => self.move_leader().await,
            _ => self.restart_nodes().await,
        }
    }

    async fn move_leader(&mut self) -> Result<(), Failure> {
        self.consent("Leadership is transferred to another node; no request should fail.").await?;
        // Thinking it over is not part of what is measured.
        self.begin();
        hand_over(self.operator, &mut self.marks).await
    }

    /// Followers first, the leader last.
    async fn restart_nodes(&mut self) -> Result<(), Failure> {
        let connection = Connection::to(self.operator.clone()).await?;
        let status = connection.operator().status().await;
        let mut nodes = status.map_err(|error| connection.unread(&error))?.nodes;
        nodes.sort_by_key(|node| node.leader);
        for node in &nodes {
            until_may_stop(self.operator, node.id, BACK_MAX).await?;
            let host = node.client_address.rsplit_once(':').map_or("", |(host, _)| host);
            let before = self
                .process_at(&node.client_address)
                .await
                .map_err(|why| Failure::failed(format!("cannot query node-{}: {why}", node.id)))?;
            match &self.drill.restart {
                Some(template) => {
                    let command =
                        template.replace("{host}", host).replace("{node}", &node.id.to_string());
                    self.consent(&format!("node-{} is restarted: {command}", node.id)).await?;
                    self.mark(format_args!("node-{} is restarted", node.id));
                    run(&command).await?;
                }
                None => {
                    self.mark(format_args!("node-{} is to be restarted", node.id));
                    self.consent(&format!(
                        "Restart node-{} yourself now (systemctl restart trine-node on {host}); \
                         the drill waits until it is back.",
                        node.id
                    ))
                    .await?;
                }
            }
            self.wait_until_back(node, &before).await?;
            self.mark(format_args!("node-{} is back", node.id));
        }
        // The last node has caught up when another may stop.
        let Some(first) = nodes.first() else { return Ok(()) };
        until_may_stop(self.operator, first.id, BACK_MAX).await
    }

    /// Names the process that answers at a node's address.
    async fn process_at(&self, address: &str) -> Result<String, String> {
        let endpoint = Endpoint::parse(address).map_err(|error| error.to_string())?;
        let connection = Connection::to(self.operator.clone()).await;
        let connection = connection.map_err(|failure| failure.to_string())?;
        let status = connection.operator().at(endpoint).node_status().await;
        status.map(|status| status.process).map_err(|error| error.to_string())
    }

    /// Waits until another process than `before` runs as `node`: while the old one
    /// goes on, or none runs, the next must not be touched.
    async fn wait_until_back(&self, node: &wire::v1::Node, before: &str) -> Result<(), Failure> {
        let deadline = load::now() + BACK_MAX;
        loop {
            let missing = match self.process_at(&node.client_address).await {
                Ok(now) if now != before => return Ok(()),
                Ok(_) => "the old process is still running".to_owned(),
                Err(why) => why,
            };
            if load::now() >= deadline {
                return Err(Failure::failed(format!(
                    "node-{} was not restarted: {missing}",
                    node.id
                ))
                .next("fix that node before restarting any other"));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn consent(&self, what: &str) -> Result<(), Failure> {
        if self.drill.yes {
            return Ok(());
        }
        // Applications go on while somebody thinks it over.
        let (console, question) = (self.call.console, format!("{what} Continue?"));
        let asked = tokio::task::spawn_blocking(move || console.ask_whether(&question));
        if asked.await.map_err(Failure::failed)?.ok_or_else(nobody_to_ask)? {
            return Ok(());
        }
        Err(Failure::refused("NOT_WANTED", "nothing more was done"))
    }
}

fn nobody_to_ask() -> Failure {
    Failure::usage("each step needs confirmation, and there is no terminal")
        .next("add --yes, and --restart for restarts")
}

async fn run(command: &str) -> Result<(), Failure> {
    let mut shell = tokio::process::Command::new("sh");
    // What it says is no part of the report.
    shell.arg("-c").arg(command).stdout(std::io::stderr()).kill_on_drop(true);
    match shell.status().await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{command:?} ended with {status}")),
        Err(error) => Err(format!("{command:?}: {error}")),
    }
    .map_err(|what| Failure::failed(what).next("run it by hand until it works, then drill again"))
}
