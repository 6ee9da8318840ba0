//! The typed client of the operator API, which the command line uses.
//!
//! The leader answers these calls, and the client follows redirects from other nodes. Calls to one
//! particular node go through [`Operator::at`].

/// Sends a request through the gRPC client that `$service` builds from a connection. An
/// [`Operator`] sends it to the leader, with retries. An [`AtNode`] sends it once.
macro_rules! call {
    ($target:ident, $service:ident.$method:ident($request:expr)) => {{
        let request = &$request;
        let once = |connection| async move { $service(connection).$method(request.clone()).await };
        $target.call(once).await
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

use crate::transport::connection::{Connection, origin};
use crate::transport::paging::{self, Paged, REPLY_BYTES_MAX};
use crate::transport::rpc::RpcClient;
use crate::types::deadline::RetryDeadline;
use crate::types::endpoints::Endpoint;
use crate::types::error::CallError;

/// A client of the operator API. Its calls go to the leader, and are retried until the
/// [retry deadline](crate::Options::patience).
#[derive(Clone)]
pub struct Operator {
    rpc: Arc<RpcClient>,
    person: Option<http::HeaderValue>,
    /// The license or product that listings are limited to; empty for all.
    only: String,
    /// The account that listings are limited to; empty for all.
    account: String,
}

/// A client for operator calls to one node, whether or not it is the leader. Calls are not retried.
#[derive(Clone)]
pub struct AtNode {
    rpc: Arc<RpcClient>,
    endpoint: Endpoint,
}

impl Operator {
    pub(crate) fn new(rpc: Arc<RpcClient>) -> Self {
        Self { rpc, person: None, only: String::new(), account: String::new() }
    }

    /// Returns an operator whose status and lists of terms, validity and roots cover only this
    /// license id or product.
    #[doc(hidden)]
    #[must_use]
    pub fn only(&self, name: &str) -> Self {
        Self { only: name.to_owned(), ..self.clone() }
    }

    /// Returns a client for the calls that the node at `endpoint` answers itself.
    pub fn at(&self, endpoint: Endpoint) -> AtNode {
        AtNode { rpc: Arc::clone(&self.rpc), endpoint }
    }

    /// Raises the feature level to `level`, or to the highest level that any node supports. With
    /// `check`, it only reports the effect. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn upgrade(
        &self,
        level: Option<u16>,
        check: bool,
    ) -> Result<v1::UpgradeReply, CallError> {
        let request = v1::UpgradeRequest { check, level: level.unwrap_or_default().into() };
        call!(self, cluster.upgrade(request))
    }

    /// Transfers leadership to node `to`, or else to the reachable voter with the longest log. If
    /// that node does not take over, another may. The reply names the leader.
    ///
    /// # Errors
    /// The call was not carried out, or its outcome is unknown.
    pub async fn transfer_leader(
        &self,
        to: Option<u64>,
    ) -> Result<v1::TransferLeaderReply, CallError> {
        let request = v1::TransferLeaderRequest { to: to.unwrap_or_default() };
        let deadline = self.rpc.default_deadline();
        // Without a target, a retry would make the new leader transfer leadership again.
        let deadline = if to.is_none() { deadline.non_idempotent() } else { deadline };
        self.call_with(deadline, |connection| async move {
            cluster(connection).transfer_leader(request).await
        })
        .await
    }

    /// Lists the holders and waiters of `product`, or of all products.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn seats(&self, product: Option<&str>) -> Result<v1::SeatsReply, CallError> {
        let product = product.unwrap_or_default().to_ascii_lowercase();
        call!(self, cluster.seats(v1::SeatsRequest { product }))
    }

    /// Revokes the seat with this fencing token, so that it can no longer be renewed.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn revoke(&self, seat: u64) -> Result<v1::RevokeReply, CallError> {
        call!(self, cluster.revoke(v1::RevokeRequest { seat }))
    }

    /// Returns the cluster's license request, to send to the vendor.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn request_license(&self) -> Result<v1::RequestLicenseReply, CallError> {
        call!(self, cluster.request_license(v1::RequestLicenseRequest {}))
    }

    /// Installs or updates a license package. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn install_license(
        &self,
        package: Vec<u8>,
    ) -> Result<v1::InstallLicenseReply, CallError> {
        call!(self, cluster.install_license(v1::InstallLicenseRequest { package }))
    }

    /// Lists the installed licenses.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_licenses(&self) -> Result<v1::ListLicensesReply, CallError> {
        call!(self, cluster.list_licenses(v1::ListLicensesRequest {}))
    }

    /// Takes one node's share of a license (FIRM:PRODUCT:TMR) out of service. A license has three
    /// shares, and needs two live ones to serve.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn withdraw_share(
        &self,
        license: &str,
        node: u64,
    ) -> Result<v1::WithdrawShareReply, CallError> {
        let request = v1::WithdrawShareRequest { license: license.to_owned(), node };
        call!(self, cluster.withdraw_share(request))
    }

    /// Performs the next step of replacing a member with a new node, or of reverting that with
    /// `undo`. Repeat the call until the reply says `ended`. Extra calls are harmless.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn replace_node(
        &self,
        request: v1::ReplaceNodeRequest,
    ) -> Result<v1::ReplaceNodeReply, CallError> {
        call!(self, cluster.replace_node(request))
    }

    /// Starts a share repair of a license (FIRM:PRODUCT:TMR). For each member without a share, the
    /// two other members recreate it.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn repair_license(&self, license: &str) -> Result<v1::RepairLicenseReply, CallError> {
        call!(self, cluster.repair_license(v1::RepairLicenseRequest { license: license.into() }))
    }

    /// Issues a bearer token for an application. The secret is available only from this reply.
    ///
    /// The call is not retried after an unknown outcome, because each attempt creates a token.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn issue_token(
        &self,
        subject: &str,
        lifetime: Duration,
    ) -> Result<v1::IssueTokenReply, CallError> {
        let lifetime_ms = crate::types::time::millis(lifetime);
        let request = v1::IssueTokenRequest { subject: subject.to_owned(), lifetime_ms };
        let deadline = self.rpc.default_deadline().non_idempotent();
        self.call_with(deadline, |connection| {
            let request = request.clone();
            async move { cluster(connection).issue_token(request).await }
        })
        .await
    }

    /// Revokes all bearer tokens of a subject.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn revoke_token(&self, subject: &str) -> Result<v1::RevokeTokenReply, CallError> {
        call!(self, cluster.revoke_token(v1::RevokeTokenRequest { subject: subject.into() }))
    }

    /// Lists the valid bearer tokens, without their secrets.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_tokens(&self) -> Result<v1::ListTokensReply, CallError> {
        call!(self, cluster.list_tokens(v1::ListTokensRequest {}))
    }

    /// Applies a vendor-signed date reset. The cluster accepts each reset only once, so the call is
    /// not retried after an unknown outcome.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn reset_clock(&self, reset: Vec<u8>) -> Result<v1::ResetClockReply, CallError> {
        self.call_with(self.rpc.default_deadline().non_idempotent(), |connection| {
            let request = v1::ResetClockRequest { reset: reset.clone() };
            async move { cluster(connection).reset_clock(request).await }
        })
        .await
    }

    /// Revokes a certificate (DER), with immediate effect on all nodes. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn revoke_certificate(
        &self,
        certificate: Vec<u8>,
    ) -> Result<v1::RevokeCertificateReply, CallError> {
        call!(self, cluster.revoke_certificate(v1::RevokeCertificateRequest { certificate }))
    }

    /// Lists the revoked certificates.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_revoked(&self) -> Result<v1::ListRevokedReply, CallError> {
        call!(self, cluster.list_revoked(v1::ListRevokedRequest {}))
    }

    /// Reads pages of the leader's usage history.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn usage_pages(
        &self,
        request: v1::UsagePagesRequest,
    ) -> Result<v1::UsagePagesReply, CallError> {
        call!(self, cluster.usage_pages(request))
    }

    /// Sets the age and size limits of the usage history. `None` leaves a limit unchanged.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn set_usage_retention(
        &self,
        days: Option<u32>,
        mebibytes: Option<u32>,
    ) -> Result<v1::SetUsageRetentionReply, CallError> {
        call!(self, cluster.set_usage_retention(v1::SetUsageRetentionRequest { days, mebibytes }))
    }

    /// Streams an unencrypted backup of the current ledger.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn backup(&self) -> Result<Streaming<v1::BackupChunk>, CallError> {
        call!(self, cluster.backup(v1::BackupRequest {}))
    }

    /// Uploads one part of a backup that is being restored.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn restore_part(&self, part: v1::RestorePartRequest) -> Result<(), CallError> {
        call!(self, cluster.restore_part(part)).map(drop)
    }

    /// Completes the restore of a backup whose parts were uploaded. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn finish_restore(
        &self,
        backup: [u8; 32],
    ) -> Result<v1::FinishRestoreReply, CallError> {
        call!(self, cluster.finish_restore(v1::FinishRestoreRequest { backup: backup.to_vec() }))
    }

    /// Lists the trusted vendor roots and cluster CAs.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_trust(&self) -> Result<v1::ListTrustReply, CallError> {
        call!(self, cluster.list_trust(v1::ListTrustRequest {}))
    }

    /// Adds a trusted vendor root (its root file) or cluster CA (PEM). The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn add_trust(&self, file: Vec<u8>) -> Result<v1::AddTrustReply, CallError> {
        call!(self, cluster.add_trust(v1::AddTrustRequest { file }))
    }

    /// Removes a trusted vendor root or cluster CA. `kind` is `vendor` or `ca`, and `digest` is
    /// hexadecimal. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn remove_trust(
        &self,
        kind: &str,
        digest: &str,
    ) -> Result<v1::RemoveTrustReply, CallError> {
        let request = v1::RemoveTrustRequest { kind: kind.to_owned(), digest: digest.to_owned() };
        call!(self, cluster.remove_trust(request))
    }

    /// Fetches all pages of a listing, for the selected account and name.
    async fn pages<R: Paged, F>(&self, fetch_page: impl Fn(Page) -> F) -> Result<R, CallError>
    where
        F: Future<Output = Result<R, CallError>>,
    {
        paging::all(&self.only, |page| fetch_page(Page { account: self.account.clone(), ..page }))
            .await
    }

    async fn call<T: Send + 'static, F>(
        &self,
        call: impl Fn(Connection) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.call_with(self.rpc.default_deadline(), call).await
    }

    async fn call_with<T: Send + 'static, F>(
        &self,
        deadline: RetryDeadline,
        call: impl Fn(Connection) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.rpc.call(deadline, |connection| call(connection.acting_for(self.person.clone()))).await
    }
}

impl AtNode {
    /// Initializes the cluster. This can be done only once, and the call is not retried.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn init(&self) -> Result<v1::InitReply, CallError> {
        call!(self, cluster.init(v1::InitRequest {}))
    }

    /// Begins or resumes the restore of a backup. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn begin_restore(
        &self,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::BeginRestoreReply, CallError> {
        call!(self, cluster.begin_restore(request))
    }

    /// Returns the node's own view of its status. It needs no quorum.
    ///
    /// # Errors
    /// The node did not answer, or the caller is not authorized.
    pub async fn node_status(&self) -> Result<v1::NodeStatusReply, CallError> {
        call!(self, cluster.node_status(v1::NodeStatusRequest { checkup: false }))
    }

    /// Like [`node_status`](Self::node_status), with diagnostics of the node's clock, disk and
    /// peer connections.
    ///
    /// # Errors
    /// The node did not answer, or the caller is not authorized.
    pub async fn checkup(&self) -> Result<v1::NodeStatusReply, CallError> {
        call!(self, cluster.node_status(v1::NodeStatusRequest { checkup: true }))
    }

    /// Reads pages of this node's usage history. It overrides `request.own` with `true`.
    ///
    /// # Errors
    /// The node did not answer, or the caller is not authorized.
    pub async fn usage_pages(
        &self,
        request: v1::UsagePagesRequest,
    ) -> Result<v1::UsagePagesReply, CallError> {
        call!(self, cluster.usage_pages(v1::UsagePagesRequest { own: true, ..request }))
    }

    /// Makes one attempt at this node.
    async fn call<T, F>(&self, call: impl FnOnce(Connection) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self
            .rpc
            .exchange(&self.endpoint, self.rpc.single_attempt_timeout(), call)
            .await?
            .into_inner())
    }
}

fn cluster(connection: Connection) -> ClusterClient<Connection> {
    ClusterClient::with_origin(connection, origin())
        .max_decoding_message_size(REPLY_BYTES_MAX)
        .max_encoding_message_size(REPLY_BYTES_MAX)
}
