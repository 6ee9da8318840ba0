//! Takes a backup from a running cluster, or from the disk of a stopped node.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use admin::connection::Connection;
use admin::usage::source::Source;
use common::failure::Failure;
use futures_util::future::join_all;
use ledger::cluster::backup::{Front, Header};
use node::store::recovery::Recovery;
use node::store::salvage::Salvaged;
use sha2::{Digest as _, Sha256};
use trine_client::Endpoint;
use trine_os::user::User;
use wire::{v1, v2};

use super::contents::{Secrets, write_block};
use super::output::{Output, Unfinished};
use super::{ANSWER_MAX, Call, Included, tell_progress};
use crate::sealed::Lock;

/// How long nothing may come of a backup that is on its way.
const CHUNK_MAX: Duration = Duration::from_secs(30);

/// How long a node may take to send its recovery data.
const NODE_MAX: Duration = Duration::from_secs(10);

/// A backup that is being written.
pub(super) struct Taking<'a> {
    call: &'a Call,
    lock: &'a Lock,
    part: &'a Unfinished,
    output: Output<'a>,
    included: Included,
}

impl<'a> Taking<'a> {
    pub(super) fn new(
        call: &'a Call,
        lock: &'a Lock,
        part: &'a Unfinished,
    ) -> Result<Self, Failure> {
        Ok(Self { call, lock, part, output: part.seal(lock)?, included: Included::default() })
    }

    pub(super) fn finish(self) -> Result<Included, Failure> {
        self.part.finish(self.output).map(|()| self.included)
    }

    /// Writes `keys`, then streams the ledger and checks it on the way.
    pub(super) async fn ledger(
        &mut self,
        keys: &[u8],
        connection: &Connection,
    ) -> Result<Header, Failure> {
        let unwritten = self.part.unwritten();
        let chunks = connection.operator().backup().await;
        let mut chunks = chunks.map_err(|error| connection.failed(&error))?;
        self.output.write_all(keys).map_err(unwritten)?;
        let mut front: Option<Front> = None;
        let (mut checksum, mut arrived) = (Sha256::new(), 0_u64);
        loop {
            let next = tokio::time::timeout(CHUNK_MAX, chunks.message()).await;
            let next = next.map_err(|_| broken_off("timed out waiting for data"))?;
            let Some(chunk) = next.map_err(|status| broken_off(status.message()))? else { break };
            self.output.write_all(&chunk.bytes).map_err(unwritten)?;
            let Some(front) = &front else {
                front = Some(
                    Front::decode(&chunk.bytes).map_err(|error| broken_off(&error.to_string()))?,
                );
                continue;
            };
            checksum.update(&chunk.bytes);
            tell_progress(self.call, arrived, chunk.bytes.len() as u64, front.header.bytes);
            arrived += chunk.bytes.len() as u64;
        }
        let header =
            front.map(|front| front.header).ok_or_else(|| broken_off("no data was received"))?;
        if arrived != header.bytes || checksum.finalize()[..] != header.digest {
            return Err(broken_off(
                "the data received does not match the expected size or checksum",
            ));
        }
        Ok(header)
    }

    /// Adds the nodes' containers, the plan and the history.
    pub(super) async fn extras(
        &mut self,
        connection: &Connection,
        status: &v1::StatusReply,
    ) -> Result<(), Failure> {
        let members = status.nodes.iter().filter_map(|it| Endpoint::parse(&it.client_address).ok());
        let hosts = &connection.target.hosts;
        let others = members.filter(|member| !hosts.contains(member));
        let ask = |host: Endpoint| async move {
            let node = connection.operator().at(host);
            tokio::time::timeout(NODE_MAX, node.recovery()).await.ok()?.ok()
        };
        let replies = join_all(hosts.iter().cloned().chain(others).map(ask)).await;
        let mut replies: BTreeMap<u64, v2::GetRecoveryReply> =
            replies.into_iter().flatten().map(|reply| (reply.node, reply)).collect();
        replies.retain(|id, _| status.nodes.iter().any(|node| node.id == *id));
        let empty = replies.extract_if(.., |_, reply| reply.container.is_empty());
        self.included.lacks_recipients = empty.count() >= 2;
        let lacking = status.nodes.iter().filter(|node| !replies.contains_key(&node.id));
        for node in lacking.filter(|_| !replies.is_empty()) {
            let what = format!(
                "the backup lacks the container of node-{}: it does not answer at {}, or has no \
                 backup.recipients",
                node.id, node.client_address
            );
            self.warn(what, false);
        }
        // The plan that most nodes have, so that one node cannot substitute another.
        let plans = || replies.values().map(|reply| &reply.plan).filter(|plan| !plan.is_empty());
        let plan = plans().max_by_key(|plan| plans().filter(|other| other == plan).count());
        if let Some(reply) = replies.values().find(|reply| !self.is_for(&reply.recipients)) {
            let (node, keys) = (reply.node, reply.recipients.join(" or "));
            let what =
                format!("a restore also needs the key of {keys}, for node-{node}'s container");
            self.warn(what, false);
        }
        let containers = replies.values().map(|reply| hex::encode(&reply.container)).collect();
        self.write_secrets(&Secrets { containers, plan: plan.cloned() })?;
        self.history(connection).await
    }

    /// Copies the history. It reaches at least as far as the ledger that was read before.
    async fn history(&mut self, connection: &Connection) -> Result<(), Failure> {
        let mut written = Ok(());
        let copy = async {
            let none = v1::UsagePagesRequest { until_page: Some(0), ..Default::default() };
            let reply = connection.operator().usage_pages(none).await;
            let reach = reply.map_err(|error| connection.unread(&error))?.reach.unwrap_or_default();
            let own = Connection::patient(connection.target.clone(), ANSWER_MAX).await?;
            let take = |page: &[u8]| {
                written = write_block(&mut self.output, page).map_err(self.part.unwritten());
                written.as_ref().copied().map_err(|_| Failure::failed("the disk failed"))
            };
            Source::Cluster(Box::new(own)).each(reach.kept..reach.pages, take).await
        };
        match copy.await {
            Ok(()) => self.included.history = true,
            // The ledger is worth keeping without it.
            Err(failure) if written.is_ok() => {
                self.warn(
                    format!("the backup lacks the usage history: {}", failure.message()),
                    true,
                );
            }
            Err(_) => {}
        }
        written
    }

    /// Writes everything that a stopped node's data directory holds.
    pub(super) async fn disk(&mut self, data: &Path) -> Result<Header, Failure> {
        let unread = |error| Failure::reading("data directory", data, &error);
        let owner = User::owning(&data.metadata().map_err(unread)?).map(|user| user.uid);
        // The engine creates files when it opens, which the node could not use afterwards.
        if let Some(owner) = owner.filter(|it| Some(*it) != User::current().map(|user| user.uid)) {
            return Err(Failure::usage(format!("{} belongs to another user", data.display()))
                .next(format!("run this with sudo -u '#{owner}'")));
        }
        let salvaged = Salvaged::open(data).await.map_err(unread)?;
        let snapshot = salvaged.ledger.snapshot();
        let written = (snapshot.len() as u64, Sha256::digest(&snapshot).into());
        // The node may have stopped long ago.
        let taken = salvaged.ledger.wall().unwrap_or_else(|| self.call.world.wall_time());
        let header =
            Header::of(&salvaged.ledger.still(), written, taken, env!("CARGO_PKG_VERSION"));
        let header = header.ok_or_else(|| {
            Failure::refused("NOT_FORMED", format!("{} holds no formed cluster", data.display()))
        })?;
        for bytes in [header.encode(), snapshot] {
            self.output.write_all(&bytes).map_err(self.part.unwritten())?;
        }
        if let Some(damage) = &salvaged.damage {
            self.warn(format!("the log ends early: {damage}"), true);
        }
        let recovery = Recovery::read(data).ok().flatten();
        let containers = recovery.iter().map(|it| hex::encode(it.container())).collect();
        self.write_secrets(&Secrets { containers, plan: None })?;
        let copied = salvaged.each_page(|page| write_block(&mut self.output, page)).await;
        let lost =
            copied.map_err(|error| Failure::failed(format!("cannot copy the history: {error}")))?;
        if lost > 0 {
            self.warn(format!("{lost} pages of the history are missing, so it begins later"), true);
        }
        self.included.history = true;
        Ok(header)
    }

    fn write_secrets(&mut self, secrets: &Secrets) -> Result<(), Failure> {
        self.included.containers = secrets.containers.len();
        self.included.plan = secrets.plan.is_some();
        secrets.write(&mut self.output).map_err(self.part.unwritten())
    }

    /// Whether a key of this backup is among `recipients`.
    fn is_for(&self, recipients: &[String]) -> bool {
        matches!(self.lock, Lock::Recipients(ours) if ours.iter().any(|it| recipients.contains(&it.to_string())))
    }

    fn warn(&mut self, what: String, makes_incomplete: bool) {
        self.call.console.progress(format_args!("warning: {what}"));
        self.included.incomplete |= makes_incomplete;
        self.included.warnings.push(what);
    }
}

fn broken_off(why: &str) -> Failure {
    Failure::unreachable("NO_ANSWER", format!("the backup was interrupted: {why}"))
        .next("nothing was written; try again, and see `trine cluster status`")
}
