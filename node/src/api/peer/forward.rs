//! Handles the commands that followers forward to the leader.
//!
//! `node/tests/node/authorization/forwarded.rs` tries to forward every kind of command.

use std::time::Duration;

use futures_util::future::try_join_all;
use ledger::command::{Command, Restore};
use tonic::{Request, Response, Status};
use wire::peer::{ForwardReply, ForwardRequest, forward_reply};
use wire::peer_v2::forwarder_server::Forwarder;
use wire::peer_v2::{ForwardAllReply, ForwardAllRequest};

use super::PeerHandler;
use crate::net::identity::is_caller;
use crate::peer::pool::FORWARDED_MAX;
use crate::raft::message::{pack, unpack};

/// Decodes a forwarded command and the sender's timeout. Fails if a follower may not send it.
pub(super) fn decode_forwarded(request: ForwardRequest) -> Result<(Command, Duration), Status> {
    let command: Command = unpack(&request.command.unwrap_or_default())?;
    if !may_be_forwarded(&command) {
        return Err(Status::permission_denied(
            "only seat requests are forwarded; send other operator requests directly to the leader",
        ));
    }
    Ok((command, Duration::from_millis(request.within_ms.into())))
}

impl PeerHandler {
    /// Proposes a forwarded command. A node that is not the leader refuses it, so a command is
    /// forwarded at most once.
    pub(super) async fn propose(
        &self,
        (command, within): (Command, Duration),
    ) -> Result<ForwardReply, Status> {
        let result = match self.service.submit_forwarded(command, within).await {
            Ok(reply) => forward_reply::Result::Reply(pack(&reply)?),
            Err(why) => match why.to_wire() {
                Some(not_done) => forward_reply::Result::NotDone(not_done),
                None => forward_reply::Result::Unknown(why.to_string()),
            },
        };
        Ok(ForwardReply { result: Some(result) })
    }
}

#[tonic::async_trait]
impl Forwarder for PeerHandler {
    async fn forward_all(
        &self,
        request: Request<ForwardAllRequest>,
    ) -> Result<Response<ForwardAllReply>, Status> {
        let (_, ForwardAllRequest { requests }) = self.verify_peer(request).await?;
        if requests.len() > FORWARDED_MAX {
            return Err(Status::invalid_argument("too many commands in one call"));
        }
        let commands: Vec<_> =
            requests.into_iter().map(decode_forwarded).collect::<Result<_, _>>()?;
        let replies = try_join_all(commands.into_iter().map(|it| self.propose(it))).await?;
        Ok(Response::new(ForwardAllReply { replies }))
    }
}

/// Returns whether a follower may send this command, for a client or for itself. Operator commands
/// reach the leader only on the operator's own connection, so a follower cannot act as an operator.
fn may_be_forwarded(command: &Command) -> bool {
    match command {
        // Nodes take no seats, so the subject must be a client's.
        Command::Acquire(acquire) => is_caller(&acquire.subject),
        Command::AcquireWith(with) => is_caller(&with.acquire.subject) && with.is_canonical(),
        // Of the commands in `Access`, a client may send only a request for units.
        Command::Consume(_) | Command::ConsumeFor(..) | Command::Access(_) => {
            command.consumption().is_some_and(|consume| is_caller(&consume.subject))
        }
        Command::Unlock(unlock) => is_caller(&unlock.subject),
        Command::Renew(renew) => is_caller(&renew.subject),
        Command::RenewIdle(idle) | Command::RenewLonger(idle) => is_caller(&idle.renew.subject),
        Command::ExtendBorrow(extend) => is_caller(&extend.renew.subject),
        Command::Release(release) => is_caller(&release.subject),
        Command::Cancel(cancel) => is_caller(&cancel.subject),
        // These carry their own proofs. Genesis and the note of a request take effect only once, and
        // a restore only before the cluster is formed.
        Command::Attest(_)
        | Command::Heartbeat(_)
        | Command::SignNodeTerm(_)
        | Command::Genesis(_)
        | Command::RepairShare(_)
        | Command::NoteRequest(_)
        | Command::Restore(Restore::Begin(_)) => true,
        Command::Revoke(_)
        | Command::Install(_)
        | Command::SignTerm(_)
        | Command::WithdrawShare(_)
        | Command::IssueToken(_)
        | Command::RevokeToken(_)
        | Command::Restore(Restore::Part(_) | Restore::Finish(_))
        | Command::BeginReplacement(_)
        | Command::FinishReplacement(_)
        | Command::AbandonReplacement(_)
        | Command::OrderRepair(_)
        | Command::ResetClock(_)
        | Command::RevokeCertificate(_)
        | Command::RaiseLevel(_)
        | Command::SetRetention(_)
        | Command::Trust(_)
        | Command::Distrust(_)
        | Command::PolicyPart(_)
        | Command::ApplyPolicy(_)
        | Command::StartEmergency(_)
        | Command::AddNamedUser(_)
        | Command::RemoveNamedUser(_)
        | Command::Device(_)
        | Command::Account(_)
        | Command::RecordAction(_)
        | Command::RecordChange(_)
        | Command::RecordPortal(_)
        | Command::SetMaintenance(_)
        | Command::RotateRoot(_)
        | Command::RemoveLicense(_) => false,
    }
}
