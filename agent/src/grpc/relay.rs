//! Relaying one seat call. Proofs cover the lease id, so ids pass unchanged, and the agent
//! keeps users apart by recording each lease's owner.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, ErrorInfo, StatusExt as _};
use trine_client::retry::took_nothing;
use trine_client::{Client, Failure, Outcome, Reason};
use wire::seats::SeatRequest;
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;
use wire::{v1, v2};

use crate::caller::Caller;
use crate::error::{failure, outcome_name, upstream};
use crate::leases::Leases;

const TTL_MS_MAX: u64 = 86_400_000;
/// How long an owner is remembered beyond the TTL after its last call.
const RETENTION_MARGIN_MS: u64 = 120_000;

pub(super) async fn relay(
    leases: &Arc<Leases>,
    caller: &Caller,
    server: Option<&Client>,
    mut call: Call,
) -> Result<Answer, Failure> {
    let mut released = None;
    match &mut call {
        Call::Clock(_) => {}
        Call::Acquire(request) => {
            return acquire(leases, caller, server, std::mem::take(request).into()).await;
        }
        Call::Renew(request) => check_renewal(leases, caller, request.request.as_ref())?,
        Call::Release(v1::ReleaseRequest { lease, .. })
        | Call::Cancel(v1::CancelRequest { lease })
        | Call::Unlock(v2::ReleaseRequest { lease, .. }) => {
            leases.table().check_relayed(*released.insert(id(lease)?), &caller.owner)?;
        }
        Call::Consume(request) => scope_to_caller(leases, caller, request)?,
    }
    let answer = send(leases, server, call).await?;
    if let Some(id) = released {
        leases.table().remove(id);
    }
    Ok(answer)
}

/// Names the caller as the requester, and keeps its request ids apart from those of other users.
pub(super) fn scope_to_caller(
    leases: &Leases,
    caller: &Caller,
    request: &mut v2::ConsumeRequest,
) -> Result<(), Failure> {
    let scoped = format!("{}{}", caller.scope_of_units(), id(&request.id)?);
    request.proof_id = request.program_id().to_vec();
    request.id = digest(&SHA256, scoped.as_bytes()).as_ref()[..16].to_vec();
    let claimed = request.requester.take().unwrap_or_default();
    request.requester = Some(caller.requester(claimed, &leases.current_machine()));
    Ok(())
}

/// `server` is the one that the caller has chosen.
async fn send(leases: &Leases, server: Option<&Client>, call: Call) -> Result<Answer, Failure> {
    match (server, call) {
        (None, call) => leases.relay(call).await,
        (Some(server), Call::Consume(call)) => crate::seats::consume(server, call).await,
        (Some(server), call) => Box::pin(server.relay(call)).await.map_err(upstream),
    }
}

pub(super) fn check_renewal(
    leases: &Leases,
    caller: &Caller,
    request: Option<&v1::RenewRequest>,
) -> Result<(), Failure> {
    let lease = request.map_or(&[][..], |request| &request.lease);
    leases.table().check_relayed(id(lease)?, &caller.owner)
}

async fn acquire(
    leases: &Arc<Leases>,
    caller: &Caller,
    server: Option<&Client>,
    mut request: SeatRequest,
) -> Result<Answer, Failure> {
    request.requester = caller.requester(request.requester, &leases.current_machine());
    // A start may be queued without a wait, and then polls.
    let wait = (request.wait_until_ms > 0 || request.hold_open_ms > 0)
        .then(|| caller.activity.begin_wait());
    if let Some(None) = wait {
        // Not zero, by which the client library would not recognize a poll.
        request.hold_open_ms = request.hold_open_ms.min(1);
    }
    let retention_ms = request.ttl_ms.max(request.borrow_ms).min(TTL_MS_MAX) + RETENTION_MARGIN_MS;
    let mut ids = vec![id(&request.items[0].lease)?];
    for (position, item) in request.items[1..].iter_mut().enumerate() {
        // The node would derive the id, and the agent would learn it too late.
        if item.lease.is_empty() {
            item.lease = digest(&SHA256, format!("{}/{position}", ids[0]).as_bytes()).as_ref()
                [..16]
                .to_vec();
        }
        ids.push(id(&item.lease)?);
    }
    // A borrow outlives its holder, and only the holder has the key of a proved lease.
    let may_release = (request.borrow_ms == 0 && server.is_none())
        && request.items.iter().all(|item| item.release_lock.is_empty());
    let holder = match caller.marker.as_ref().filter(|_| may_release) {
        Some(marker) => leases.watch_holder(marker).await,
        None => None,
    };
    let mut new = Vec::new();
    for id in ids {
        if leases.table().claim(id, &caller.owner, retention_ms, holder.clone())? {
            new.push(id);
        }
    }
    let answer = send(leases, server, Call::Acquire(request.into())).await;
    if answer.as_ref().is_err_and(|failure| {
        took_nothing(failure) || matches!(failure.reason, Reason::Invalid | Reason::IdReused)
    }) {
        new.into_iter().for_each(|id| leases.table().remove(id));
    }
    answer
}

fn id(bytes: &[u8]) -> Result<u128, Failure> {
    let invalid =
        |_| failure(Outcome::NotDone, Reason::Invalid, "a lease or request id must have 16 bytes");
    bytes.try_into().map(u128::from_be_bytes).map_err(invalid)
}

/// The status that a node would send, without the leader hint.
pub(super) fn status(failure: Failure) -> Status {
    let outcome = [("outcome".to_owned(), outcome_name(failure.outcome).to_owned())];
    let mut info = ErrorInfo::new(failure.reason.as_str(), wire::ERROR_DOMAIN, outcome);
    if let Some(at) = failure.at {
        info.metadata.insert("log_id".into(), format!("{}.{}.{}", at.epoch, at.index, at.position));
        info.metadata.insert("stamp_ms".into(), at.stamp_ms.to_string());
    }
    let details = ErrorDetails::with_error_info(info.reason, info.domain, info.metadata);
    Status::with_error_details(code(failure.reason), failure.message, details)
}

fn code(reason: Reason) -> Code {
    match reason.as_str() {
        "NO_SEAT_FREE" | "QUEUE_FULL" | "TOO_MANY_SEATS" | "LEDGER_FULL" | "OVERLOADED"
        | "SEATS_RESERVED" | "MAXIMUM_REACHED" | "POLICY_MAXIMUM" => Code::ResourceExhausted,
        "UNKNOWN_PRODUCT" | "NO_SUCH_LEASE" => Code::NotFound,
        "WAITED_IN_VAIN" | "TOO_LATE" | "OUTCOME_UNKNOWN" => Code::DeadlineExceeded,
        "INVALID" | "TOO_FAR_AHEAD" | "ID_REUSED" => Code::InvalidArgument,
        "NO_IDENTITY" | "CERTIFICATE_REVOKED" | "CERTIFICATE_REFUSED" => Code::Unauthenticated,
        "WRONG_ROLE" => Code::PermissionDenied,
        "WITHDRAWN" => Code::Aborted,
        "SHARES_MISSING" | "NOT_FORMED" | "RESTORING" | "RESTORED" => Code::FailedPrecondition,
        _ if reason.is_outage() => Code::Unavailable,
        _ => Code::FailedPrecondition,
    }
}
