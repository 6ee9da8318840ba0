//! The commands that one node may forward to another. The test sends every command to the peer
//! listener, as a member does.
//!
//! A member may forward requests for seats and units on behalf of an application or an operator.
//! On its own behalf, it may forward only commands that carry their own proof or take effect once.
//! Administrative commands reach the leader on the operator's own connection, so that a member
//! cannot act as an operator.

use std::collections::BTreeSet;

use ledger::command::{Batch, Command, LaterCommand, Restore};
use ledger::name::Subject;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};
use wire::peer::peer_client::PeerClient;
use wire::peer::{ForwardRequest, Packed, PresentRequest};
use wire::peer_v2::ForwardAllRequest;
use wire::peer_v2::forwarder_client::ForwarderClient;

use super::bed::{self, Doors, connect};

/// Golden batches that together contain every kind of command.
const EVERY_COMMAND: [&[u8]; 14] = [
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-2.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-2-devices.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-3-extend.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-3-term.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-3-idle.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-3-account.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-4-portal.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-4-maintenance.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-4-access.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-5.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-6.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-6-units.bin"),
    include_bytes!("../../../../crates/ledger/tests/golden/batch-2-level-7.bin"),
];

/// The format version of packed peer messages. Another version would fail with a different error.
pub(crate) const FORMAT: u32 = 2;

/// The identity in each node's certificate.
const CERTIFICATES: [&str; 3] =
    ["trine://peer/node-1", "trine://peer/node-2", "trine://peer/node-3"];

/// On whose behalf a node may forward a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Forwarding {
    /// For an application or an operator, whose subject is in the command.
    OnBehalf,
    /// For itself. The command carries its own proof, or takes effect only once.
    Own,
    /// Never. An operator sends the command to the leader, or the leader proposes it itself.
    Never,
}

macro_rules! table {
    ($($pattern:pat $(if $guard:expr)? => $name:literal $forwarding:ident,)*) => {
        /// The match has no wildcard, so that a new command must be added to the table.
        fn classify(command: &Command) -> (&'static str, Forwarding) {
            match command { $($pattern $(if $guard)? => ($name, Forwarding::$forwarding),)* }
        }

        const NAMES: &[&str] = &[$($name),*];
    };
}

table! {
    Command::Genesis(_) => "Genesis" Own,
    Command::Acquire(_) => "Acquire" OnBehalf,
    Command::Renew(_) => "Renew" OnBehalf,
    Command::RenewIdle(_) => "RenewIdle" OnBehalf,
    Command::ExtendBorrow(_) => "ExtendBorrow" OnBehalf,
    Command::Release(_) => "Release" OnBehalf,
    Command::Cancel(_) => "Cancel" OnBehalf,
    Command::Revoke(_) => "Revoke" Never,
    Command::Install(_) => "Install" Never,
    Command::Attest(_) => "Attest" Own,
    Command::SignTerm(_) => "SignTerm" Never,
    Command::SignNodeTerm(_) => "SignNodeTerm" Own,
    Command::WithdrawShare(_) => "WithdrawShare" Never,
    Command::Heartbeat(_) => "Heartbeat" Own,
    Command::IssueToken(_) => "IssueToken" Never,
    Command::RevokeToken(_) => "RevokeToken" Never,
    Command::Restore(Restore::Begin(_)) => "Restore::Begin" Own,
    Command::Restore(Restore::Part(_)) => "Restore::Part" Never,
    Command::Restore(Restore::Finish(_)) => "Restore::Finish" Never,
    Command::BeginReplacement(_) => "BeginReplacement" Never,
    Command::FinishReplacement(_) => "FinishReplacement" Never,
    Command::AbandonReplacement(_) => "AbandonReplacement" Never,
    Command::OrderRepair(_) => "OrderRepair" Never,
    Command::RepairShare(_) => "RepairShare" Own,
    Command::ResetClock(_) => "ResetClock" Never,
    Command::RevokeCertificate(_) => "RevokeCertificate" Never,
    Command::RaiseLevel(_) => "RaiseLevel" Never,
    Command::SetRetention(_) => "SetRetention" Never,
    Command::Trust(_) => "Trust" Never,
    Command::Distrust(_) => "Distrust" Never,
    Command::AcquireWith(_) => "AcquireWith" OnBehalf,
    Command::Unlock(_) => "Unlock" OnBehalf,
    Command::RotateRoot(_) => "RotateRoot" Never,
    Command::RemoveLicense(_) => "RemoveLicense" Never,
    Command::PolicyPart(_) => "PolicyPart" Never,
    Command::ApplyPolicy(_) => "ApplyPolicy" Never,
    Command::Consume(_) => "Consume" OnBehalf,
    Command::StartEmergency(_) => "StartEmergency" Never,
    Command::AddNamedUser(_) => "AddNamedUser" Never,
    Command::RemoveNamedUser(_) => "RemoveNamedUser" Never,
    Command::RecordAction(_) => "RecordAction" Never,
    Command::Device(_) => "Device" Never,
    Command::Account(_) => "Account" Never,
    Command::RecordPortal(_) => "RecordPortal" Never,
    Command::SetMaintenance(_) => "SetMaintenance" Never,
    Command::RenewLonger(_) => "RenewLonger" OnBehalf,
    it if it.as_later() == Some(&LaterCommand::NarrowFreeze) => "NarrowFreeze" Never,
    it if matches!(it.as_later(), Some(LaterCommand::ConsumePinned(_))) => "ConsumePinned" OnBehalf,
    Command::Access(_) => "Access" Never,
    Command::ConsumeFor(..) => "ConsumeFor" OnBehalf,
    Command::RecordChange(_) => "RecordChange" Never,
    Command::NoteRequest(_) => "NoteRequest" Own,
}

/// Returns a copy of the command with this subject.
fn with_subject(command: &Command, subject: &str) -> Command {
    let subject = Subject::parse(subject).expect("a subject");
    if let Some(LaterCommand::ConsumePinned(mut pinned)) = command.as_later().cloned() {
        pinned.consume.subject = subject;
        return Command::later(LaterCommand::ConsumePinned(pinned));
    }
    let mut command = command.clone();
    match &mut command {
        Command::Acquire(acquire) => acquire.subject = subject,
        Command::Renew(renew) => renew.subject = subject,
        Command::RenewIdle(idle) | Command::RenewLonger(idle) => idle.renew.subject = subject,
        Command::ExtendBorrow(extend) => extend.renew.subject = subject,
        Command::Release(release) => release.subject = subject,
        Command::Cancel(cancel) => cancel.subject = subject,
        Command::Consume(consume) | Command::ConsumeFor(consume, _) => consume.subject = subject,
        Command::AcquireWith(with) => with.acquire.subject = subject,
        Command::Unlock(unlock) => unlock.subject = subject,
        other => panic!("{other:?} has no subject"),
    }
    command
}

/// A client of one node's peer listener that poses as the running process of another node.
pub(crate) struct Member {
    pub(crate) client: PeerClient<tonic::transport::Channel>,
    batches: ForwarderClient<tonic::transport::Channel>,
    incarnation: Vec<u8>,
}

impl Member {
    /// Connects to node 1 as node 2.
    pub(crate) async fn node_2_at_node_1(nodes: &[Doors]) -> Self {
        Self::at(nodes, 1, 2).await
    }

    /// Connects to node `other` as node `own`.
    pub(crate) async fn at(nodes: &[Doors], other: usize, own: usize) -> Self {
        let to_own = connect(&nodes[own - 1].peers, Some(CERTIFICATES[other - 1])).await;
        let present = PeerClient::new(to_own).present(PresentRequest {}).await.expect("an answer");
        let channel = connect(&nodes[other - 1].peers, Some(CERTIFICATES[own - 1])).await;
        let incarnation = present.into_inner().incarnation;
        Self {
            client: PeerClient::new(channel.clone()),
            batches: ForwarderClient::new(channel),
            incarnation,
        }
    }

    /// Builds a request with the incarnation id of the node's running process.
    pub(crate) fn request_with_incarnation<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let value = MetadataValue::from_bytes(&self.incarnation);
        request.metadata_mut().insert_bin("trine-incarnation-bin", value);
        request
    }

    /// Forwards a command, alone and in a batch. Returns whether it was authorized, whatever its
    /// outcome.
    async fn forward(&mut self, command: &Command) -> bool {
        let body = postcard::to_allocvec(command).expect("it encodes");
        let command = Packed { format: FORMAT, body, ..Packed::default() };
        let request = ForwardRequest { command: Some(command), within_ms: 2_000 };
        let batch =
            self.request_with_incarnation(ForwardAllRequest { requests: vec![request.clone(); 2] });
        let batched = self.batches.forward_all(batch).await.map(|it| it.into_inner().replies.len());
        let alone = self.client.forward(self.request_with_incarnation(request)).await;
        assert_eq!(
            batched.map_err(|it| it.code()),
            alone.as_ref().map(|_| 2).map_err(|it| it.code())
        );
        match alone {
            Ok(_) => true,
            Err(status) if status.code() == Code::PermissionDenied => false,
            // Any other error says nothing about authorization.
            Err(status) => panic!("{status:?}"),
        }
    }
}

#[tokio::test]
async fn a_member_may_forward_client_commands_but_not_administrative_ones() {
    let nodes = bed::nodes();
    bed::form(&nodes).await;
    let mut member = Member::node_2_at_node_1(&nodes).await;
    let every =
        EVERY_COMMAND.map(|file| Batch::decode(file).expect("a golden batch").commands).concat();
    let mut seen = BTreeSet::new();
    for command in &every {
        let (name, forwarding) = classify(command);
        seen.insert(name);
        if forwarding == Forwarding::OnBehalf {
            // The subject must have the prefix of an application or an operator. Nodes take no
            // seats.
            let subjects = [("app:cad", true), ("op:ana", true), ("node-2", false), ("cad", false)];
            for (subject, wanted) in subjects {
                let command = with_subject(command, subject);
                assert_eq!(member.forward(&command).await, wanted, "{name} of {subject}");
            }
        } else {
            assert_eq!(member.forward(command).await, forwarding == Forwarding::Own, "{name}");
        }
    }
    let known: BTreeSet<_> = NAMES.iter().copied().collect();
    assert_eq!(seen, known, "the golden batches must contain every command");
}
