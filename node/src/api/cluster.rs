//! The operator API: `trine.v1.Cluster` here, and the `trine.v2` services in the submodules.

mod accounts;
mod backup;
mod certificates;
mod compute;
pub(super) mod credentials;
pub(super) mod devices;
pub(super) mod enroll;
mod entitlements;
mod history;
pub(super) mod joining;
pub(super) mod policy;
pub(super) mod recovery;
mod reports;
mod show;
pub(super) mod trust;
mod upgrade;
mod v2;

use std::sync::Arc;

use ledger::Ledger;
use ledger::command::{
    Command, Distrust, GenesisRefusal, Install, IssueToken, OrderRepair, Refusal, Reply,
    ResetClock, Revoke, RevokeToken, Token, Trust, WithdrawShare,
};
use ledger::level::Level;
use ledger::name::{Address, Subject};
use license::account::AccountName;
use license::package::Package;
use license::product::{LicenseId, NodeId};
use license::reset::ClockReset;
use pki::Identity;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use wire::v1;
use wire::v1::cluster_server;
use wire::v2::Page;

use super::listing::Listing;
use super::seats::envelope;
use super::{ErrorMapper, convert, error};
use crate::base::certificates::Certificates;
use crate::cluster::bootstrap::Bootstrapper;
use crate::cluster::diagnostics;
use crate::cluster::replace::{self, Order, Replacer};
use crate::licensing::reporter::Reporter;
use crate::net::identity::{subject_of, token_digest};
use crate::peer::handshake::PeerHandshakes;
use crate::raft::leader_transfer;
use crate::raft::service::Service;
use crate::store::monitor::Monitor;

/// The handler of the operator services. Most calls succeed only on the leader.
pub(super) struct Cluster {
    pub(super) service: Service,
    pub(super) bootstrapper: Arc<Bootstrapper>,
    pub(super) engine: &'static str,
    pub(super) certificates: Certificates,
    pub(super) data: Option<Arc<Monitor>>,
    pub(super) proxies: Vec<String>,
    pub(super) sync: common::sync::SyncSettings,
    pub(super) handshakes: PeerHandshakes,
    pub(super) errors: ErrorMapper,
    pub(super) replacer: Arc<Replacer>,
    pub(super) reporter: Arc<Reporter>,
    /// Allows one backup at a time, because each is a copy of the ledger in memory.
    pub(super) backups: Arc<Semaphore>,
}

impl Cluster {
    /// Returns the caller's subject, which the log records with each operator action.
    fn operator<T>(&self, request: &Request<T>) -> Result<Subject, Status> {
        Ok(self.errors.caller(request)?.subject)
    }

    /// Submits a command to the ledger. Fails unless this node is the leader.
    async fn command(&self, command: Command) -> Result<Reply, Status> {
        self.errors.check_reply(self.service.submit_here(command).await)
    }

    /// Performs a linearizable read. Fails unless this node is the leader.
    async fn read<T>(
        &self,
        query: impl FnOnce(&Ledger) -> T,
    ) -> Result<(Option<v1::Envelope>, T), Status> {
        match self.service.read(query).await {
            Ok((as_of, value)) => Ok((convert::as_of(as_of), value)),
            Err(why) => Err(self.errors.to_status(error::not_answered(&why))),
        }
    }

    /// Lists licenses, each converted by `show`. Returns the read's envelope, the entries and the
    /// next cursor. Fails unless this node is the leader.
    async fn list<T>(
        &self,
        page: Option<Page>,
        mut show: impl FnMut(&Ledger, &LicenseId) -> Option<T>,
    ) -> Result<(Option<v1::Envelope>, Vec<T>, String), Status> {
        let mut listing = Listing::of(page).map_err(|error| self.errors.to_status(error))?;
        let (as_of, ()) = self.read(|ledger| listing.step(ledger, &mut show)).await?;
        let (entries, next) = listing.finish(&self.service, show).await;
        Ok((as_of, entries, next))
    }

    /// Returns the cluster's status with the licenses of `listing`, and the next cursor.
    async fn status_with(
        &self,
        mut listing: Option<Listing<LicenseId, v1::License>>,
    ) -> Result<(v1::StatusReply, String), Status> {
        let node = self.service.node_status();
        let query = |ledger: &Ledger| {
            // During bootstrap or restore, the cluster has a leader but no status yet.
            require_formed(ledger)?;
            if let Some(listing) = &mut listing {
                listing.step(ledger, show::license);
            }
            Ok(show::status(ledger, &node, &self.bootstrapper.roster))
        };
        let (as_of, status) = self.read(query).await?;
        let mut status = status
            .map_err(|why| self.errors.to_status(error::refused_here(&Refusal::Genesis(why))))?;
        status.as_of = as_of;
        // Omit a replacement that has ended since the ledger was read.
        let under_way = replace::under_way(&self.bootstrapper);
        status.replacement = status.replacement.zip(under_way).map(|(mut pending, progress)| {
            (pending.stage, pending.detail) = (progress.stage.into(), progress.detail);
            pending
        });
        let mut next = String::new();
        if let Some(listing) = listing {
            (status.licenses, next) = listing.finish(&self.service, show::license).await;
        }
        Ok((status, next))
    }

    fn invalid(&self, message: impl Into<String>) -> Status {
        self.errors.to_status(error::invalid(message))
    }

    fn parsed<T>(&self, parsed: Result<T, error::ApiError>) -> Result<T, Status> {
        parsed.map_err(|error| self.errors.to_status(error))
    }

    fn license_id(&self, text: &str) -> Result<LicenseId, Status> {
        LicenseId::parse(text).map_err(|name| self.errors.to_status(error::invalid_name(&name)))
    }

    /// Parses the subject of a token call: an application, `viewer/NAME`, `backup/NAME` or
    /// `account/ACCOUNT/[USER/]DEVICE`.
    fn token_subject(&self, name: &str) -> Result<Subject, Status> {
        if let Some((account, rest)) =
            name.strip_prefix("account/").and_then(|it| it.split_once('/'))
        {
            self.require_level_three()?;
            let (user, device) =
                rest.rsplit_once('/').map_or((None, rest), |(user, device)| (Some(user), device));
            let subject =
                AccountName::parse(account).and_then(|it| Subject::in_account(&it, user, device));
            return self.parsed(subject.map_err(convert::name));
        }
        let restricted = name
            .split_once('/')
            .and_then(|(role, name)| Some((pki::Role::parse_restricted(role)?, name)));
        let identity = match restricted {
            Some((role, name)) => {
                // An older node would treat the token's holder as an application.
                self.require_level_three()?;
                Identity::new(role, name)
            }
            None => Identity::new(pki::Role::Application, name),
        };
        let identity = identity.map_err(|invalid| self.invalid(invalid.to_string()))?;
        subject_of(&identity).map_err(|name| self.errors.to_status(error::invalid_name(&name)))
    }

    fn require_level_three(&self) -> Result<(), Status> {
        let (needs, level) = (Level::THREE, self.service.peek(Ledger::level));
        if level >= needs {
            return Ok(());
        }
        Err(self.errors.to_status(error::refused_here(&Refusal::LevelTooLow { needs, level })))
    }
}

/// Fails if the cluster is not formed yet, or is being restored.
fn require_formed(ledger: &Ledger) -> Result<(), GenesisRefusal> {
    match (ledger.charter(), ledger.restoring()) {
        (Some(_), _) => Ok(()),
        (None, Some(_)) => Err(GenesisRefusal::Restoring),
        (None, None) => Err(GenesisRefusal::NotFormed),
    }
}

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn init(
        &self,
        request: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitReply>, Status> {
        let by = self.operator(&request)?;
        let formed = self.bootstrapper.form().await;
        let formed = formed.map_err(|why| self.errors.to_status(error::not_formed(&why)))?;
        tracing::info!(%by, cluster = %formed.cluster, "cluster formed");
        Ok(Response::new(v1::InitReply {
            cluster_id: formed.cluster.to_string(),
            virtual_container: formed.virtual_container.to_string(),
        }))
    }

    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        self.operator(&request)?;
        Ok(Response::new(self.status_with(Some(Listing::all())).await?.0))
    }

    async fn node_status(
        &self,
        request: Request<v1::NodeStatusRequest>,
    ) -> Result<Response<v1::NodeStatusReply>, Status> {
        self.operator(&request)?;
        let node = self.service.node_status();
        let mut status = self.service.peek(|ledger| show::node_status(ledger, &node));
        status.engine = self.engine.to_owned();
        status.process = self.handshakes.own_process();
        let others = self.handshakes.of_other_origins();
        status.other_origins = others.into_iter().map(show::other_origin).collect();
        status.certificates = self.certificates.in_use().iter().map(show::in_use).collect();
        if request.get_ref().checkup {
            let Self { bootstrapper, errors, data, .. } = self;
            let mut checkup =
                diagnostics::collect(bootstrapper, &errors.metrics, data.as_ref()).await;
            checkup.certificates_refused = self.certificates.refused.reason().unwrap_or_default();
            checkup.trusted_proxies = self.proxies.clone();
            status.checkup = Some(checkup);
        }
        status.container = self.bootstrapper.shares.container().identity().serial().to_string();
        Ok(Response::new(status))
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        self.raise_level(request).await
    }

    async fn seats(
        &self,
        request: Request<v1::SeatsRequest>,
    ) -> Result<Response<v1::SeatsReply>, Status> {
        self.operator(&request)?;
        let product = match request.get_ref().product.as_str() {
            "" => None,
            name => Some(self.parsed(convert::pool(name))?),
        };
        let product = product.as_ref();
        let query = |ledger: &Ledger| (ledger.seats(product), ledger.waiters(product));
        let (as_of, (seats, waiters)) = self.read(query).await?;
        let seats = seats.into_iter().map(show::seat).collect();
        let waiters = waiters.into_iter().map(show::waiter).collect();
        Ok(Response::new(v1::SeatsReply { as_of, seats, waiters }))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeRequest>,
    ) -> Result<Response<v1::RevokeReply>, Status> {
        let by = self.operator(&request)?;
        let seat = Token(request.get_ref().seat);
        let reply = self.command(Command::Revoke(Revoke { seat, by: by.clone() })).await?;
        tracing::info!(%by, %seat, "seat revoked");
        Ok(Response::new(v1::RevokeReply { envelope: envelope(&reply) }))
    }

    async fn request_license(
        &self,
        request: Request<v1::RequestLicenseRequest>,
    ) -> Result<Response<v1::RequestLicenseReply>, Status> {
        self.operator(&request)?;
        let license_request = self.bootstrapper.request_license().await;
        let license_request =
            license_request.map_err(|why| self.errors.to_status(error::not_formed(&why)))?;
        Ok(Response::new(v1::RequestLicenseReply {
            request: license_request.encode(),
            fingerprint: license_request.fingerprint(),
        }))
    }

    async fn install_license(
        &self,
        request: Request<v1::InstallLicenseRequest>,
    ) -> Result<Response<v1::InstallLicenseReply>, Status> {
        let by = self.operator(&request)?;
        let package = convert::file(&request.get_ref().package).map_err(|why| self.invalid(why))?;
        // A file that does not decode is refused here, so that it stays out of the log.
        let decoded = Package::decode(&package).map_err(|refusal| {
            self.errors.to_status(error::refused_here(&Refusal::Package(refusal)))
        })?;
        if self.bootstrapper.shares.needs_cluster(decoded.claimed_terms()) {
            return Err(self.errors.to_status(error::needs_cluster()));
        }
        let (license, serial) = (decoded.claimed_terms().license, decoded.claimed_terms().serial);
        let reply = self.command(Command::Install(Install { package, by: by.clone() })).await?;
        tracing::info!(%by, %license, serial = serial.0, "license installed");
        Ok(Response::new(v1::InstallLicenseReply {
            envelope: envelope(&reply),
            license: license.to_string(),
            serial: serial.0,
        }))
    }

    async fn list_licenses(
        &self,
        request: Request<v1::ListLicensesRequest>,
    ) -> Result<Response<v1::ListLicensesReply>, Status> {
        self.operator(&request)?;
        let (as_of, licenses, _) = self.list(None, show::listed_license).await?;
        Ok(Response::new(v1::ListLicensesReply { as_of, licenses }))
    }

    async fn withdraw_share(
        &self,
        request: Request<v1::WithdrawShareRequest>,
    ) -> Result<Response<v1::WithdrawShareReply>, Status> {
        let by = self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let node = NodeId(request.get_ref().node);
        let withdraw = WithdrawShare { license, node, by: by.clone() };
        let reply = self.command(Command::WithdrawShare(withdraw)).await?;
        tracing::info!(%by, %license, %node, "share withdrawn");
        Ok(Response::new(v1::WithdrawShareReply { envelope: envelope(&reply) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let by = self.operator(&request)?;
        // The linearizable read confirms that this node is the leader and has a quorum.
        let members = |ledger: &Ledger| -> Vec<NodeId> {
            ledger.members().into_iter().map(|member| member.node).collect()
        };
        let (_, members) = self.read(members).await?;
        let to = match request.get_ref().to {
            0 => None,
            to if members.contains(&NodeId(to)) => Some(to),
            to => return Err(self.invalid(format!("node-{to} is not a member of this cluster"))),
        };
        let from = self.service.node_status().id;
        let leader =
            leader_transfer::transfer_leadership(&self.bootstrapper.raft, &self.service, to).await;
        let leader = leader.map_err(|why| self.errors.to_status(error::transfer_failed(&why)))?;
        tracing::info!(%by, from, leader, "leadership transfer requested");
        Ok(Response::new(v1::TransferLeaderReply { from, leader }))
    }

    async fn replace_node(
        &self,
        request: Request<v1::ReplaceNodeRequest>,
    ) -> Result<Response<v1::ReplaceNodeReply>, Status> {
        let by = self.operator(&request)?;
        let body = request.into_inner();
        let peer = match body.new_address.as_str() {
            "" => None,
            address => {
                let parsed = Address::parse(address);
                Some(parsed.map_err(|name| self.errors.to_status(error::invalid_name(&name)))?)
            }
        };
        let (old, new) = (NodeId(body.old_node), NodeId(body.new_node));
        if new.0 == 0 || old == new {
            return Err(self.invalid(
                "the member to replace and the new node must both be given, and must differ",
            ));
        }
        let order = Order { old, new, peer, undo: body.undo, by };
        let progress = self.replacer.step(&self.bootstrapper, &order).await;
        let progress = progress.map_err(|why| self.errors.to_status(error::not_replaced(&why)))?;
        Ok(Response::new(v1::ReplaceNodeReply {
            stage: progress.stage.to_owned(),
            detail: progress.detail,
            ended: progress.ended,
        }))
    }

    async fn repair_license(
        &self,
        request: Request<v1::RepairLicenseRequest>,
    ) -> Result<Response<v1::RepairLicenseReply>, Status> {
        let by = self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let (as_of, lacking) = self.read(|ledger| ledger.lacking_share(license)).await?;
        let lacking =
            lacking.map_err(|refusal| self.errors.to_status(error::refused_here(&refusal)))?;
        let mut last_envelope = as_of;
        for node in &lacking {
            let order = OrderRepair { license, node: *node, by: by.clone() };
            let reply = self.command(Command::OrderRepair(order)).await?;
            tracing::info!(%by, %license, %node, "share repair requested");
            last_envelope = envelope(&reply);
        }
        let nodes = lacking.iter().map(|node| node.0).collect();
        Ok(Response::new(v1::RepairLicenseReply { envelope: last_envelope, nodes }))
    }

    async fn issue_token(
        &self,
        request: Request<v1::IssueTokenRequest>,
    ) -> Result<Response<v1::IssueTokenReply>, Status> {
        let by = self.operator(&request)?;
        let v1::IssueTokenRequest { subject, lifetime_ms } = request.into_inner();
        let subject = self.token_subject(&subject)?;
        let lifetime =
            convert::token_lifetime(lifetime_ms).map_err(|error| self.errors.to_status(error))?;
        let secret = self.new_secret();
        let digest = token_digest(&secret);
        // The ledger checks a token's expiry against the cluster date, if it has one yet.
        let now = self.service.peek(|ledger| ledger.wall());
        let now = now.unwrap_or_else(|| self.bootstrapper.clock.wall());
        let expires = now.plus_millis(lifetime);
        let issue = IssueToken { digest, subject: subject.clone(), expires, by: by.clone() };
        let reply = self.command(Command::IssueToken(issue)).await?;
        tracing::info!(%by, %subject, "bearer token issued");
        Ok(Response::new(v1::IssueTokenReply {
            envelope: envelope(&reply),
            secret,
            expires_ms: expires.0,
        }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenReply>, Status> {
        let by = self.operator(&request)?;
        let subject = self.token_subject(&request.get_ref().subject)?;
        let revoke = RevokeToken { subject: subject.clone(), by: by.clone() };
        let reply = self.command(Command::RevokeToken(revoke)).await?;
        tracing::info!(%by, %subject, "bearer tokens revoked");
        Ok(Response::new(v1::RevokeTokenReply { envelope: envelope(&reply) }))
    }

    type BackupStream = backup::Chunks;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let by = self.operator(&request)?;
        self.stream_backup(&by).await.map(Response::new)
    }

    async fn begin_restore(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::BeginRestoreReply>, Status> {
        let by = self.operator(&request)?;
        self.start_restore(request.into_inner(), by).await.map(Response::new)
    }

    async fn restore_part(
        &self,
        request: Request<v1::RestorePartRequest>,
    ) -> Result<Response<v1::RestorePartReply>, Status> {
        self.operator(&request)?;
        let reply = self.submit_restore_part(request.into_inner()).await?;
        Ok(Response::new(v1::RestorePartReply { envelope: envelope(&reply) }))
    }

    async fn finish_restore(
        &self,
        request: Request<v1::FinishRestoreRequest>,
    ) -> Result<Response<v1::FinishRestoreReply>, Status> {
        let by = self.operator(&request)?;
        let reply = self.submit_restore_finish(request.into_inner(), &by).await?;
        Ok(Response::new(v1::FinishRestoreReply { envelope: envelope(&reply) }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensReply>, Status> {
        self.operator(&request)?;
        let (as_of, tokens) = self.read(Ledger::bearer_tokens).await?;
        let tokens = tokens.into_iter().map(show::token).collect();
        Ok(Response::new(v1::ListTokensReply { as_of, tokens }))
    }

    async fn reset_clock(
        &self,
        request: Request<v1::ResetClockRequest>,
    ) -> Result<Response<v1::ResetClockReply>, Status> {
        let by = self.operator(&request)?;
        let reset = convert::file(&request.get_ref().reset).map_err(|why| self.invalid(why))?;
        // A file that does not decode is refused here, so that it stays out of the log.
        let decoded = ClockReset::decode(&reset).map_err(|refusal| {
            self.errors.to_status(error::refused_here(&Refusal::ClockReset(refusal)))
        })?;
        let (firm, terms) = (decoded.claimed_certificate().firm(), *decoded.claimed_terms());
        let reply = self.command(Command::ResetClock(ResetClock { reset, by: by.clone() })).await?;
        tracing::info!(%by, firm = firm.0, serial = terms.serial, to = %terms.to, "clock reset");
        Ok(Response::new(v1::ResetClockReply {
            envelope: envelope(&reply),
            firm: firm.0,
            to_ms: terms.to.0,
        }))
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> Result<Response<v1::RevokeCertificateReply>, Status> {
        let by = self.operator(&request)?;
        let revoke = certificates::read(&request.get_ref().certificate, by.clone())
            .map_err(|problem| self.invalid(problem))?;
        let (fingerprint, subject) = (hex::encode(revoke.fingerprint), revoke.subject.clone());
        let reply = self.command(Command::RevokeCertificate(revoke.clone())).await?;
        tracing::info!(%by, %subject, %fingerprint, "certificate revoked");
        let revoked = Some(show::revoked(certificates::to_view(revoke)));
        Ok(Response::new(v1::RevokeCertificateReply { envelope: envelope(&reply), revoked }))
    }

    async fn list_revoked(
        &self,
        request: Request<v1::ListRevokedRequest>,
    ) -> Result<Response<v1::ListRevokedReply>, Status> {
        self.operator(&request)?;
        let (as_of, certificates) = self.read(Ledger::revoked_certificates).await?;
        let certificates = certificates.into_iter().map(show::revoked).collect();
        Ok(Response::new(v1::ListRevokedReply { as_of, certificates }))
    }

    async fn usage_pages(
        &self,
        request: Request<v1::UsagePagesRequest>,
    ) -> Result<Response<v1::UsagePagesReply>, Status> {
        self.operator(&request)?;
        self.pages(request.get_ref()).await.map(Response::new)
    }

    async fn set_usage_retention(
        &self,
        request: Request<v1::SetUsageRetentionRequest>,
    ) -> Result<Response<v1::SetUsageRetentionReply>, Status> {
        let by = self.operator(&request)?;
        self.set_retention(by, request.get_ref()).await.map(Response::new)
    }

    async fn list_trust(
        &self,
        request: Request<v1::ListTrustRequest>,
    ) -> Result<Response<v1::ListTrustReply>, Status> {
        self.operator(&request)?;
        let roots = |ledger: &Ledger, id: &LicenseId| Some((*id, ledger.roots_of(*id).collect()));
        let (as_of, licenses, _) = self.list(None, roots).await?;
        let anchors = trust::list(&self.service, licenses);
        Ok(Response::new(v1::ListTrustReply { as_of, anchors }))
    }

    async fn add_trust(
        &self,
        request: Request<v1::AddTrustRequest>,
    ) -> Result<Response<v1::AddTrustReply>, Status> {
        let by = self.operator(&request)?;
        let anchor = trust::read(&request.get_ref().file).map_err(|why| self.invalid(why))?;
        let (kind, digest) = trust::kind_and_digest(&anchor);
        let reply = self.command(Command::Trust(Trust { anchor, by: by.clone() })).await?;
        tracing::info!(%by, kind, digest, "trust root added");
        let envelope = envelope(&reply);
        Ok(Response::new(v1::AddTrustReply { envelope, kind: kind.to_owned(), digest }))
    }

    async fn remove_trust(
        &self,
        request: Request<v1::RemoveTrustRequest>,
    ) -> Result<Response<v1::RemoveTrustReply>, Status> {
        let by = self.operator(&request)?;
        let v1::RemoveTrustRequest { kind, digest } = request.into_inner();
        let anchor = trust::read_id(&kind, &digest).map_err(|why| self.invalid(why))?;
        let reply = self.command(Command::Distrust(Distrust { anchor, by: by.clone() })).await?;
        tracing::info!(%by, kind, digest, "trust root removed");
        Ok(Response::new(v1::RemoveTrustReply { envelope: envelope(&reply) }))
    }
}

impl Cluster {
    /// Generates a bearer token's secret from 256 random bits.
    fn new_secret(&self) -> String {
        let mut bytes = [0; 32];
        self.bootstrapper.entropy.fill(&mut bytes);
        format!("trine_{}", hex::encode(bytes))
    }
}
