//! What operators ask of a cluster, typed, for the command line.
//!
//! Answered by the leader; others name it and are followed there. What a
//! single node says of itself is asked [`at`](Operator::at) that node.

/// Sends a request over the client that `$service` makes of a connection. An [`Operator`] sends
/// it to the leader, with retries; an [`AtNode`] sends it once.
macro_rules! call {
    ($asker:ident, $service:ident.$method:ident($request:expr)) => {{
        let request = &$request;
        let once = |connection| async move { $service(connection).$method(request.clone()).await };
        $asker.ask(once).await
    }};
}

mod accounts;
mod backup;
mod credentials;
mod devices;
mod diagnostics;
mod enrollment;
mod entitlements;
mod joining;
mod policy;
mod reports;
mod v2;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Response, Status, Streaming};
use wire::v1::{self, cluster_client::ClusterClient};
use wire::v2::Page;

use crate::connection::Connection;
use crate::connection::origin;
use crate::core::Core;
use crate::endpoints::Endpoint;
use crate::error::CallError;
use crate::paging::{self, Paged, REPLY_BYTES_MAX};
use crate::patience::Patience;

/// A client in the operator's role.
#[derive(Clone)]
pub struct Operator {
    core: Arc<Core>,
    person: Option<http::HeaderValue>,
    /// The license or product that listings are limited to; empty for all.
    only: String,
    /// The account that listings are limited to; empty for all.
    account: String,
}

/// An operator's calls to one node, whoever leads.
#[derive(Clone)]
pub struct AtNode {
    core: Arc<Core>,
    endpoint: Endpoint,
}

impl Operator {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core, person: None, only: String::new(), account: String::new() }
    }

    /// An operator whose status and lists of terms, validity and roots cover only this license
    /// id or product. A leader of release 0.1.1 still sends all licenses.
    #[doc(hidden)]
    #[must_use]
    pub fn only(&self, name: &str) -> Self {
        Self { only: name.to_owned(), ..self.clone() }
    }

    /// Calls that one node answers itself.
    pub fn at(&self, endpoint: Endpoint) -> AtNode {
        AtNode { core: Arc::clone(&self.core), endpoint }
    }

    /// Raises the feature level to `level`, or to the highest that any node's
    /// build knows; with `check` only says what that would mean. Raising twice
    /// is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn upgrade(
        &self,
        level: Option<u16>,
        check: bool,
    ) -> Result<v1::UpgradeReply, CallError> {
        let request = v1::UpgradeRequest { check, level: level.unwrap_or_default().into() };
        call!(self, cluster.upgrade(request))
    }

    /// Has node `to` lead, or the voter that answers and holds the most of the log.
    /// Should it not take over, another does: the reply says who leads.
    ///
    /// # Errors
    /// Not done, or not known.
    pub async fn transfer_leader(
        &self,
        to: Option<u64>,
    ) -> Result<v1::TransferLeaderReply, CallError> {
        let request = v1::TransferLeaderRequest { to: to.unwrap_or_default() };
        let patience = self.core.patiently();
        // Asked again, the node that leads now would hand over in its turn.
        let patience = if to.is_none() { patience.without_repeats() } else { patience };
        self.ask_with(patience, |connection| async move {
            cluster(connection).transfer_leader(request).await
        })
        .await
    }

    /// Who holds and who awaits seats of `product`, or of all products.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn seats(&self, product: Option<&str>) -> Result<v1::SeatsReply, CallError> {
        let product = product.unwrap_or_default().to_ascii_lowercase();
        call!(self, cluster.seats(v1::SeatsRequest { product }))
    }

    /// Ends the renewal of a seat, named by its token.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn revoke(&self, seat: u64) -> Result<v1::RevokeReply, CallError> {
        call!(self, cluster.revoke(v1::RevokeRequest { seat }))
    }

    /// The cluster's request for a license, to send to the vendor.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn request_license(&self) -> Result<v1::RequestLicenseReply, CallError> {
        call!(self, cluster.request_license(v1::RequestLicenseRequest {}))
    }

    /// Installs or updates a license package. Installing it twice is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn install_license(
        &self,
        package: Vec<u8>,
    ) -> Result<v1::InstallLicenseReply, CallError> {
        call!(self, cluster.install_license(v1::InstallLicenseRequest { package }))
    }

    /// The installed licenses.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn list_licenses(&self) -> Result<v1::ListLicensesReply, CallError> {
        call!(self, cluster.list_licenses(v1::ListLicensesRequest {}))
    }

    /// Takes one node's share of a license (FIRM:PRODUCT:TMR) out of service.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn withdraw_share(
        &self,
        license: &str,
        node: u64,
    ) -> Result<v1::WithdrawShareReply, CallError> {
        let request = v1::WithdrawShareRequest { license: license.to_owned(), node };
        call!(self, cluster.withdraw_share(request))
    }

    /// Takes the next step in replacing a member by a new node, or back with
    /// `undo`. Repeat it until it says `ended`; repeating is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn replace_node(
        &self,
        request: v1::ReplaceNodeRequest,
    ) -> Result<v1::ReplaceNodeReply, CallError> {
        call!(self, cluster.replace_node(request))
    }

    /// Orders the lost share of a license (FIRM:PRODUCT:TMR) to be made again
    /// by the two others, for each member that has none.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn repair_license(&self, license: &str) -> Result<v1::RepairLicenseReply, CallError> {
        call!(self, cluster.repair_license(v1::RepairLicenseRequest { license: license.into() }))
    }

    /// Lets an application in by bearer token. The secret is in the reply only.
    ///
    /// Not sent again once its outcome is in doubt: every sending makes a token.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn issue_token(
        &self,
        subject: &str,
        lifetime: Duration,
    ) -> Result<v1::IssueTokenReply, CallError> {
        let lifetime_ms = crate::time::millis(lifetime);
        let request = v1::IssueTokenRequest { subject: subject.to_owned(), lifetime_ms };
        let patience = self.core.patiently().without_repeats();
        self.ask_with(patience, |connection| {
            let request = request.clone();
            async move { cluster(connection).issue_token(request).await }
        })
        .await
    }

    /// Ends every token of a subject.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn revoke_token(&self, subject: &str) -> Result<v1::RevokeTokenReply, CallError> {
        call!(self, cluster.revoke_token(v1::RevokeTokenRequest { subject: subject.into() }))
    }

    /// The tokens in force, without their secrets.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn list_tokens(&self) -> Result<v1::ListTokensReply, CallError> {
        call!(self, cluster.list_tokens(v1::ListTokensRequest {}))
    }

    /// Installs a vendor's clock reset. One that has counted is refused the second
    /// time; so it is not sent again once its outcome is in doubt.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn reset_clock(&self, reset: Vec<u8>) -> Result<v1::ResetClockReply, CallError> {
        self.ask_with(self.core.patiently().without_repeats(), |connection| {
            let request = v1::ResetClockRequest { reset: reset.clone() };
            async move { cluster(connection).reset_clock(request).await }
        })
        .await
    }

    /// Shuts out one certificate (DER), at once and on all nodes. Revoking it
    /// twice is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn revoke_certificate(
        &self,
        certificate: Vec<u8>,
    ) -> Result<v1::RevokeCertificateReply, CallError> {
        call!(self, cluster.revoke_certificate(v1::RevokeCertificateRequest { certificate }))
    }

    /// The certificates that are shut out.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn list_revoked(&self) -> Result<v1::ListRevokedReply, CallError> {
        call!(self, cluster.list_revoked(v1::ListRevokedRequest {}))
    }

    /// Pages of the usage history, as the leader has them.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn usage_pages(
        &self,
        request: v1::UsagePagesRequest,
    ) -> Result<v1::UsagePagesReply, CallError> {
        call!(self, cluster.usage_pages(request))
    }

    /// Says how much history is kept; what is `None` stays as it is.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn set_usage_retention(
        &self,
        days: Option<u32>,
        mebibytes: Option<u32>,
    ) -> Result<v1::SetUsageRetentionReply, CallError> {
        call!(self, cluster.set_usage_retention(v1::SetUsageRetentionRequest { days, mebibytes }))
    }

    /// The ledger as it is now, as a backup that nobody has encrypted yet.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn backup(&self) -> Result<Streaming<v1::BackupChunk>, CallError> {
        call!(self, cluster.backup(v1::BackupRequest {}))
    }

    /// Hands over one part of a backup that is being restored.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn restore_part(&self, part: v1::RestorePartRequest) -> Result<(), CallError> {
        call!(self, cluster.restore_part(part)).map(drop)
    }

    /// Puts a backup in force whose parts were handed over. Asking again is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn finish_restore(
        &self,
        backup: [u8; 32],
    ) -> Result<v1::FinishRestoreReply, CallError> {
        call!(self, cluster.finish_restore(v1::FinishRestoreRequest { backup: backup.to_vec() }))
    }

    /// Whom the cluster trusts: vendors, and its own CAs.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn list_trust(&self) -> Result<v1::ListTrustReply, CallError> {
        call!(self, cluster.list_trust(v1::ListTrustRequest {}))
    }

    /// Trusts a vendor (its root file) or another CA of the cluster (PEM).
    /// Adding one twice is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn add_trust(&self, file: Vec<u8>) -> Result<v1::AddTrustReply, CallError> {
        call!(self, cluster.add_trust(v1::AddTrustRequest { file }))
    }

    /// Trusts one no more: `vendor` or `ca`, by its digest in hexadecimal.
    /// Removing one twice is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn remove_trust(
        &self,
        kind: &str,
        digest: &str,
    ) -> Result<v1::RemoveTrustReply, CallError> {
        let request = v1::RemoveTrustRequest { kind: kind.to_owned(), digest: digest.to_owned() };
        call!(self, cluster.remove_trust(request))
    }

    /// All pages of a listing, for the selected account and name.
    async fn pages<R: Paged, F>(&self, ask: impl Fn(Page) -> F) -> Result<R, CallError>
    where
        F: Future<Output = Result<R, CallError>>,
    {
        paging::all(&self.only, |page| ask(Page { account: self.account.clone(), ..page })).await
    }

    async fn ask<T: Send + 'static, F>(
        &self,
        call: impl Fn(Connection) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.ask_with(self.core.patiently(), call).await
    }

    async fn ask_with<T: Send + 'static, F>(
        &self,
        patience: Patience,
        call: impl Fn(Connection) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.core
            .call(patience, |connection| call(connection.acting_for(self.person.clone())))
            .await
    }
}

impl AtNode {
    /// Forms the cluster. Once; not sent again once its outcome is in doubt.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn init(&self) -> Result<v1::InitReply, CallError> {
        call!(self, cluster.init(v1::InitRequest {}))
    }

    /// Begins to restore a backup, or goes on with it. Asking again is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn begin_restore(
        &self,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::BeginRestoreReply, CallError> {
        call!(self, cluster.begin_restore(request))
    }

    /// The node as it sees itself; works without a quorum.
    ///
    /// # Errors
    /// No answer, or not allowed.
    pub async fn node_status(&self) -> Result<v1::NodeStatusReply, CallError> {
        call!(self, cluster.node_status(v1::NodeStatusRequest { checkup: false }))
    }

    /// The same with its clock, its disk and whom it reaches, for a doctor.
    ///
    /// # Errors
    /// No answer, or not allowed.
    pub async fn checkup(&self) -> Result<v1::NodeStatusReply, CallError> {
        call!(self, cluster.node_status(v1::NodeStatusRequest { checkup: true }))
    }

    /// Pages of the usage history as this node has them; `own` is set.
    ///
    /// # Errors
    /// No answer, or not allowed.
    pub async fn usage_pages(
        &self,
        request: v1::UsagePagesRequest,
    ) -> Result<v1::UsagePagesReply, CallError> {
        call!(self, cluster.usage_pages(v1::UsagePagesRequest { own: true, ..request }))
    }

    /// One try at this one node.
    async fn ask<T, F>(&self, call: impl FnOnce(Connection) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.core.exchange(&self.endpoint, self.core.single_try(), call).await?.into_inner())
    }
}

fn cluster(connection: Connection) -> ClusterClient<Connection> {
    ClusterClient::with_origin(connection, origin())
        .max_decoding_message_size(REPLY_BYTES_MAX)
        .max_encoding_message_size(REPLY_BYTES_MAX)
}
