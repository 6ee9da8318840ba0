//! Authentication, authorization and admission control for the client listener.
//!
//! Before a request's body is read, the middleware checks that the call exists, identifies the
//! caller, checks its role and applies the concurrency limits. `session_auth` checks the calls
//! within a session.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::rest::quota::Quota;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use http::header::AUTHORIZATION;
use http::request::Parts;
use ledger::name::Subject;
use pki::Fingerprint;
use service_accounts::{Rejection, Token, Verifier};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::error::{self, ApiError};
use super::roles::Call;
use super::{ErrorMapper, rest};
use crate::api::concurrency::{Full, Limiter, Place};
use crate::api::session_auth::SessionAuth;
use crate::base::config::Limits;
use crate::base::outcome::NotAnswered;
use crate::base::telemetry::Metrics;
use crate::base::throttle::Throttle;
use crate::net::http::{Admission, LongCallState};
use crate::net::identity::{
    Caller, FromProxy, NoCaller, Peer, Role, application, bearer_token, caller_of, token_digest,
};
use crate::net::listener::waiting_max;

/// The timeout for the start of a response. It ends calls whose request body never arrives. A
/// queued gRPC acquire is held open for at most 5 s, which is well below it.
pub(super) const CALL_MAX: Duration = Duration::from_secs(30);

/// How long the lookup of an unknown token is retried. The leader may have issued the token in a
/// log entry that this node has not applied yet.
const TOKEN_LAG_MAX: Duration = Duration::from_millis(500);

/// The pause between two lookups of a token.
const TOKEN_PAUSE: Duration = Duration::from_millis(25);

/// The maximum number of calls that retry a token lookup at once. Above it, an unknown token is
/// refused after the first lookup.
const TOKEN_RETRIES_MAX: usize = 256;

/// The maximum number of concurrent `ContentKey` calls of one hosted account. Each call makes two
/// nodes perform public-key operations.
const ACCOUNT_CONTENT_KEYS_MAX: usize = 16;

type FindToken = dyn Fn(&[u8; 32]) -> Option<Subject> + Send + Sync;

/// The authorization middleware of the client listener.
pub struct Gate {
    find_token: Box<FindToken>,
    /// Whether a certificate was revoked.
    is_revoked: Box<dyn Fn(&Fingerprint) -> bool + Send + Sync>,
    /// Whether this node may lag the leader, so that `find_token` misses a new token.
    may_lag: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether the policy admits callers without a credential from an address.
    is_open_to: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
    /// Limits the calls that are retrying a token lookup.
    token_retries: Semaphore,
    token_warnings: Throttle,
    service_accounts: Option<Arc<Verifier>>,
    limiter: Limiter,
    /// A separate limit for renewals, so that other calls cannot starve them.
    renewals: Limiter,
    /// A separate limit for the `ContentKey` calls of hosted accounts.
    account_content_keys: Limiter,
    account_connections: Arc<Quota>,
    account_waiting_connections: Arc<Quota>,
    account_warnings: Throttle,
    calls_per_session: usize,
    request_bytes: u32,
    metrics: Arc<Metrics>,
    errors: ErrorMapper,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gate({:?})", self.limiter)
    }
}

impl Gate {
    /// Creates the middleware. `find_token` returns the subject of the bearer token with a digest.
    pub fn new(
        limits: &Limits,
        metrics: Arc<Metrics>,
        find_token: impl Fn(&[u8; 32]) -> Option<Subject> + Send + Sync + 'static,
    ) -> Self {
        Self {
            find_token: Box::new(find_token),
            is_revoked: Box::new(|_| false),
            may_lag: Box::new(|| false),
            is_open_to: Box::new(|_| false),
            token_retries: Semaphore::new(TOKEN_RETRIES_MAX),
            token_warnings: Throttle::default(),
            service_accounts: None,
            limiter: Limiter::new(limits),
            renewals: Limiter::new(limits),
            account_content_keys: Limiter::new(limits).per_account(ACCOUNT_CONTENT_KEYS_MAX),
            account_connections: Quota::new(limits.connections as usize / 4),
            account_waiting_connections: Quota::new(waiting_max(limits.connections) / 4),
            account_warnings: Throttle::default(),
            calls_per_session: usize::try_from(limits.streams_per_connection).unwrap_or(usize::MAX),
            request_bytes: limits.request_bytes,
            errors: ErrorMapper { metrics: metrics.clone(), service: None },
            metrics,
        }
    }

    /// Refuses every call with a certificate for which `is_revoked` returns `true`, even on a
    /// connection that is already open.
    pub fn refusing(
        mut self,
        is_revoked: impl Fn(&Fingerprint) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.is_revoked = Box::new(is_revoked);
        self
    }

    /// Briefly retries the lookup of an unknown token while `may_lag` returns `true`.
    pub fn waiting_while(mut self, may_lag: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.may_lag = Box::new(may_lag);
        self
    }

    /// Also admits Kubernetes pods by their ServiceAccount tokens.
    pub(super) fn with_service_accounts(self, service_accounts: Option<Arc<Verifier>>) -> Self {
        Self { service_accounts, ..self }
    }

    /// Also admits applications without a credential, from addresses that `is_open_to` accepts.
    pub(super) fn open_to(
        self,
        is_open_to: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { is_open_to: Box::new(is_open_to), ..self }
    }

    /// Adds the middleware to `routes`. The extensions of an authenticated request contain its
    /// [`Caller`](crate::net::identity::Caller) and its [`Place`]. A request that opens a session
    /// or waits in a queue also has a [`SessionAuth`].
    pub fn guard(self, routes: Router) -> Router {
        routes.layer(middleware::from_fn_with_state(Arc::new(self), authorize))
    }

    /// Authorizes a request and adds its caller to the extensions. Returns the call's concurrency
    /// permit, or `None` for a public call.
    pub(super) async fn admit(
        self: &Arc<Self>,
        call: &'static Call,
        request: &mut Parts,
    ) -> Result<Option<Place>, ApiError> {
        if call.is_public() {
            return Ok(None);
        }
        let caller = match self.service_account_token(request) {
            Some((verifier, token)) => self.service_account_caller(verifier, &token).await?,
            None => self.site_caller(request).await?,
        };
        match caller.restriction() {
            None if caller.is_anonymous() && !call.is_open_to_anonymous() => {
                return Err(error::needs_credential(call.name));
            }
            Some(role) if !call.is_open_to(role) => return Err(error::restricted(role, call.name)),
            None if caller.subject.account().is_some() && !call.is_open_to_accounts() => {
                return Err(error::not_for_accounts(call.name));
            }
            None if !call.allows(caller.role) => {
                return Err(error::wrong_role(caller.role, call.name));
            }
            _ => {}
        }
        if let (Some(account), Some(admission)) =
            (caller.subject.account(), request.extensions.get::<Admission>())
        {
            let claim = || {
                let claim = self.account_connections.claim(account)?;
                if let Some(connection) = request.extensions.get::<LongCallState>() {
                    connection
                        .activity
                        .limit_waits(&self.account_waiting_connections, account.to_owned());
                }
                Some(claim)
            };
            if !admission.count(claim) {
                return Err(self.account_overloaded(&caller, "connections"));
            }
            // The connection stops counting as anonymous even if the call is refused below, because
            // all accounts share the limit on anonymous connections.
            admission.mark_admitted();
        }
        let permit = self.take_permit(&caller, call.name)?;
        if call.is_session() || call.waits() {
            let session_auth = SessionAuth::new(self, call, &caller, request);
            request.extensions.insert(session_auth.map_err(|why| error::no_caller(&why))?);
        }
        if let Some(admission) = request.extensions.get::<Admission>() {
            admission.mark_admitted();
        }
        // The handlers do not need the secret.
        request.headers.remove(AUTHORIZATION);
        request.extensions.insert(caller);
        request.extensions.insert(permit.clone());
        Ok(Some(permit))
    }

    /// Returns the maximum number of concurrent calls in one session. It equals the limit on
    /// streams per connection.
    pub(super) fn calls_per_session(&self) -> usize {
        self.calls_per_session
    }

    /// Takes a concurrency permit for one call of `caller`. Fails if a limit is reached.
    pub(super) fn take_permit(&self, caller: &Caller, call: &str) -> Result<Place, ApiError> {
        let limiter = match call {
            "Renew" => &self.renewals,
            "ContentKey" if caller.subject.account().is_some() => &self.account_content_keys,
            _ => &self.limiter,
        };
        limiter.enter(&caller.subject).map_err(|full| match full {
            Full::Node => error::not_answered(&NotAnswered::Overloaded),
            Full::Account => self.account_overloaded(caller, "calls"),
        })
    }

    fn account_overloaded(&self, caller: &Caller, what: &str) -> ApiError {
        if self.account_warnings.allows() {
            let account = caller.subject.account();
            tracing::warn!(account, "an account has reached its limit of {what}");
        }
        error::account_overloaded(what)
    }

    /// Fails if the peer presented a certificate that is revoked.
    pub(super) fn require_unrevoked(&self, peer: &Peer) -> Result<(), NoCaller> {
        match (&peer.certificate, &peer.identity) {
            (Some(certificate), Some(identity)) if (self.is_revoked)(certificate) => {
                Err(NoCaller::Revoked(identity.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the subject of the bearer token with this digest.
    pub(super) fn token_subject(&self, token: &[u8; 32]) -> Option<Subject> {
        (self.find_token)(token)
    }

    /// Returns the request's ServiceAccount token, unless a certificate identifies the caller.
    pub(super) fn service_account_token(&self, request: &Parts) -> Option<(&Arc<Verifier>, Token)> {
        let verifier = self.service_accounts.as_ref()?;
        request.extensions.get::<Peer>().filter(|peer| peer.identity.is_none())?;
        Some((verifier, Token::recognize(bearer_token(&request.headers).ok()?)?))
    }

    async fn service_account_caller(
        &self,
        verifier: &Verifier,
        token: &Token,
    ) -> Result<Caller, ApiError> {
        let mut name = verifier.application(token);
        if matches!(name, Err(Rejection::UnknownKey | Rejection::Issuer))
            && let Ok(_retry_permit) = self.token_retries.try_acquire()
        {
            name = verifier.application_after_fetch(token).await;
        }
        let name = name.map_err(|why| error::account_rejected(&why))?;
        let subject = application(&name).map_err(|why| error::invalid_name(&why))?;
        Ok(Caller { subject, role: Role::Application })
    }

    pub(super) fn require_open_to(&self, address: IpAddr) -> Result<(), ApiError> {
        (self.is_open_to)(address).then_some(()).ok_or_else(|| error::not_admitted(address))
    }

    /// Identifies a caller that has a certificate, a token from the ledger, or no credential.
    async fn site_caller(&self, request: &Parts) -> Result<Caller, ApiError> {
        let token = bearer_token(&request.headers).unwrap_or_default();
        let peer = request.extensions.get::<Peer>().filter(|peer| peer.identity.is_none());
        if let Some(peer) = peer.filter(|_| token.starts_with(wire::ANONYMOUS_PREFIX)) {
            self.require_open_to(peer.address)?;
            if request.extensions.get::<FromProxy>().is_some() {
                return Err(error::proxy_not_admitted(peer.address));
            }
            let subject =
                application(&format!("anonymous/{}", hex::encode(&token_digest(token)[..12])));
            let subject = subject.map_err(|why| error::invalid_name(&why))?;
            return Ok(Caller { subject, role: Role::Application });
        }
        self.caller(request).await.map_err(|why| match why {
            NoCaller::UnknownToken if token.starts_with(wire::JOINED_PREFIX) => {
                error::machine_removed()
            }
            why => error::no_caller(&why),
        })
    }

    /// Identifies the caller by certificate or bearer token. Waits briefly for a token that this
    /// node may not have applied yet.
    async fn caller(&self, request: &Parts) -> Result<Caller, NoCaller> {
        let peer = request.extensions.get::<Peer>().ok_or(NoCaller::Nobody)?;
        self.require_unrevoked(peer)?;
        let lookup = || caller_of(peer, &request.headers, |token| self.token_subject(token));
        let mut found = lookup();
        let started = Instant::now();
        let mut retry_permit = None;
        while matches!(found, Err(NoCaller::UnknownToken))
            && (self.may_lag)()
            && started.elapsed() < TOKEN_LAG_MAX
        {
            if retry_permit.is_none() {
                let Ok(permit) = self.token_retries.try_acquire() else { break };
                retry_permit = Some(permit);
            }
            sleep(TOKEN_PAUSE).await;
            found = lookup();
        }
        // The ledger forgets an expired token, so its name is not known.
        if found == Err(NoCaller::UnknownToken) && self.token_warnings.allows() {
            tracing::warn!(from = %peer.address, "refused an expired, revoked or unknown token");
        }
        found
    }

    /// Counts an error in the metrics and returns its status.
    pub(super) fn to_status(&self, error: ApiError) -> Status {
        self.errors.to_status(error)
    }

    /// Starts the request metrics of a call.
    pub(super) fn count(&self, call: &'static str) -> CallGuard {
        // Until it is answered, a call that ends was canceled by its caller.
        CallGuard::begin(call, &self.metrics, Code::Cancelled)
    }

    fn error_response(&self, error: ApiError) -> Response {
        self.to_status(error).into_http()
    }

    /// Converts tonic's errors for an oversized or undecodable request to `INVALID` errors.
    pub(super) fn map_decode_error(&self, call: &Call, status: Status) -> Status {
        match status.code() {
            Code::OutOfRange => self.to_status(error::invalid(format!(
                "the request is longer than {} bytes, the limit",
                call.message_bytes(self.request_bytes)
            ))),
            Code::Internal => {
                self.to_status(error::invalid("the request message cannot be decoded"))
            }
            _ => status,
        }
    }
}

async fn authorize(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    if rest::auth::is_rest(request.uri().path()) {
        return rest::auth::authorize(&gate, request, next).await;
    }
    let Some(call) = Call::of_path(request.uri().path()) else {
        let _counted = CallGuard::begin("unknown", &gate.metrics, Code::Unimplemented);
        return gate.error_response(error::no_such_call(request.uri().path()));
    };
    let mut call_guard = gate.count(call.name);
    let (mut parts, body) = request.into_parts();
    let response = match gate.admit(call, &mut parts).await {
        Ok(_permit) => match timeout(CALL_MAX, next.run(Request::from_parts(parts, body))).await {
            Ok(response) => match Status::from_header_map(response.headers()) {
                Some(status) if status.details().is_empty() => {
                    gate.map_decode_error(call, status).into_http()
                }
                _ => response,
            },
            Err(_) => gate.error_response(timed_out()),
        },
        Err(error) => gate.error_response(error),
    };
    // A successful response has its status in the trailers, and that status is always OK.
    call_guard.code = Status::from_header_map(response.headers()).map_or(Code::Ok, |s| s.code());
    response
}

pub(super) fn timed_out() -> ApiError {
    let detail = format!("no answer within {} s", CALL_MAX.as_secs());
    error::not_answered(&NotAnswered::Unknown { detail })
}

/// A guard for a call in progress. Dropping it records the call's code and duration.
pub(super) struct CallGuard {
    call: &'static str,
    began: Instant,
    metrics: Arc<Metrics>,
    pub(super) code: Code,
}

impl CallGuard {
    fn begin(call: &'static str, metrics: &Arc<Metrics>, code: Code) -> Self {
        metrics.request_began();
        Self { call, began: Instant::now(), metrics: metrics.clone(), code }
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.metrics.request_ended(self.call, code_name(self.code), self.began.elapsed());
    }
}

/// Returns the name of a status code as the gRPC specification spells it.
pub(super) fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
