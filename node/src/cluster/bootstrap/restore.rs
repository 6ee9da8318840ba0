//! Starts a restore, in which the configured members form the backup's cluster again.

use std::time::Duration;

use ledger::Ledger;
use ledger::cluster::backup::{Front, Header};
use ledger::command::{
    Command, Member, Outcome, Refusal, Reply, Restore, RestorePlan, RestoreRefusal,
};
use ledger::name::Subject;
use license::product::ClusterId;

use super::{Bootstrapper, FormationError, MEMBER_WAIT_MAX, retry_until_all_up};

/// An operator's request to restore a backup.
pub(crate) struct RestoreOrder {
    /// The backup's header and its checksum, as stored.
    pub(crate) front: Vec<u8>,
    /// The length of the grant freeze after the restore, in milliseconds.
    pub(crate) quiet_ms: u64,
    /// The new restore epoch. `None` derives it from this node's clock.
    pub(crate) epoch: Option<u64>,
    /// The operator.
    pub(crate) by: Subject,
}

/// A restore that has begun, and waits for the parts of the backup.
pub(crate) struct StartedRestore {
    pub(crate) reply: Reply,
    pub(crate) plan: RestorePlan,
    /// The first part that has not arrived, as far as this node knows.
    pub(crate) next_part: u32,
}

impl Bootstrapper {
    /// Begins a restore, or resumes one of the same backup into the same containers.
    ///
    /// # Errors
    /// [`FormationError`]. This step never forms the cluster.
    pub(crate) async fn begin_restore(
        &self,
        order: RestoreOrder,
    ) -> Result<StartedRestore, FormationError> {
        let Front { header, .. } = Front::decode(&order.front)?;
        if let Some(cluster) = self.service.peek(|ledger| ledger.charter().map(|c| c.cluster)) {
            let formed = Box::new(RestoreRefusal::Formed { cluster });
            return Err(FormationError::Refused(Refusal::Restore(formed)));
        }
        if !self.fencing.cleared_within(MEMBER_WAIT_MAX).await {
            return Err(FormationError::NotCleared);
        }
        retry_until_all_up(|| self.require_unformed(header.cluster)).await?;
        let members = self.members(header.cluster).await?;
        if super::mismatched_activation(&members).is_some() {
            // The backup's activation id is not known here, and need not be the majority's.
            let act = |it: &Member| format!("{} has {}", it.node, it.container.act().0);
            return Err(FormationError::Containers(format!(
                "their activation ids differ ({}): keep every container that came from the old \
                 cluster, and start each other node with an empty data directory and `act` set to \
                 that container's id",
                members.iter().map(act).collect::<Vec<_>>().join(", ")
            )));
        }
        let mut plan = RestorePlan {
            backup: header.digest,
            bytes: header.bytes,
            cluster: header.cluster,
            epoch: self.epoch(&header, &order).await?,
            quiet_ms: order.quiet_ms,
            ca: self.ca.der().to_vec(),
            members,
            by: order.by,
        };
        if let (None, Some((underway, _))) = (order.epoch, self.underway()) {
            // A resumed restore keeps its epoch, although the clock and the random part now differ.
            let same = RestorePlan { epoch: underway.epoch, ..plan.clone() };
            if same == underway {
                plan = same;
            }
        }
        self.start_raft().await?;
        let reply = self.submit_first(Command::Restore(Restore::Begin(plan.clone()))).await?;
        if let Outcome::Refused(refusal) = reply.outcome {
            return Err(FormationError::Refused(refusal));
        }
        let arrived = self.underway().filter(|(underway, _)| *underway == plan);
        Ok(StartedRestore { reply, plan, next_part: arrived.map_or(0, |(_, next)| next) })
    }

    /// Returns the new restore epoch, a number that increases with each restore so that no fencing
    /// token is issued twice.
    async fn epoch(&self, header: &Header, order: &RestoreOrder) -> Result<u64, FormationError> {
        let lowest = header.lowest_epoch();
        match order.epoch {
            Some(asked) if asked < lowest => Err(FormationError::EpochTooLow { asked, lowest }),
            Some(asked) => Ok(asked),
            None => {
                if header.is_of_this_second(self.clock.wall()) {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                let mut random = [0; 8];
                self.entropy.fill(&mut random);
                let next = header.next_epoch(self.clock.wall(), u64::from_le_bytes(random));
                // This clock may be behind the one that chose the epoch of an earlier attempt.
                Ok(next.max(self.service.peek(Ledger::epoch)))
            }
        }
    }

    /// Returns the plan and the next part number of the restore in progress in this node's ledger.
    fn underway(&self) -> Option<(RestorePlan, u32)> {
        self.service.peek(|ledger| ledger.restoring().map(|(plan, next)| (plan.clone(), next)))
    }

    /// Checks that the other members are unformed and run this version.
    ///
    /// Initializing Raft would cut off a node that has its own log. Another version could build a
    /// different ledger from the same backup.
    async fn require_unformed(&self, cluster: ClusterId) -> Result<(), FormationError> {
        let ours = env!("CARGO_PKG_VERSION");
        for (node, endpoints) in
            self.roster.configured().iter().filter(|(node, _)| *node != self.node)
        {
            let missing = |reason: String| FormationError::MemberMissing {
                node: *node,
                address: endpoints.peer.clone(),
                reason,
            };
            let mut client = self
                .peers
                .calls(node.0)
                .ok_or_else(|| missing("it is not in this node's config".to_owned()))?;
            let request = wire::peer::ContainerRequest { cluster: cluster.0.to_vec() };
            let reply = tokio::time::timeout(MEMBER_WAIT_MAX, client.container(request))
                .await
                .map_err(|_| missing("no answer in time".to_owned()))?
                .map_err(|status| missing(status.message().to_owned()))?
                .into_inner();
            if reply.formed {
                return Err(FormationError::MemberFormed { node: *node });
            }
            if reply.version != ours {
                let (theirs, ours) = (reply.version, ours.to_owned());
                return Err(FormationError::OtherVersion { node: *node, theirs, ours });
            }
        }
        Ok(())
    }
}
