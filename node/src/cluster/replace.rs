//! Replaces a member with a new node, one step for each call.
//!
//! Any leader can take the next step, and the command line calls until none is left:
//!
//! 1. The ledger records the pending replacement.
//! 2. Raft adds the new node as a learner. Once it has caught up, it replaces the old voter.
//! 3. The ledger records that the replacement is complete.
//!
//! Once the new node votes, the replacement cannot be undone, and the leader finishes it by itself.

mod step;

use std::sync::Arc;
use std::time::Duration;

use common::detail::Detail;
use ledger::Ledger;
use ledger::cluster::membership::Replacement;
use ledger::command::{
    AbandonReplacement, BeginReplacement, Command, FinishReplacement, Member, Outcome, Refusal,
};
use ledger::name::{Address, Subject};
use license::product::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{ChangeMembers, Instant as _, ServerState};
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use self::step::{LeaderView, Step};
use crate::base::outcome::NotAnswered;
use crate::cluster::bootstrap::{Bootstrapper, FormationError};
use crate::raft::{Endpoints, leader_transfer, membership};

/// A node counts as unresponsive if its last reply to the leader is older than this.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(3);

/// How often a leader checks for a replacement that it must finish by itself.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a step waits for a change of Raft's membership. The next call checks it again.
const CHANGE_WAIT_MAX: Duration = Duration::from_millis(1_200);

/// An operator's request to replace a node.
#[derive(Debug, Clone)]
pub(crate) struct Order {
    pub(crate) old: NodeId,
    pub(crate) new: NodeId,
    /// The new node's peer address. It is required to begin a replacement.
    pub(crate) peer: Option<Address>,
    /// Whether to undo the replacement instead of continuing it.
    pub(crate) undo: bool,
    pub(crate) by: Subject,
}

/// What a call did, or waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The name of the stage, for scripts. See cluster.proto.
    pub(crate) stage: &'static str,
    /// A description for the operator.
    pub(crate) detail: String,
    /// Whether nothing is left to do.
    pub(crate) ended: bool,
}

/// Why no step was taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplaceError {
    /// A problem that the operator must fix first.
    #[error("{0}")]
    Blocked(String),
    #[error("{0}")]
    Refused(Refusal),
    /// The new node did not present a valid container.
    #[error(transparent)]
    Container(#[from] FormationError),
    /// The ledger could not be read, or a command got no definite result.
    #[error(transparent)]
    NotAnswered(#[from] NotAnswered),
}

/// Executes the steps of node replacements, one at a time.
#[derive(Default)]
pub(crate) struct Replacer {
    /// The new node that was unresponsive at the last step, and since when. The lock also keeps a
    /// forward step and an undo step from interleaving.
    unresponsive: Mutex<Option<(NodeId, Instant)>>,
}

impl Replacer {
    /// Takes the next step. This node must be the leader.
    ///
    /// # Errors
    /// [`ReplaceError`]. Earlier steps remain in effect, and the call can be repeated.
    pub(crate) async fn step(
        &self,
        bootstrapper: &Bootstrapper,
        order: &Order,
    ) -> Result<Progress, ReplaceError> {
        let mut unresponsive = self.unresponsive.lock().await;
        let (_, mut view) =
            bootstrapper.service.read(|ledger| ledger_view(ledger, order.old, order.new)).await?;
        add_raft_state(bootstrapper, &mut view);
        let (old, new) = (order.old.0, order.new.0);
        let next =
            if order.undo { step::back(&view, old, new) } else { step::forward(&view, old, new) };
        tracing::info!(old = %order.old, new = %order.new, by = %order.by, step = ?next, "replacing a node");
        let is_unresponsive = matches!(next, Step::NeedNewcomer { .. });
        let known = unresponsive.take().filter(|(node, _)| *node == order.new);
        if is_unresponsive {
            let (_, since) = *unresponsive.insert(known.unwrap_or((order.new, Instant::now())));
            if since.elapsed() <= ANSWER_AGE_MAX {
                // The node may have been added only a moment ago.
                let detail = format!("{} has not answered yet", order.new);
                return Ok(Progress { stage: "catching-up", detail, ended: false });
            }
        }
        execute_step(bootstrapper, order, &view, next).await
    }
}

/// Finishes replacements that can no longer be undone, even if the command line was interrupted or
/// the leader has changed. Never returns.
pub(crate) async fn finish_abandoned(bootstrapper: Arc<Bootstrapper>, replacer: Arc<Replacer>) {
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        poll.tick().await;
        let Some(order) = irreversible_pending(&bootstrapper) else { continue };
        if let Err(error) = replacer.step(&bootstrapper, &order).await {
            tracing::info!(%error, old = %order.old, new = %order.new, "node replacement is waiting");
        }
    }
}

/// Returns the pending replacement if this node leads and it can no longer be undone.
fn irreversible_pending(bootstrapper: &Bootstrapper) -> Option<Order> {
    if bootstrapper.raft.server_metrics().borrow_watched().state != ServerState::Leader {
        return None;
    }
    let (pending, view) = pending(bootstrapper)?;
    step::irreversible_replacement(&view)?;
    let (old, new) = (pending.old, pending.new.node);
    Some(Order { old, new, peer: None, undo: false, by: pending.by })
}

/// Describes the next step of the pending replacement, if any, without taking it. The result is
/// accurate only on the leader.
pub(crate) fn under_way(bootstrapper: &Bootstrapper) -> Option<Progress> {
    let (pending, view) = pending(bootstrapper)?;
    let (old, new) = (pending.old, pending.new.node);
    let (stage, detail) = step::forward(&view, old.0, new.0).describe(old, new);
    Some(Progress { stage, detail, ended: false })
}

/// Returns the pending replacement, if any, and this node's view of the cluster.
fn pending(bootstrapper: &Bootstrapper) -> Option<(Replacement, LeaderView)> {
    let (pending, mut view) = bootstrapper.service.peek(|ledger| {
        let pending = ledger.charter()?.replacement.clone()?;
        let view = ledger_view(ledger, pending.old, pending.new.node);
        Some((pending, view))
    })?;
    add_raft_state(bootstrapper, &mut view);
    Some((pending, view))
}

fn ledger_view(ledger: &Ledger, old: NodeId, new: NodeId) -> LeaderView {
    let members = ledger.members().into_iter().map(|member| (member.node.0, member.live));
    let mut view = LeaderView { members: members.collect(), ..LeaderView::default() };
    if let Some(charter) = ledger.charter() {
        view.departed = [old, new].map(|node| membership::departure(charter, node));
        let pending = charter.replacement.as_ref();
        view.pending = pending.map(|pending| (pending.old.0, pending.new.node.0));
    }
    view
}

fn add_raft_state(bootstrapper: &Bootstrapper, view: &mut LeaderView) {
    let metrics = bootstrapper.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = &metrics.membership_config;
    let index = |log_id: Option<crate::raft::LogId>| log_id.map_or(0, |log_id| log_id.index);
    view.leader = bootstrapper.node.0;
    // This node is taking the step, so it is live even without a recent heartbeat.
    if let Some(is_live) = view.members.get_mut(&view.leader) {
        *is_live = true;
    }
    view.voters = membership.membership().get_joint_config().clone();
    view.nodes = membership.membership().nodes().map(|(id, _)| *id).collect();
    view.membership_index = index(*membership.log_id());
    view.committed_index = index(metrics.cluster_committed);
    view.last_index = metrics.last_log_index.unwrap_or(0);
    let answers = metrics.heartbeat.iter().flatten();
    let answering = answers
        .filter(|(_, last)| last.as_ref().is_some_and(|at| at.elapsed() <= ANSWER_AGE_MAX))
        .map(|(node, _)| *node);
    view.answering = answering.collect();
    let matched = metrics.replication.iter().flatten();
    view.matched = matched.map(|(node, log_id)| (*node, index(*log_id))).collect();
}

async fn execute_step(
    bootstrapper: &Bootstrapper,
    order: &Order,
    view: &LeaderView,
    step: Step,
) -> Result<Progress, ReplaceError> {
    let (old, new) = (order.old, order.new);
    let (stage, detail) = step.describe(old, new);
    let blocked = |what: String| Err(ReplaceError::Blocked(what));
    let under_way = |detail| Ok(Progress { stage, detail, ended: false });
    let ended = |detail| Ok(Progress { stage, detail, ended: true });
    match step {
        Step::Done if order.undo => {
            let (stage, detail) = Step::Abandon.describe(old, new);
            Ok(Progress { stage, detail, ended: true })
        }
        Step::Done => ended(detail),
        Step::TooLate if view.departed[0].is_some() => blocked(format!(
            "too late to undo: {new} has replaced {old}; to remove {new}, replace it with another \
             node"
        )),
        Step::TooLate => blocked(format!(
            "too late to undo: {new} votes already; finish with `trine cluster replace {} {}`, \
             then replace {new} with another node",
            old.0, new.0
        )),
        Step::Begin => begin(bootstrapper, order, view).await,
        Step::Finish => {
            let by = order.by.clone();
            submit(bootstrapper, Command::FinishReplacement(FinishReplacement { old, new, by }))
                .await?;
            let (stage, detail) = Step::Done.describe(old, new);
            Ok(Progress { stage, detail, ended: true })
        }
        Step::Abandon => abandon(bootstrapper, order).await,
        Step::NeedSurvivor { .. } => blocked(detail),
        Step::HandOver { to } => {
            let (raft, service) = (&bootstrapper.raft, &bootstrapper.service);
            match leader_transfer::transfer_leadership(raft, service, Some(to)).await {
                Ok(_) => under_way(detail),
                Err(why) => under_way(format!("{detail}: {why}")),
            }
        }
        Step::Teach => {
            let endpoints = pending_endpoints(bootstrapper)?;
            wait_for_change(bootstrapper.raft.add_learner(new.0, endpoints, false)).await;
            under_way(detail)
        }
        Step::Switch { voters } => {
            wait_for_change(bootstrapper.raft.change_membership(voters, false)).await;
            under_way(detail)
        }
        Step::Dismiss => {
            let dismissed = ChangeMembers::RemoveNodes([new.0].into());
            let is_gone =
                wait_for_change(bootstrapper.raft.change_membership(dismissed, false)).await;
            // Abandon in the same step. Otherwise a concurrent forward step would add the learner
            // again.
            if is_gone && view.pending == Some((old.0, new.0)) {
                return abandon(bootstrapper, order).await;
            }
            under_way(detail)
        }
        Step::Wait { .. } | Step::NeedNewcomer { .. } | Step::Settle => under_way(detail),
    }
}

/// Records in the ledger that the replacement is canceled.
async fn abandon(bootstrapper: &Bootstrapper, order: &Order) -> Result<Progress, ReplaceError> {
    let Order { old, new, ref by, .. } = *order;
    let abandon = AbandonReplacement { old, new, by: by.clone() };
    submit(bootstrapper, Command::AbandonReplacement(abandon)).await?;
    let (stage, detail) = Step::Abandon.describe(old, new);
    Ok(Progress { stage, detail, ended: true })
}

/// Verifies the new node's container, and records the replacement in the ledger.
async fn begin(
    bootstrapper: &Bootstrapper,
    order: &Order,
    view: &LeaderView,
) -> Result<Progress, ReplaceError> {
    let (old, new) = (order.old, order.new);
    // Check the ledger's rules first, so that a refusal does not depend on reaching the new node.
    let allowed = bootstrapper.service.peek(|ledger| ledger.may_replace(old, new));
    if allowed.is_err() && bootstrapper.service.peek(|ledger| is_swapped(ledger, old, new)) {
        return Err(ReplaceError::Blocked(format!(
            "{new} is a member and {old} is not: name the member to replace first: `trine cluster \
             replace {} {}`",
            new.0, old.0
        )));
    }
    allowed.map_err(ReplaceError::Refused)?;
    bootstrapper.service.peek(|ledger| check_shares(ledger, old))?;
    let under_way_already = bootstrapper
        .service
        .peek(|ledger| ledger.charter().and_then(|charter| charter.replacement.clone()));
    let peer = match (&order.peer, under_way_already) {
        (Some(peer), _) => peer.clone(),
        (None, Some(other)) => other.peer,
        (None, None) => {
            return Err(ReplaceError::Blocked(Detail::NoPeerAddress.tag(format!(
                "no replacement of {old} is under way: to begin one, give the peer address of \
                 {new} with --at HOST:PORT"
            ))));
        }
    };
    let stay = view.survivors(old.0).collect::<Vec<_>>();
    let through = if bootstrapper.node == old { &stay[..] } else { &[] };
    let (request, client) = bootstrapper.fetch_new_container(new, peer.as_str(), through).await?;
    let client = Address::parse(&client).map_err(|invalid| {
        ReplaceError::Blocked(format!("{new} reports an invalid client address: {invalid}"))
    })?;
    let new_member = Member { node: new, container: request.identity().clone() };
    let by = order.by.clone();
    let begin = BeginReplacement { old, new: new_member, peer, client, by };
    submit(bootstrapper, Command::BeginReplacement(begin)).await?;
    let detail = format!("{new} will replace {old}");
    Ok(Progress { stage: "begun", detail, ended: false })
}

/// Refuses to replace a live node if a license would be left with fewer than two of its three
/// shares. A dead node may be replaced, because its share is lost anyway.
fn check_shares(ledger: &Ledger, old: NodeId) -> Result<(), ReplaceError> {
    let is_live = ledger.members().iter().any(|member| member.node == old && member.live);
    let ending = ledger.would_end_without(old);
    let Some(license) = ending.first().filter(|_| is_live) else { return Ok(()) };
    let what = match ending.len() {
        1 => license.to_string(),
        count => format!("{count} licenses"),
    };
    Err(ReplaceError::Blocked(format!(
        "{what} would stop serving: {old} has one of the two remaining shares. Repair the third \
         first (`trine license repair {license}`), or have the license reissued if that share was \
         withdrawn; or stop {old} and accept the loss of its share"
    )))
}

/// Returns whether the operator swapped the ids: `old` was never a member, and `new` is one.
fn is_swapped(ledger: &Ledger, old: NodeId, new: NodeId) -> bool {
    ledger.charter().is_some_and(|charter| charter.member(new).is_some() && !charter.knew(old))
}

async fn submit(bootstrapper: &Bootstrapper, command: Command) -> Result<(), ReplaceError> {
    match bootstrapper.service.submit_here(command).await?.outcome {
        Outcome::Refused(refusal) => Err(ReplaceError::Refused(refusal)),
        _ => Ok(()),
    }
}

fn pending_endpoints(bootstrapper: &Bootstrapper) -> Result<Endpoints, ReplaceError> {
    let pending = bootstrapper.service.peek(|ledger| {
        let replacement = ledger.charter()?.replacement.as_ref()?;
        let (peer, client) = (replacement.peer.to_string(), replacement.client.to_string());
        Some(Endpoints { peer, client })
    });
    pending.ok_or_else(|| {
        ReplaceError::Blocked("the replacement has just ended; see `trine cluster status`".into())
    })
}

/// Waits up to [`CHANGE_WAIT_MAX`] for a membership change, and returns whether it succeeded. The
/// next step sees a change that completes later.
async fn wait_for_change<T, E: std::fmt::Display>(
    changing: impl Future<Output = Result<T, E>>,
) -> bool {
    match tokio::time::timeout(CHANGE_WAIT_MAX, changing).await {
        Ok(Ok(_)) => return true,
        Ok(Err(error)) => tracing::info!(%error, "the membership is not changed yet"),
        Err(_) => tracing::debug!("the membership change is still in progress"),
    }
    false
}
