//! Restoring a backup into an unformed cluster, in a new epoch.
//!
//! Anything that happened after the backup is lost, and the restored cluster must not conflict with
//! it. Fencing tokens therefore resume above any that the old cluster could have issued, and grants
//! are frozen until any lease that it could have granted has ended.

use license::product::NodeId;
use sha2::{Digest, Sha256};

use crate::cluster::freeze::FreezeLengths;
use crate::cluster::member::common_activation_id;
use crate::cluster::membership::{Departure, Retired, Superseded, ca_digest};
use crate::command::{
    GenesisRefusal, Refusal, Restore, RestoreFinish, RestorePart, RestorePlan, RestoreRefusal,
};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{CA_BYTES_MAX, DEPARTED_MAX, EPOCH_MAX, RESTORE_BYTES_MAX, TOKENS_PER_EPOCH};
use crate::state::codec::CodecError;
use crate::state::index::Index;
use crate::state::{Restored, Revision, State};
use crate::time::{ClusterTime, Ttl};

impl Ledger {
    pub(crate) fn restore_step(
        &mut self,
        step: &Restore,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let result = match step {
            Restore::Begin(plan) => self.begin_restore(plan),
            Restore::Part(part) => self.store_part(part),
            Restore::Finish(finish) => self.finish_restore(finish, entry),
        };
        result.map_err(|refusal| Refusal::Restore(Box::new(refusal)))
    }

    fn begin_restore(&mut self, plan: &RestorePlan) -> Result<(), RestoreRefusal> {
        self.require_unformed()?;
        let RestorePlan { bytes, epoch, quiet_ms, members, ca, .. } = plan;
        if !(1..=RESTORE_BYTES_MAX).contains(bytes) {
            return Err(RestoreRefusal::Size { bytes: *bytes });
        }
        if *epoch > EPOCH_MAX {
            return Err(RestoreRefusal::EpochTooHigh { asked: *epoch, highest: EPOCH_MAX });
        }
        // A node that misses the later entries keeps this attempt's epoch permanently, and would
        // treat any lower epoch as older (S21).
        let begun = self.epoch();
        if *epoch < begun {
            return Err(RestoreRefusal::EpochBelowBegun { begun, asked: *epoch });
        }
        if *quiet_ms > Ttl::MILLIS_MAX {
            let longest_ms = Ttl::MILLIS_MAX;
            return Err(RestoreRefusal::QuietTooLong { quiet_ms: *quiet_ms, longest_ms });
        }
        if ca.len() > CA_BYTES_MAX {
            let (length, limit) = (ca.len() as u64, CA_BYTES_MAX as u64);
            return Err(RestoreRefusal::CaTooLong { length, limit });
        }
        if common_activation_id(members).is_none() {
            let detail = GenesisRefusal::NotThree.to_string();
            return Err(RestoreRefusal::Damaged { detail });
        }
        self.state.scalars.epoch = *epoch;
        // The same plan again is a retry, which keeps the parts received so far.
        if self.state.scalars.restoring.as_ref() != Some(plan) {
            self.drop_restore();
            self.state.scalars.restoring = Some(plan.clone());
        }
        Ok(())
    }

    fn store_part(&mut self, part: &RestorePart) -> Result<(), RestoreRefusal> {
        self.require_unformed()?;
        let plan = self.plan(&part.backup)?;
        if plan.part_bytes(part.number) != Some(part.bytes.0.len()) {
            return Err(RestoreRefusal::PartWrong { number: part.number });
        }
        self.state.parts.insert(part.number, part.bytes.clone());
        Ok(())
    }

    /// Completes a restore atomically. If the backup is invalid, the cluster stays unformed, and
    /// the parts are dropped so that another backup can be tried.
    fn finish_restore(
        &mut self,
        finish: &RestoreFinish,
        entry: &mut Entry,
    ) -> Result<(), RestoreRefusal> {
        // Finishing the same backup again is a retry.
        if self.state.scalars.restored.as_ref().is_some_and(|done| done.backup == finish.backup) {
            return Ok(());
        }
        self.require_unformed()?;
        let plan = self.plan(&finish.backup)?.clone();
        let missing = u64::from(plan.parts()).saturating_sub(self.state.parts.len());
        if missing > 0 {
            let missing = u32::try_from(missing).unwrap_or(u32::MAX);
            return Err(RestoreRefusal::Incomplete { missing });
        }
        match self.decode_backup(&plan) {
            Ok(backup) => {
                let by = plan.by.clone();
                self.adopt(backup, plan);
                entry.switch_epoch(&self.state);
                let supplied = self.state.tagged.history_supplied.remove(&());
                let parts = supplied.map(|_| self.state.history_parts.clone());
                self.resume_history(entry);
                for (page, part) in parts.iter().flat_map(|parts| parts.iter()) {
                    self.state.history_parts.insert(*page, part.clone());
                }
                self.record_level_change(&by, "restore", String::new(), entry);
                Ok(())
            }
            Err(refusal) => {
                self.drop_restore();
                Err(refusal)
            }
        }
    }

    /// Decodes the backup from its parts, and checks that it may be restored under `plan`.
    fn decode_backup(&mut self, plan: &RestorePlan) -> Result<Self, RestoreRefusal> {
        let damaged = |detail: String| RestoreRefusal::Damaged { detail };
        // Each part is freed once it is appended, so the backup is not in memory twice.
        let mut bytes = Vec::new();
        for part in std::mem::take(&mut self.state.parts).into_values() {
            bytes.extend_from_slice(&part.0);
        }
        if Sha256::digest(&bytes)[..] != plan.backup {
            return Err(damaged("its parts do not add up to what was announced".to_owned()));
        }
        let backup = Self::restore(&bytes).map_err(|error| match error {
            // A build that supports this level may accept the backup. This one cannot check it, so
            // it adopts the level, which makes the node stop (S22). See `is_within_reach`.
            CodecError::Level { found, .. } => {
                self.state.scalars.level = found;
                damaged(error.to_string())
            }
            // The advice in the full message applies only to a node's own snapshots.
            CodecError::Damaged { detail, .. } => damaged(detail),
            other => damaged(other.to_string()),
        })?;
        let charter = backup
            .charter()
            .ok_or_else(|| damaged("it is of a cluster that was never formed".to_owned()))?;
        if charter.cluster != plan.cluster {
            let (said, found) = (plan.cluster, charter.cluster);
            return Err(RestoreRefusal::OtherCluster { said, found });
        }
        let is_retired = |node: &NodeId| charter.retired.contains_key(node);
        if let Some(node) = plan.members.iter().map(|member| member.node).find(is_retired) {
            return Err(RestoreRefusal::Retired { node });
        }
        // Only its original node may reuse a container, because proofs of possession and heartbeats
        // are identified by both node and container.
        for member in &plan.members {
            let (node, container) = (member.node, member.container.serial());
            if let Some(owner) = charter.owner_of(container).filter(|owner| *owner != node) {
                return Err(RestoreRefusal::ContainerOfAnother { node, container, owner });
            }
        }
        // The new epoch must be above every token in the backup, whatever its own epoch is (S5).
        let highest = backup.epoch().max(backup.last_token() / TOKENS_PER_EPOCH);
        if plan.epoch <= highest {
            return Err(RestoreRefusal::EpochNotAbove { backup: highest, asked: plan.epoch });
        }
        // The restore may retire three members, one joining node and three containers.
        if charter.gone() + 7 > DEPARTED_MAX {
            return Err(RestoreRefusal::TooManyGone { limit: DEPARTED_MAX });
        }
        // Level-1 builds do not check this, so for their backups the leader does, before
        // it proposes this step: see `Still::check_restore`.
        if backup.level() >= Level::TWO {
            backup.state.verify_licenses().map_err(damaged)?;
        }
        Ok(backup)
    }

    /// Replaces the state with that of the backup.
    ///
    /// It keeps the cluster's identity, the licenses, the leases with their tokens and deadlines,
    /// the queues, the bearer tokens, cluster time and the date. As in any outage, the clocks have
    /// not advanced since the backup, so no lease expires because of the restore.
    ///
    /// It resets the epoch, the members, the proofs of possession and the term signatures. The
    /// nodes are new processes, perhaps with new containers, and must prove their shares again.
    fn adopt(&mut self, backup: Self, plan: RestorePlan) {
        let FreezeLengths { longest_ms, mut shorter } = backup.freeze_lengths(backup.level());
        if plan.quiet_ms != longest_ms {
            // The operator has chosen a length, which applies to every product.
            shorter.clear();
        }
        let Self { mut state, index } = backup;
        drop(index);
        let current = &self.state.scalars;
        let scalars = &mut state.scalars;
        scalars.clock = scalars.clock.max(current.clock);
        (scalars.term, scalars.applied) = (current.term, current.applied);
        (scalars.term_since, scalars.members_since) = (scalars.clock, scalars.clock);
        scalars.epoch = plan.epoch;
        // Epochs are at least a second apart, and no cluster grants `TOKENS_PER_EPOCH` seats in a
        // second. So this exceeds every token of the lost history and of earlier restores (S5).
        scalars.last_token = scalars.last_token.max(plan.epoch * TOKENS_PER_EPOCH);
        // The checkpoints refer to indexes of the old log.
        scalars.checkpoints.clear();
        scalars.restored = Some(Restored {
            backup: plan.backup,
            from: scalars.clock,
            quiet_until: scalars.clock.plus_millis(plan.quiet_ms),
        });
        state.forget_freeze();
        state.await_applications(plan.quiet_ms);
        for (product, freeze_ms) in shorter {
            state
                .tagged
                .product_freezes
                .insert(product, state.scalars.clock.plus_millis(freeze_ms));
        }
        clear_heartbeats(&mut state, &plan);
        replace_membership(&mut state, plan);
        reset_share_proofs(&mut state);
        self.index = Index::of(&state);
        self.state = state;
        self.note_loss(None);
    }

    fn require_unformed(&self) -> Result<(), RestoreRefusal> {
        match self.charter() {
            Some(charter) => Err(RestoreRefusal::Formed { cluster: charter.cluster }),
            None => Ok(()),
        }
    }

    fn plan(&self, backup: &[u8; 32]) -> Result<&RestorePlan, RestoreRefusal> {
        let plan = self.state.scalars.restoring.as_ref();
        plan.filter(|plan| plan.backup == *backup).ok_or(RestoreRefusal::NotBegun)
    }

    fn drop_restore(&mut self) {
        self.state.scalars.restoring = None;
        self.state.parts = Default::default();
    }
}

/// Clears the members' old heartbeat data, which does not describe the new processes. A member with
/// the same container keeps its counter, so that its old heartbeats cannot be replayed.
fn clear_heartbeats(state: &mut State, plan: &RestorePlan) {
    let known = state.scalars.charter.iter().flat_map(|charter| &charter.members);
    let former_members: Vec<NodeId> =
        known.filter(|member| !plan.members.contains(member)).map(|member| member.node).collect();
    for node in former_members {
        state.last_heartbeat.remove(&node);
    }
    let nodes: Vec<NodeId> = state.last_heartbeat.iter().map(|(node, _)| *node).collect();
    for node in nodes {
        state.last_heartbeat.update(&node, |last_heartbeat| {
            last_heartbeat.heard = ClusterTime(0);
            last_heartbeat.applied = 0;
            last_heartbeat.checkpoint = Default::default();
        });
    }
}

/// Makes the plan's nodes and CA those of the cluster. Former members that are not in the plan are
/// retired permanently.
fn replace_membership(state: &mut State, plan: RestorePlan) {
    let Some(charter) = &mut state.scalars.charter else { return };
    let is_in_plan = |node: NodeId| plan.members.iter().any(|member| member.node == node);
    // A node that was joining is either in the plan or is retired too.
    let joining = charter.replacement.take().map(|replacement| replacement.new);
    for former in charter.members.iter().chain(&joining).filter(|member| !is_in_plan(member.node)) {
        let container = former.container.clone();
        let gone = Retired { container, departure: Departure::LeftBehind };
        charter.retired.insert(former.node, gone);
    }
    // Containers that were created for other addresses or another CA have another activation id.
    // The vendor must reissue the licenses for them.
    charter.act = common_activation_id(&plan.members).unwrap_or(charter.act);
    // A node may keep its id with a new container. Record the old container, so that the other two
    // shares of the licenses that were issued for it stay valid.
    let is_used = |serial| plan.members.iter().any(|member| member.container.serial() == serial);
    for former in charter.members.iter().chain(&joining).filter(|member| is_in_plan(member.node)) {
        let before = Superseded { node: former.node, container: former.container.clone() };
        charter.superseded.insert(before.container.serial(), before);
    }
    charter.superseded.retain(|serial, _| !is_used(*serial));
    charter.members = plan.members;
    charter.cas = [(ca_digest(&plan.ca), plan.ca)].into();
}

fn reset_share_proofs(state: &mut State) {
    state.tagged.signed_terms = Default::default();
    let licenses: Vec<_> = state.licenses.iter().map(|(id, _)| *id).collect();
    for id in licenses {
        state
            .licenses
            .update(&id, |installed| installed.for_each_revision(Revision::reset_share_proofs));
    }
}
