//! Records who changed what: each successful operator call in [`CHANGES`] adds a history record.
//!
//! From level 7, the record is in the log entry of its change, so a leader failure keeps both or
//! neither. Below, it is an entry of its own, committed after the change and before the reply.
//! `TransferLeader` has no entry. It is recorded before it runs, and therefore even if it fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::BodyExt as _;
use ledger::Ledger;
use ledger::command::{AccessChange, Action, Command};
use ledger::level::Level;
use license::package::Package;
use license::reset::ClockReset;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::cluster::trust;
use super::json::DESCRIPTORS;
use super::roles::Call;
use crate::net::identity::Caller;
use crate::raft::service::{RECORDER, Recorder, Service};

const PERSON_BYTES_MAX: usize = 128;

/// Each call that changes something: its name, the recorded action, and the fields of its
/// request or reply that are recorded, by their JSON names. Never list a secret.
const CHANGES: &[(&str, &str, &[&str])] = &[
    ("Init", "form-cluster", &[]),
    ("Upgrade", "raise-level", &["level", "target"]),
    ("FinishRestore", "restore", &[]),
    ("EndFreeze", "end-freeze", &["leftMs"]),
    ("NarrowFreeze", "narrow-freeze", &[]),
    ("TransferLeader", "request-leader-transfer", &["to"]),
    ("SetMaintenance", "set-maintenance", &["lengthMs"]),
    ("ReplaceNode", "replace-node", &["oldNode", "newNode", "undo"]),
    ("ResetClock", "reset-clock", &["firm"]),
    ("SetUsageRetention", "set-retention", &["days", "mebibytes"]),
    ("Revoke", "revoke-seat", &["seat"]),
    ("InstallLicense", "install-license", &["license", "serial"]),
    ("RemoveLicense", "remove-license", &["license"]),
    ("RepairLicense", "repair-license", &["license"]),
    ("WithdrawShare", "withdraw-share", &["license", "node"]),
    ("StartEmergency", "start-emergency", &["license"]),
    ("AddNamedUser", "add-named-user", &["license", "user"]),
    ("RemoveNamedUser", "remove-named-user", &["license", "user"]),
    ("DenyDevices", "deny-devices", &["product", "remove", "ids"]),
    ("AllowLine", "allow-line", &["product", "line", "remove"]),
    ("SignDeviceReport", "report-devices", &["license", "number"]),
    ("ApplyPolicy", "apply-policy", &["revision"]),
    ("IssueToken", "issue-token", &["subject"]),
    ("RevokeToken", "revoke-token", &["subject"]),
    ("AddJoinCode", "add-join-code", &["name", "uses", "subnets"]),
    ("EndJoinCodes", "end-join-codes", &["name"]),
    ("RemoveMachines", "remove-machines", &["subjects"]),
    ("AllowMachines", "allow-machines", &["ids"]),
    ("RevokeName", "revoke-name", &["subject"]),
    ("CarryOverUse", "carry-over-use", &["account", "license"]),
    ("RemoveAccount", "remove-account", &["account"]),
    ("RevokeCertificate", "revoke-certificate", &["revoked/subject", "revoked/fingerprint"]),
    ("AddTrust", "add-trust", &["kind", "digest"]),
    ("RemoveTrust", "remove-trust", &["kind", "digest"]),
    ("RotateRoot", "rotate-root", &["oldRoot", "newRoot"]),
];

/// Runs a call and records it if it is a change. This middleware runs after authorization.
/// `bytes_max` is the configured request size limit.
pub(super) async fn record_change(
    State((service, bytes_max)): State<(Service, u32)>,
    request: Request,
    next: Next,
) -> Response {
    let call = Call::of_path(request.uri().path());
    let change = call.and_then(|call| CHANGES.iter().find(|change| change.0 == call.name));
    let (Some(call), Some(&(_, action, fields)), Some(caller)) =
        (call, change, request.extensions().get::<Caller>())
    else {
        return next.run(request).await;
    };
    let person = person(&MetadataMap::from_headers(request.headers().clone()));
    let action =
        Action { by: caller.subject.clone(), person, action: action.into(), detail: String::new() };
    let (head, body) = request.into_parts();
    // This fits the request of every call in `CHANGES`. Each service applies its own limit.
    let limit = ledger::policy::ENCODED_BYTES_MAX.max(bytes_max as usize) + PREFIX_BYTES;
    let Ok(body) = axum::body::to_bytes(body, limit).await else {
        return Status::out_of_range("the request is too long").into_http();
    };
    // A separate task records the change even if the caller disconnects.
    let recorded = crate::raft::spawn(async move {
        let method = method(call);
        let arguments = to_json(method.input(), &body);
        let response = next.run(Request::from_parts(head, body.into()));
        // Only the leader can record, and after this call it no longer leads.
        if call.name == "TransferLeader" {
            record(&service, Action { detail: detail(fields, &[arguments]), ..action }).await;
            return Some(response.await);
        }
        let is_in_entry = Arc::new(AtomicBool::new(false));
        let recorder = recorder(action.clone(), fields, arguments.clone(), is_in_entry.clone());
        let was_below_seven = service.peek(Ledger::level) < Level::SEVEN;
        let (head, body) = RECORDER.scope(recorder, response).await.into_parts();
        // The ledger itself records a raise or a restore that ends at level 7.
        let sets_level = ["Upgrade", "FinishRestore"].contains(&call.name);
        if !was_below_seven
            || is_in_entry.load(Ordering::Relaxed)
            || (sets_level && service.peek(Ledger::level) >= Level::SEVEN)
        {
            return Some(Response::from_parts(head, body));
        }
        if Status::from_header_map(&head.headers).is_some() {
            return Some(Response::from_parts(head, body));
        }
        let body = body.collect().await.ok()?;
        let (trailers, body) = (body.trailers().cloned(), body.to_bytes());
        let reply = to_json(method.output(), &body);
        if took_effect(call, &reply) {
            record(&service, Action { detail: detail(fields, &[reply, arguments]), ..action })
                .await;
        }
        // A stream has no length, so that no `content-length` comes before the trailers.
        let body = Body::from_stream(Body::from(body).into_data_stream());
        Some(Response::from_parts(head, Body::new(body.with_trailers(async { trailers.map(Ok) }))))
    });
    let lost = || Status::unknown("the call ended without a reply").into_http();
    recorded.await.ok().flatten().unwrap_or_else(lost)
}

/// Returns the recorder of one call. It sets `is_used` when it gives a command a record.
fn recorder(
    action: Action,
    fields: &'static [&str],
    arguments: Value,
    is_used: Arc<AtomicBool>,
) -> Recorder {
    Box::new(move |ledger, command| {
        let level = if let Command::Genesis(it) = command { it.level } else { ledger.level() };
        let results = (level >= Level::SEVEN).then(|| results(ledger, command))??;
        is_used.store(true, Ordering::Relaxed);
        Some(Action { detail: detail(fields, &[results, arguments.clone()]), ..action.clone() })
    })
}

/// Returns the recorded fields that the reply will have if `command` succeeds, where they differ
/// from the request's. Returns `None` for a command that gets no record.
fn results(ledger: &Ledger, command: &Command) -> Option<Value> {
    Some(match command {
        // The call's record goes with another of its commands, or the ledger writes it.
        Command::PolicyPart(_) | Command::FinishReplacement(_) | Command::RaiseLevel(_) => {
            return None;
        }
        Command::ApplyPolicy(it) => json!({ "revision": it.expected_revision.saturating_add(1) }),
        Command::Install(it) => {
            let package = Package::decode(&it.package).ok()?;
            let terms = package.claimed_terms();
            json!({ "license": terms.license.to_string(), "serial": terms.serial.0 })
        }
        Command::ResetClock(it) => {
            json!({ "firm": ClockReset::decode(&it.reset).ok()?.claimed_certificate().firm().0 })
        }
        Command::SetRetention(it) => {
            json!({ "days": it.retention.days(), "mebibytes": it.retention.mebibytes() })
        }
        Command::RevokeCertificate(it) => {
            let (subject, fingerprint) = (it.subject.to_string(), hex::encode(it.fingerprint));
            json!({ "revoked": { "subject": subject, "fingerprint": fingerprint } })
        }
        Command::Trust(it) => {
            let (kind, digest) = trust::kind_and_digest(&it.anchor);
            json!({ "kind": kind, "digest": digest })
        }
        Command::Access(it) if **it == AccessChange::EndFreeze => {
            json!({ "leftMs": ledger.quiet_until().map_or(0, |it| it.millis_since(ledger.clock())) })
        }
        _ => Value::Null,
    })
}

/// Returns the unverified name of the person on whose behalf the caller acts.
pub(super) fn person(metadata: &MetadataMap) -> Option<String> {
    let bytes = metadata.get_bin(wire::PERSON_HEADER)?.to_bytes().ok()?;
    let mut name = String::from_utf8_lossy(&bytes).replace(char::is_control, " ");
    name.truncate(name.floor_char_boundary(PERSON_BYTES_MAX));
    Some(name).filter(|name| !name.is_empty())
}

/// Returns whether a successful call changed anything. Some calls also succeed as a dry run, or
/// as one step of many.
fn took_effect(call: &Call, reply: &Value) -> bool {
    match call.name {
        "Upgrade" => reply["raised"] == true,
        "ReplaceNode" => reply["ended"] == true,
        _ => true,
    }
}

async fn record(service: &Service, action: Action) {
    if service.peek(|ledger| ledger.level() < Level::TWO) {
        return;
    }
    if let Err(why) = service.submit_here(Command::RecordAction(action.clone())).await {
        tracing::warn!(?action, %why, "an operator's call may be missing from the history");
    }
}

/// Formats `fields` as `name value, name value`. Each comes from the first message that has it.
fn detail(fields: &[&str], messages: &[Value]) -> String {
    let found = fields.iter().filter_map(|field| {
        let value = messages.iter().find_map(|message| message.pointer(&format!("/{field}")))?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Some(format!("{} {text}", field.rsplit('/').next()?))
    });
    found.collect::<Vec<_>>().join(", ")
}

/// The length of a gRPC message's prefix: a compression flag and the message length.
const PREFIX_BYTES: usize = 5;

fn to_json(descriptor: MessageDescriptor, framed: &Bytes) -> Value {
    let message =
        framed.split_first_chunk::<PREFIX_BYTES>().and_then(|([_, length @ ..], rest)| {
            DynamicMessage::decode(descriptor, rest.get(..u32::from_be_bytes(*length) as usize)?)
                .ok()
        });
    json!(message)
}

fn method(call: &Call) -> MethodDescriptor {
    let service = DESCRIPTORS.get_service_by_name(call.service);
    let method = service.and_then(|it| it.methods().find(|method| method.name() == call.name));
    method.expect("every call in the table of roles is declared")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::roles::CALLS;
    use crate::net::identity::Role;

    /// Name prefixes of the operator calls that are not in `CHANGES`. These are reads, early steps
    /// of a restore, changes to a node's own files, and `SignReport`, which records itself.
    /// `SetAccountTokens` follows every sign-in and `RecordPortal` every sync, so their records
    /// would crowd out the operators' changes.
    const NOT_RECORDED: &str = "List Get Status NodeStatus Seats RequestLicense UsagePages Backup BeginRestore \
         RestorePart RestoreHistory RecordBackup InstallEnrollment PublishRenewal SignReport \
         SetAccountTokens RecordPortal";

    #[test]
    fn every_operator_call_is_classified_and_its_fields_exist() {
        for call in CALLS.iter().filter(|call| call.roles == [Role::Operator]) {
            let change = CHANGES.iter().find(|change| change.0 == call.name);
            let exempt = NOT_RECORDED.split(' ').any(|prefix| call.name.starts_with(prefix));
            assert_ne!(
                change.is_some(),
                exempt,
                "{} must be in either CHANGES or NOT_RECORDED",
                call.name
            );
            for field in change.into_iter().flat_map(|change| change.2) {
                let name = field.split('/').next().unwrap();
                let has =
                    |message: MessageDescriptor| message.get_field_by_json_name(name).is_some();
                assert!(has(method(call).input()) || has(method(call).output()), "{field}");
            }
        }
    }
}
