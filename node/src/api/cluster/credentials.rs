//! `trine.v2.Credentials`: distributes renewed certificates, and lists expiring credentials.
//! `trine.v2.Callers`: lists the certificates in use, and revokes certificates by name.

use std::path::PathBuf;
use std::sync::Arc;

use ledger::Ledger;
use ledger::command::{AccessChange, Command};
use ledger::name::Subject;
use license::product::WallTime;
use pki::{Identity, Pem, Summary};
use tonic::{Request, Response, Status};
use wire::v2;
use wire::v2::callers_server::{Callers, CallersServer};
use wire::v2::credentials_server::{Credentials, CredentialsServer};

use super::Cluster;
use crate::api::error;
use crate::api::roles::SEAT_REQUEST_BYTES;
use crate::base::certificates::unix;
use crate::base::renewals;
use crate::net::identity::{NoCaller, Peer};

pub(in crate::api) fn service(cluster: Arc<Cluster>) -> CredentialsServer<Cluster> {
    CredentialsServer::from_arc(cluster).max_decoding_message_size(SEAT_REQUEST_BYTES as usize)
}

pub(in crate::api) fn callers(cluster: Arc<Cluster>) -> CallersServer<Cluster> {
    CallersServer::from_arc(cluster).max_decoding_message_size(SEAT_REQUEST_BYTES as usize)
}

#[tonic::async_trait]
impl Credentials for Cluster {
    async fn get_renewal(
        &self,
        request: Request<v2::GetRenewalRequest>,
    ) -> Result<Response<v2::GetRenewalReply>, Status> {
        let caller = self.errors.caller(&request)?;
        // The connection's certificate is not used, because it may have been renewed or have
        // expired since the TLS handshake.
        let (own, identity) = self.verify_certificate(&request.get_ref().chain)?;
        let peer = request.extensions().get::<Peer>();
        let Some(peer) = peer.filter(|peer| peer.identity.as_ref() == Some(&identity)) else {
            return Err(self.invalid("the certificate is not the caller's"));
        };
        self.errors.metrics.callers.record_certificate(caller.subject, &own, peer.address);
        let fingerprint = own.fingerprint;
        let found = self.with_data_dir(move |data| renewals::find(&data, fingerprint)).await?;
        let later = found.filter(|renewal| renewal.expires > own.expires);
        let certificate = later.map(|renewal| renewal.to_pem()).unwrap_or_default();
        Ok(Response::new(v2::GetRenewalReply { certificate }))
    }

    async fn publish_renewal(
        &self,
        request: Request<v2::PublishRenewalRequest>,
    ) -> Result<Response<v2::PublishRenewalReply>, Status> {
        let by = self.operator(&request)?;
        // An older node would accept the renewal of a revoked certificate.
        self.require_level_three()?;
        let (renewal, identity) = self.verify_certificate(&request.get_ref().chain)?;
        if !renewal.is_renewal() {
            return Err(self.invalid("the certificate is not from `trine pki autorenew`"));
        }
        let stored = self.with_data_dir(move |data| renewals::store(&data, &renewal)).await?;
        if stored.map_err(|why| self.invalid(format!("cannot store the renewal: {why}")))? {
            tracing::info!(%by, %identity, "renewed certificate stored");
        }
        Ok(Response::new(v2::PublishRenewalReply {}))
    }

    async fn list_expiring(
        &self,
        request: Request<v2::ListExpiringRequest>,
    ) -> Result<Response<v2::ListExpiringReply>, Status> {
        self.operator(&request)?;
        let (tokens, now) =
            (self.service.peek(Ledger::bearer_tokens), self.bootstrapper.clock.wall());
        let expiring = self.errors.metrics.callers.expiring(tokens, &self.certificates.trust, now);
        let credentials = expiring.into_iter().map(|it| v2::Expiring {
            subject: it.subject.to_string(),
            kind: it.kind.to_owned(),
            expires_ms: it.expires.0,
            address: it.address.map(|address| address.to_string()).unwrap_or_default(),
        });
        Ok(Response::new(v2::ListExpiringReply { credentials: credentials.collect() }))
    }
}

#[tonic::async_trait]
impl Callers for Cluster {
    async fn list_callers(
        &self,
        _: Request<v2::ListCallersRequest>,
    ) -> Result<Response<v2::ListCallersReply>, Status> {
        let callers = self.errors.metrics.callers.last_presented().into_iter();
        let callers = callers.map(|(subject, address, fingerprint)| v2::CallerCertificate {
            subject: subject.to_string(),
            address: address.to_string(),
            fingerprint: fingerprint.to_string(),
        });
        Ok(Response::new(v2::ListCallersReply { callers: callers.collect() }))
    }

    async fn revoke_name(
        &self,
        request: Request<v2::RevokedName>,
    ) -> Result<Response<v2::RevokedName>, Status> {
        let (by, name) = (self.operator(&request)?, request.into_inner());
        let subject = Subject::parse(&name.subject).ok().filter(|it| it.as_str().contains(':'));
        let subject = subject.ok_or_else(|| self.invalid("name a subject such as app:cad"))?;
        // A later date would also refuse the certificates that replace these.
        let before = WallTime(name.before_ms).min(self.bootstrapper.clock.wall());
        self.command(Command::Access(AccessChange::RevokeName(subject, before).into())).await?;
        tracing::info!(%by, subject = name.subject, "earlier certificates of a name revoked");
        Ok(Response::new(v2::RevokedName { before_ms: before.0, ..name }))
    }

    async fn list_revoked_names(
        &self,
        _: Request<v2::ListRevokedNamesRequest>,
    ) -> Result<Response<v2::ListRevokedNamesReply>, Status> {
        let show = |(subject, before): (&Subject, &WallTime)| v2::RevokedName {
            subject: subject.to_string(),
            before_ms: before.0,
        };
        let (_, names) = self.read(|ledger| ledger.revoked_names().map(show).collect()).await?;
        Ok(Response::new(v2::ListRevokedNamesReply { names }))
    }
}

impl Cluster {
    /// Parses a certificate, and checks that it is trusted, unrevoked and valid by this node's
    /// clock. The cluster date is not used, because it lags after an outage.
    fn verify_certificate(&self, chain: &str) -> Result<(Summary, Identity), Status> {
        let (cas, now) = (self.certificates.trust.cas(), unix(self.bootstrapper.clock.wall()));
        let summary = Summary::verified(Pem::new("the request", chain.as_bytes()), &cas, now)
            .map_err(|why| self.invalid(why.to_string()))?;
        let identity = summary.identity.clone().map_err(|why| self.invalid(why.to_string()))?;
        if self.service.peek(|ledger| ledger.is_revoked(&summary.fingerprint.0)) {
            return Err(self.errors.to_status(error::no_caller(&NoCaller::Revoked(identity))));
        }
        Ok((summary, identity))
    }

    async fn with_data_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(PathBuf) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let data = self.data.clone().ok_or_else(|| self.invalid("this node has no disk"))?;
        let done = tokio::task::spawn_blocking(move || work(data.path().to_owned())).await;
        done.map_err(|_| Status::unknown("the call ended without a reply"))
    }
}
