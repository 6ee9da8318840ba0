//! Rotating the CA of a planned cluster.
//!
//! The new CA and its certificates are prepared in `pki.next`. Once every node trusts it, that
//! directory becomes `pki`. It holds a file with both CAs until the old one is removed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::connection::Connection;
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;

use crate::certificates::{Certificates, read_ca, rename};
use crate::directory::{PlanDir, Planned};
use crate::follow::{Live, not_formed};
use crate::form::Forming;
use crate::retry::{not_ready, retry};
use crate::spec::Spec;

/// For this long, in milliseconds, the command means the rotation that has just finished.
const RECENT: i64 = 7 * 24 * 60 * 60 * 1_000;

/// How long a node may take to apply the new CA.
const APPLY_MAX: Duration = Duration::from_secs(15);

/// Where the new CA comes from.
#[derive(Debug, Clone, Copy)]
pub enum NewCa<'a> {
    /// Trine creates it, unless a rotation has just finished and `again` is false.
    Own {
        /// Rotates even so.
        again: bool,
    },
    /// The certificates of an external CA.
    External(&'a Path),
    /// A directory of `trine pki`.
    Directory(&'a Path),
}

impl PlanDir<'_> {
    /// Whether the cluster still trusts the previous CA too.
    pub fn is_rotating(self) -> bool {
        self.pki().join(crate::certificates::BOTH_CAS).exists()
    }

    pub(crate) fn next_pki(self) -> PathBuf {
        self.0.join("pki.next")
    }

    /// Makes the cluster trust the new CA and writes all files with it, unless that is done.
    pub async fn begin_rotation(self, ca: NewCa<'_>, now: WallTime) -> Result<Planned, Failure> {
        // A revoked client must not get a certificate of the new CA.
        self.follow_revocations().await?;
        let lock = self.lock()?;
        let mut spec = self.load()?;
        let is_fresh = !self.next_pki().exists();
        let is_current = match ca {
            NewCa::Own { again } => {
                let is_recent =
                    spec.history.rotated.is_some_and(|at| (0..RECENT).contains(&(now.0 - at)));
                self.is_rotating() || (is_recent && is_fresh && !again)
            }
            NewCa::External(file) => self.certificates(now).has_ca(&read_ca(file)?)?,
            NewCa::Directory(dir) => {
                self.certificates(now).has_ca(&read_ca(&dir.join("ca.pem"))?)?
            }
        };
        if is_current {
            drop(lock);
            self.follow(now).await?;
            let _lock = self.lock()?;
            return self.write_all(&self.load()?, now);
        }
        if self.is_rotating() {
            return Err(refused("a rotation to another CA is under way")
                .next("finish it with `trine cluster rotate-ca`"));
        }

        let next = Certificates::new(self.next_pki(), now);
        // Until the cluster is told, a failure leaves nothing behind.
        let discard = |_: &Failure| {
            if is_fresh {
                drop(std::fs::remove_dir_all(self.next_pki()));
            }
        };
        let planned = self.prepare(&spec, ca, &next, now).inspect_err(discard)?;
        if !planned.requests.is_empty() {
            return Ok(planned);
        }
        let (live, old) = self.check_cluster(&spec, &next, now).await.inspect_err(discard)?;

        let added =
            live.connection.operator().add_trust(next.issuer(&spec.operator()?)?.into()).await;
        added.map_err(|error| live.connection.failed(&error))?;
        retry(APPLY_MAX, async || self.check_trusted(&spec, &live).await, |_| {}).await?;

        let retired = self.0.join(format!("pki.retired-{}", &old[..8]));
        spec.history.retired_cas.retain(|digest| *digest != old);
        spec.history.retired_cas.push(old);
        spec.history.revise(live.status.act, now);
        self.save(&spec)?;
        // `lock` completes this if it is interrupted.
        rename(&self.pki(), &retired)?;
        rename(&self.next_pki(), &self.pki())?;
        self.adopt_members(&mut spec, &live.status, now)?;
        self.write_all(&spec, now)
    }

    /// Fills `next` with the new CA and a certificate for everyone who has one now.
    fn prepare(
        self,
        spec: &Spec,
        ca: NewCa<'_>,
        next: &Certificates,
        now: WallTime,
    ) -> Result<Planned, Failure> {
        let (current, is_fresh) = (self.certificates(now), !self.next_pki().exists());
        let file = match ca {
            NewCa::Own { .. } if is_fresh && !current.has_ca_key() => {
                return Err(Failure::usage("this plan uses an external CA")
                    .next("name the new CA's certificates with --ca"));
            }
            NewCa::Own { .. } => None,
            NewCa::External(file) => Some(read_ca(file)?),
            NewCa::Directory(dir) => Some(read_ca(&dir.join("ca.pem"))?),
        };
        match (ca, file) {
            (_, None) => next.create_ca()?,
            (NewCa::Directory(dir), _) if is_fresh => next.copy(dir)?,
            (_, Some(file)) if is_fresh => next.use_ca(&file)?,
            (_, Some(file)) if next.has_ca(&file)? => {}
            _ => {
                let dir = self.next_pki();
                return Err(refused(format!("{} was prepared with another CA", dir.display()))
                    .next("name that CA, or delete the directory"));
            }
        }
        let mut planned = Planned::default();
        let mut subjects = spec.subjects(next)?;
        for client in current.clients(spec.days())? {
            if subjects.iter().all(|subject| subject.stem != client.stem) {
                subjects.push(client);
            }
        }
        for subject in &subjects {
            if is_fresh {
                next.set_aside_if_unfit(subject)?;
            }
            planned.requests.extend(next.ensure(subject)?);
        }
        next.trust_also(&current)?;
        Ok(planned)
    }

    /// Refuses a stale CA or a cluster that is not ready. Gives the old CA's digest.
    async fn check_cluster(
        self,
        spec: &Spec,
        next: &Certificates,
        now: WallTime,
    ) -> Result<(Live, String), Failure> {
        let operator = spec.operator()?;
        let (old, new) = (self.certificates(now).ca_digest(&operator)?, next.ca_digest(&operator)?);
        if new == old || spec.history.retired_cas.contains(&new) {
            return Err(refused("this cluster has used that CA before").next("name a new one"));
        }
        let mut target = spec.target(&self.pki())?;
        target.ca = next.trusted_file();
        let live = match Live::find(spec, target).await {
            // A rotation without the plan may have removed the old CA already.
            Err(failure) if failure.exit() != Exit::Unreachable => {
                Live::find(spec, spec.target(&self.next_pki())?).await.map_err(|_| failure)?
            }
            found => found?,
        };
        let live = live.ok_or_else(not_formed)?;
        live.check_cas(&[old.clone(), new]).await?;
        if live.status.replacement.is_some() || spec.history.joining.is_some() {
            return Err(refused("a node is being replaced").next("finish or cancel that first"));
        }
        if let Some(node) = live.status.nodes.iter().find(|node| !node.alive) {
            return Err(refused(format!("node-{} is down and would miss the new CA", node.id))
                .next("start or replace it first"));
        }
        Ok((live, old))
    }

    /// Checks that every node accepts a certificate of the new CA.
    async fn check_trusted(self, spec: &Spec, live: &Live) -> Result<(), Failure> {
        let connection = Connection::to(spec.target(&self.next_pki())?).await?;
        for node in &live.status.nodes {
            let host =
                trine_client::Endpoint::parse(&node.client_address).map_err(Failure::failed)?;
            connection.operator().at(host).node_status().await.map_err(|error| {
                not_ready(format!("node-{} does not accept the new CA yet: {error}", node.id))
            })?;
        }
        Ok(())
    }

    /// Who last called with a certificate of the old CA, and the names of the tokens.
    pub async fn old_callers(self) -> Result<(Vec<String>, Vec<String>), Failure> {
        let connection = Connection::to(self.target()?).await?;
        let nodes: Vec<_> = self.nodes()?.iter().map(|node| node.endpoint()).collect();
        let callers = admin::rotation::old_callers(&connection, &nodes, &self.pki(), &[]).await?;
        Ok((callers, admin::rotation::token_names(&connection).await?.into_iter().collect()))
    }

    /// Removes the old CA if all nodes use the new one, and rewrites all files. Tries once.
    pub async fn finish_rotation(self, now: WallTime) -> Result<Planned, Failure> {
        let live = self.follow(now).await?;
        let _lock = self.lock()?;
        let mut spec = self.load()?;
        let certificates = self.certificates(now);
        let (new, cas) = (certificates.ca_digest(&spec.operator()?)?, live.cas().await?);
        let has_moved = |id: &u64| cas.iter().any(|ca| ca.digest == new && ca.nodes.contains(id));
        let left: Vec<_> = spec.ids().into_iter().filter(|id| !has_moved(id)).collect();
        if !left.is_empty() {
            let left: Vec<_> = left.iter().map(|id| format!("node-{id}")).collect();
            return Err(not_ready(format!("the old CA is still used by {}", left.join(", "))));
        }
        let (target, wait) = (self.target()?, Duration::ZERO);
        Forming { target, dir: self.0, expected: &[], wait, now }.enroll().await?;
        if let Some(old) = cas.iter().find(|ca| spec.history.retired_cas.last() == Some(&ca.digest))
        {
            let removed = live.connection.operator().remove_trust(&old.kind, &old.digest).await;
            removed.map_err(|error| live.connection.failed(&error))?;
        }
        spec.history.rotated = Some(now.0);
        self.save(&spec)?;
        certificates.trust_only_own()?;
        self.write_all(&spec, now)
    }
}

fn refused(message: impl std::fmt::Display) -> Failure {
    Failure::refused("TRUST_REFUSED", message)
}
