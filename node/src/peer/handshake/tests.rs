//! Tests which peers a node accepts, which of their reports it trusts, and when it stops.

use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use wire::peer::hello_reply::Verdict;
use wire::peer::{self, HelloReply, HelloRequest, Packed};

use super::dial_back::check_caller;
use super::hello::{DUPLICATE_CONFIRM_DELAY, FIRST_CONTACT_MAX};
use super::origin::Origin;
use super::watermarks::{REORDER_MAX, node_watermark, to_wire};
use super::*;
use crate::base::raft_types::{Entry, EntryPayload, Membership, Vote, log_id};
use crate::peer::fencing::Denial;
use crate::peer::pool::{Dial, Dialing};
use crate::store::sim_disk::Platter;
use crate::store::watermark::Promise;

/// A dialer whose connections are all refused.
struct RefusingDialer;

impl Dial for RefusingDialer {
    fn dial(&self, _: u64, _: &str) -> Dialing {
        Box::pin(async { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) })
    }
}

/// node-1 in term 5, whose peers are node-2 and node-3.
struct Node {
    handshakes: PeerHandshakes,
    fencing: Fencing,
}

/// Returns a message that carries these watermarks.
fn message_with(promises: impl Into<Vec<peer::NodePromise>>) -> Packed {
    Packed { promises: promises.into(), ..Packed::default() }
}

impl Node {
    async fn new() -> Self {
        Self::with_origin(KnownOrigin::default()).await
    }

    async fn with_origin(origin: KnownOrigin) -> Self {
        let mut log = Log::open(Platter::new().open(), |_| {}).await.expect("an empty disk");
        log.save_vote(&Vote::new_committed(5, 2)).await.expect("the vote is saved");
        Self::with_log(log, origin)
    }

    fn with_log(log: Log, origin: KnownOrigin) -> Self {
        let members = [2, 3].map(|node| (node, format!("node-{node}:22451")));
        let incarnation = Incarnation([1; 16]);
        let peers = Peers::new(1, members, Arc::new(RefusingDialer), incarnation);
        let fencing = Fencing::new();
        let handshakes = PeerHandshakes::new(
            NodeId(1),
            incarnation,
            peers,
            log,
            move || origin,
            fencing.clone(),
        );
        Self { handshakes, fencing }
    }

    async fn cleared() -> Self {
        let node = Self::new().await;
        node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
        assert!(node.fencing.is_cleared());
        node
    }

    /// Delivers a hello reply with `verdict` from the peer `witness`.
    fn receive_verdict(&self, witness: u64, verdict: Verdict) -> Result<(), String> {
        let detail = "node-1:22451".to_owned();
        let reply = HelloReply { verdict: verdict.into(), detail, ..HelloReply::default() };
        self.handshakes.answered(witness, reply)
    }

    fn denied(&self) -> Option<Denial> {
        self.fencing.denied().now_or_never()
    }

    /// Delivers the report of `sender` that node `of` acknowledged `promise`. Returns the watermark
    /// that is then recorded for `of`.
    fn receive_report(&self, sender: u64, vote: Vote, of: u64, promise: Promise) -> Promise {
        self.handshakes.record_watermarks(
            sender,
            &vote,
            &message_with([node_watermark((of, promise))]),
        );
        self.handshakes.remembered(of)
    }
}

fn of_epoch(epoch: u64) -> Origin {
    KnownOrigin::formed(epoch).to_report().expect("a formed cluster has an origin")
}

fn wire_origin(epoch: u64) -> Option<peer::Origin> {
    Some(of_epoch(epoch).to_wire())
}

fn held(term: u64, index: u64) -> Promise {
    Promise { term, held: Some(index) }
}

fn voted(term: u64) -> Promise {
    Promise { term, held: None }
}

/// The other process may be about to exit: a predecessor that is shutting down, or a clone that
/// the peers have detected.
#[tokio::test(start_paused = true)]
async fn a_duplicate_report_stops_a_node_only_if_it_persists() {
    let node = Node::cleared().await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    tokio::time::advance(DUPLICATE_CONFIRM_DELAY / 2).await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    assert_eq!(node.denied(), None, "the other process may be shutting down");
    node.receive_verdict(3, Verdict::Unreached).unwrap_err();
    tokio::time::advance(DUPLICATE_CONFIRM_DELAY).await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    assert_eq!(node.denied(), None, "the delay restarts after a withdrawn report");
    assert!(node.fencing.is_cleared());
    tokio::time::advance(DUPLICATE_CONFIRM_DELAY).await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    assert!(matches!(node.denied(), Some(Denial::RunsElsewhere { witness: NodeId(3), .. })));
}

/// An old copy was started at the member address, and the real node runs elsewhere. The copy must
/// stop, and must not stop the real node.
#[test]
fn a_copy_that_lost_data_does_not_displace_the_caller() {
    let check = |is_claimed, kept| check_caller(NodeId(2), is_claimed, "b:1", held(5, 40), kept);
    let (complete, old) = (held(5, 40), held(5, 12));
    assert_eq!(check(true, complete), Ok(()));
    assert!(matches!(check(true, old), Err(HandshakeError::LostData { .. })));
    assert!(matches!(check(false, complete), Err(HandshakeError::Elsewhere { .. })));
    let displaced = check(false, old).unwrap_err();
    assert!(matches!(displaced, HandshakeError::LostDataThere { .. }), "{displaced}");
}

/// One of two processes is a clone, and it is not yet known which.
#[tokio::test(start_paused = true)]
async fn a_starting_node_stays_fenced_while_a_peer_reports_a_duplicate() {
    let node = Node::new().await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    assert!(!node.fencing.is_cleared());
    node.receive_verdict(3, Verdict::Unreached).unwrap_err();
    assert!(node.fencing.is_cleared(), "the duplicate is no longer reported");

    let node = Node::new().await;
    node.receive_verdict(3, Verdict::RunsElsewhere).unwrap_err();
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    node.handshakes.withdraw_duplicate_report(3);
    assert!(node.fencing.is_cleared(), "the report was withdrawn");
}

/// A hostile node reports a term or log entry that another node never acknowledged. Recording that
/// watermark would exclude the other node forever.
#[tokio::test]
async fn an_implausible_watermark_reported_for_another_node_is_not_recorded() {
    let node = Node::cleared().await;
    let (candidate, leader) = (Vote::new(6, 3), Vote::new_committed(5, 2));
    assert_eq!(node.receive_report(3, candidate, 2, voted(u64::MAX)), voted(0));
    assert_eq!(node.receive_report(3, candidate, 2, voted(6)), voted(0), "an unknown term");
    assert_eq!(
        node.receive_report(3, candidate, 2, held(4, 1_000)),
        voted(4),
        "a candidate is trusted only for the term"
    );
    let false_leader = Vote::new_committed(5, 3);
    assert_eq!(
        node.receive_report(3, false_leader, 2, held(5, 1_000)),
        voted(5),
        "node-2 leads this term"
    );
    let former_leader = Vote::new_committed(4, 3);
    assert_eq!(
        node.receive_report(3, former_leader, 2, held(4, 2_000)),
        voted(5),
        "a former leader"
    );

    assert_eq!(node.receive_report(2, leader, 3, voted(6)), voted(0), "a term above the leader's");
    assert_eq!(node.receive_report(2, leader, 3, held(5, 7)), held(5, 7));
    let next = Vote::new_committed(6, 2);
    assert_eq!(node.receive_report(2, next, 3, held(6, 9)), held(6, 9), "a leader of a later term");
    // A node's report about itself is always recorded.
    assert_eq!(node.receive_report(3, candidate, 3, voted(9)), voted(9));
}

/// A peer below its recorded watermark has lost data. Its reply is rejected, and it needs a new
/// handshake.
#[tokio::test]
async fn a_reply_below_the_recorded_watermark_is_rejected() {
    let node = Node::cleared().await;
    let accepted_incarnation = Incarnation([2; 16]);
    node.handshakes.known().entry(2).or_default().accepted_incarnation = Some(accepted_incarnation);
    node.handshakes.note(2, held(5, 40));
    let recorded_at_request = node.handshakes.remembered(2);
    let answer = |shown| message_with([node_watermark((2, shown)), node_watermark((1, voted(5)))]);
    let compare = |shown, remembered| node.handshakes.compare(2, &answer(shown), remembered);
    compare(held(5, 40), recorded_at_request).expect("the recorded watermark is accepted");
    compare(voted(6), recorded_at_request).expect("a later term is a higher watermark");
    assert!(node.handshakes.is_accepted(2, accepted_incarnation));

    // Two replies arrive out of order. The older one is compared with the watermark that was
    // recorded when its request was sent.
    node.handshakes.note(2, held(5, 90));
    compare(held(5, 60), recorded_at_request).expect("a late reply is accepted");
    assert!(node.handshakes.is_accepted(2, accepted_incarnation));

    let error = compare(held(5, 39), recorded_at_request).unwrap_err();
    assert!(matches!(error, HandshakeError::WatermarkRegressed { .. }), "{error}");
    assert!(!node.handshakes.is_accepted(2, accepted_incarnation));
    let error = node.handshakes.compare(2, &message_with([]), recorded_at_request).unwrap_err();
    assert!(
        matches!(error, HandshakeError::WatermarkRegressed { .. }),
        "a reply without a watermark counts as the lowest: {error}"
    );
    assert_eq!(node.denied(), None);
}

/// A heartbeat is sent separately from the stream of entries, so a later message can overtake it.
/// The heartbeat is rejected, but the stream continues. A peer that keeps reporting the lower
/// watermark needs a new handshake.
#[tokio::test(start_paused = true)]
async fn an_overtaken_message_is_rejected_without_a_new_handshake() {
    let node = Node::cleared().await;
    let accepted_incarnation = Incarnation([2; 16]);
    node.handshakes.known().entry(2).or_default().accepted_incarnation = Some(accepted_incarnation);
    let compare = |shown| {
        let message = message_with([node_watermark((2, shown)), node_watermark((1, voted(5)))]);
        node.handshakes.compare_message(2, &message)
    };
    node.handshakes.note(2, held(5, 40));
    for _ in 0..2 {
        compare(held(5, 40)).expect("the recorded watermark is accepted");
        tokio::time::advance(REORDER_MAX).await;
    }
    node.handshakes.note(2, held(5, 41));
    assert_eq!(compare(held(5, 40)), Err(HandshakeError::Overtaken { node: NodeId(2) }));
    assert!(node.handshakes.is_accepted(2, accepted_incarnation));
    compare(held(5, 41)).expect("the next message is accepted");

    for _ in 0..2 {
        tokio::time::advance(REORDER_MAX).await;
        let _ = compare(held(5, 40));
    }
    assert!(
        matches!(compare(held(5, 40)), Err(HandshakeError::WatermarkRegressed { .. })),
        "the watermark stayed low for longer than reordering explains"
    );
    assert!(!node.handshakes.is_accepted(2, accepted_incarnation), "a new handshake is needed");
    node.handshakes.known().entry(2).or_default().accepted_incarnation = Some(accepted_incarnation);
    assert!(
        matches!(compare(held(5, 39)), Err(HandshakeError::WatermarkRegressed { .. })),
        "the watermark is lower than reordering explains"
    );
}

/// A message carries the watermark that its sender recorded for this node. If that is above this
/// node's disk, the node rejects the message and stops.
#[tokio::test]
async fn a_node_stops_if_a_peer_recorded_more_than_its_disk_holds() {
    let node = Node::cleared().await;
    let message = message_with([node_watermark((3, voted(5))), node_watermark((1, held(5, 12)))]);
    let error = node.handshakes.compare(3, &message, voted(5)).unwrap_err();
    assert_eq!(error, HandshakeError::NotCleared);
    let denial = node.denied().expect("the node is denied");
    assert!(
        matches!(denial, Denial::LostData { witness: NodeId(3), kept, .. } if kept == voted(5))
    );
}

/// A leader that was rolled back briefly can write as many entries as before, so its watermark
/// shows no loss. The follower detects it because it still has the original entry.
#[tokio::test]
async fn a_leader_that_writes_a_log_id_twice_is_rejected_permanently() {
    let mut log = Log::open(Platter::new().open(), |_| {}).await.expect("an empty disk");
    log.save_vote(&Vote::new_committed(5, 2)).await.expect("the vote is saved");
    let blank = |term, index| Entry { log_id: log_id(term, index), payload: EntryPayload::Blank };
    let held = [blank(5, 0), blank(5, 1)];
    log.append(held.clone(), IOFlushed::noop()).await.expect("the entries are appended");
    let node = Node::with_log(log, KnownOrigin::default());
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    let process = Incarnation([2; 16]);
    node.handshakes.known().entry(2).or_default().accepted_incarnation = Some(process);
    let sent = |entries: &[Entry]| node.handshakes.require_same_entries(2, process, entries);
    sent(&held).expect("the same entries are accepted again");
    sent(&[blank(5, 1), blank(5, 2)]).expect("a new entry is accepted");
    sent(&[blank(6, 1)]).expect("an entry of a later term may replace one");
    assert!(node.handshakes.is_accepted(2, process));

    let members = [1, 2, 3].map(|node| (node, crate::base::raft_types::Endpoints::default()));
    let membership =
        Membership::new(vec![[1, 2, 3].into()], members.into_iter().collect::<BTreeMap<_, _>>());
    let payload = EntryPayload::Membership(membership.expect("three members"));
    let other = Entry { log_id: log_id(5, 1), payload };
    let rewrote = HandshakeError::Rewrote { node: NodeId(2), at: log_id(5, 1) };
    assert_eq!(sent(&[blank(5, 0), other]), Err(rewrote.clone()));
    assert!(!node.handshakes.is_accepted(2, process));
    assert_eq!(
        node.handshakes.verify_incarnation(2, Some(process)).await,
        Err(rewrote),
        "the rejection is permanent"
    );
    let reply = node.handshakes.greet(2, Some(process), HelloRequest::default()).await;
    assert_eq!(reply.verdict(), Verdict::Rewrote);

    // The leader receives the verdict.
    let leader = Node::cleared().await;
    leader.handshakes.answered(3, reply).expect("the verdict is final");
    let error_text = leader.denied().expect("the node is denied").to_string();
    for part in ["has lost data", "node-3 holds a different log entry 1 of term 5", "replace"] {
        assert!(error_text.contains(part), "{part:?} is not in {error_text:?}");
    }
}

/// Returns a hello reply from a peer that has recorded a high watermark for this node.
fn answer(verdict: Verdict, epoch: u64) -> HelloReply {
    let (remembered, origin) = (Some(to_wire(held(40, 900))), wire_origin(epoch));
    HelloReply { verdict: verdict.into(), remembered, origin, ..HelloReply::default() }
}

/// A data directory from before a restore can hold a higher watermark for this node's id. Its
/// reports must not stop or clear this node, and must not be recorded.
#[tokio::test(start_paused = true)]
async fn watermarks_from_before_a_restore_are_ignored() {
    let node = Node::with_origin(KnownOrigin::formed(9)).await;
    for verdict in [Verdict::LostData, Verdict::Welcome, Verdict::RunsElsewhere] {
        let error_text = node.handshakes.answered(3, answer(verdict, 0)).unwrap_err();
        assert!(error_text.contains("node-3's data is from before"), "{error_text}");
    }
    assert!(!node.fencing.is_cleared(), "no peer of this epoch has answered");
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");

    let promises = [
        node_watermark((3, voted(40))),
        node_watermark((1, held(40, 900))),
        node_watermark((2, held(40, 900))),
    ];
    let message = Packed { origin: wire_origin(0), ..message_with(promises) };
    let error = node.handshakes.compare_message(3, &message).unwrap_err();
    assert_eq!(error, HandshakeError::BeforeRestore { node: NodeId(3), theirs: 0 });
    let error = node.handshakes.compare(3, &message, Promise::default()).unwrap_err();
    assert_eq!(error, HandshakeError::BeforeRestore { node: NodeId(3), theirs: 0 });
    node.handshakes.record_watermarks(3, &Vote::new(41, 3), &message);
    assert_eq!(node.handshakes.remembered(3), Promise::default());
    tokio::time::advance(DUPLICATE_CONFIRM_DELAY).await;
    assert_eq!(node.denied(), None);
    assert!(node.fencing.is_cleared());

    let request = HelloRequest { origin: wire_origin(0) };
    let reply = node.handshakes.greet(3, Some(Incarnation([3; 16])), request).await;
    assert_eq!((reply.verdict(), reply.origin), (Verdict::BeforeRestore, wire_origin(9)));
}

/// One member with a later epoch may come from a test restore and have joined the live cluster by
/// mistake. Only two such members show that the cluster itself was restored.
#[tokio::test]
async fn a_node_stops_when_two_members_report_a_later_epoch() {
    let node = Node::with_origin(KnownOrigin::formed(0)).await;
    let later = answer(Verdict::BeforeRestore, 9);
    for _ in 0..3 {
        let error_text = node.handshakes.answered(3, later.clone()).unwrap_err();
        assert!(error_text.contains("the cluster was restored since"), "{error_text}");
    }
    assert_eq!(node.denied(), None, "one report is not enough");
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    assert!(node.fencing.is_cleared(), "a peer of the same epoch clears the node");
    let other_epoch =
        Packed { origin: wire_origin(9), ..message_with([node_watermark((3, voted(1)))]) };
    let error = node.handshakes.compare_message(3, &other_epoch).unwrap_err();
    assert_eq!(error, HandshakeError::AfterRestore { node: NodeId(3), theirs: 9 });

    let back = Packed { origin: wire_origin(0), ..message_with([node_watermark((3, voted(5)))]) };
    node.handshakes.compare_message(3, &back).expect("node-3 is back in this node's epoch");
    node.handshakes.answered(2, later.clone()).unwrap_err();
    assert_eq!(node.denied(), None, "only node-2 reports the later epoch");

    node.handshakes.answered(3, later).unwrap_err();
    let denial = node.denied().expect("two reports deny the node");
    assert!(matches!(denial, Denial::BeforeRestore { ours: 0, theirs: 9, .. }), "{denial}");
    let error_text = denial.to_string();
    for part in ["from before the cluster was restored", "node-2 and node-3", "epoch 9", "wipe"] {
        assert!(error_text.contains(part), "{part:?} is not in {error_text:?}");
    }
}

/// A restore is rehearsed with copies of the containers and certificates, and with the real member
/// addresses in the configuration. The copies call this node, but do not run at those addresses.
/// The real members must still accept each other.
#[tokio::test(start_paused = true)]
async fn callers_of_another_epoch_away_from_the_member_addresses_have_no_effect() {
    for (ours, theirs) in [(0, 9), (9, 0)] {
        let node = Node::with_origin(KnownOrigin::formed(ours)).await;
        node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
        for member in [2, 3] {
            let accepted_incarnation = Incarnation([member as u8; 16]);
            node.handshakes.known().entry(member).or_default().accepted_incarnation =
                Some(accepted_incarnation);
        }
        for _ in 0..3 {
            for copy in [2, 3] {
                let hello = HelloRequest { origin: wire_origin(theirs) };
                let claimed = Some(Incarnation([40 + copy as u8; 16]));
                let reply = node.handshakes.greet(copy, claimed, hello).await;
                assert_ne!(reply.verdict(), Verdict::Welcome);
                assert_eq!(reply.origin, wire_origin(ours), "the reply names this epoch");
            }
        }
        assert_eq!(node.denied(), None, "in epoch {ours}");
        assert!(node.fencing.is_cleared());
        assert_eq!(node.handshakes.outdated(), None, "grants are not suspended");
        for member in [2, 3] {
            let accepted_incarnation = Incarnation([member as u8; 16]);
            assert!(
                node.handshakes.is_accepted(member, accepted_incarnation),
                "the member stays accepted"
            );
        }
        // The copies' reports were not recorded, so this one is the first, not the second.
        let other_epoch = answer(Verdict::BeforeRestore, theirs);
        node.handshakes.answered(3, other_epoch).unwrap_err();
        assert_eq!(node.denied(), None, "one report is not enough");
    }
}

/// The member may come from a test restore. If it does not, this node and its follower are a
/// quorum of the cluster from before the restore.
#[tokio::test(start_paused = true)]
async fn one_reachable_member_of_a_later_epoch_suspends_grants_but_does_not_stop_the_node() {
    let node = Node::with_origin(KnownOrigin::formed(4)).await;
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    assert_eq!(node.handshakes.outdated(), None);
    node.handshakes.answered(3, answer(Verdict::BeforeRestore, 9)).unwrap_err();
    let (by, ours, theirs) = (NodeId(3), 4, 9);
    assert_eq!(node.handshakes.outdated(), Some(Outdated { by, ours, theirs }));
    assert_eq!(node.denied(), None, "one report is not enough");
    assert!(node.fencing.is_cleared());
    tokio::time::advance(origin_reports::REACHABLE_FOR - Duration::from_secs(1)).await;
    assert!(node.handshakes.outdated().is_some());
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(node.handshakes.outdated(), None, "the member is no longer reachable");
    node.handshakes.answered(3, answer(Verdict::BeforeRestore, 3)).unwrap_err();
    assert_eq!(node.handshakes.outdated(), None, "the member's epoch is earlier");
    assert_eq!(node.handshakes.of_other_origins(), [(NodeId(3), of_epoch(3))]);
}

/// The member accepted this process, and then restarted with restored data. Its hello request is
/// rejected, and could be from any process. This node must ask at the member address, or it would
/// never learn of the restore.
#[tokio::test(start_paused = true)]
async fn a_hello_with_a_later_epoch_triggers_a_hello_to_the_member_address() {
    let node = Node::with_origin(KnownOrigin::formed(4)).await;
    let hello = async |epoch| {
        let hello = HelloRequest { origin: wire_origin(epoch) };
        node.handshakes.greet(3, Some(Incarnation([43; 16])), hello).await;
        node.handshakes.has_answered(3)
    };
    node.receive_verdict(3, Verdict::Welcome).expect("the hello is accepted");
    assert!(hello(3).await, "an earlier epoch causes no new hello");
    assert!(!hello(9).await, "a later epoch causes a new hello");
    let asked = node.handshakes.hello_needed();
    tokio::time::timeout(Duration::from_secs(1), asked)
        .await
        .expect("the hello is scheduled at once");
    hello(9).await;
    let asked = node.handshakes.hello_needed();
    tokio::time::timeout(Duration::from_secs(60), asked)
        .await
        .expect_err("no second hello is scheduled");
    assert_eq!(node.handshakes.outdated(), None, "an unverified caller's epoch is ignored");
    node.handshakes.answered(3, answer(Verdict::BeforeRestore, 9)).unwrap_err();
    assert!(node.handshakes.outdated().is_some());
}

/// A new process does not know yet whether its data predates a restore, and a peer may never
/// answer.
#[tokio::test(start_paused = true)]
async fn a_new_process_waits_up_to_two_seconds_for_every_members_epoch() {
    let node = Node::with_origin(KnownOrigin::formed(4)).await;
    tokio::time::advance(FIRST_CONTACT_MAX).await;
    assert!(!node.handshakes.has_polled_members(), "the timer starts only with `begin`");
    node.handshakes.begin();
    assert!(!node.handshakes.has_polled_members());
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    assert!(!node.handshakes.has_polled_members(), "node-3 has not answered");
    node.handshakes.stop_waiting_for(3);
    assert!(node.handshakes.has_polled_members());

    let node = Node::with_origin(KnownOrigin::formed(4)).await;
    node.handshakes.begin();
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    tokio::time::advance(FIRST_CONTACT_MAX).await;
    assert!(node.handshakes.has_polled_members());
    assert!(Node::new().await.handshakes.has_polled_members(), "there is no cluster yet");
}

/// A node without a cluster and a build without epochs are checked by watermark alone. A new node
/// does not record watermarks that may belong to another cluster or epoch.
#[tokio::test]
async fn a_node_without_an_origin_is_checked_by_its_watermark_alone() {
    let node = Node::with_origin(KnownOrigin::formed(9)).await;
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    let promises = [node_watermark((2, held(5, 7))), node_watermark((3, voted(4)))];
    node.handshakes
        .compare_message(2, &message_with(promises))
        .expect("a message without an origin is accepted");
    node.handshakes.record_watermarks(2, &Vote::new_committed(5, 2), &message_with(promises));
    assert_eq!(node.handshakes.remembered(2), held(5, 7));
    let less = message_with([node_watermark((2, voted(4)))]);
    let error = node.handshakes.compare(2, &less, held(5, 7)).unwrap_err();
    assert!(matches!(error, HandshakeError::WatermarkRegressed { .. }), "{error}");

    let new = Node::with_origin(KnownOrigin::default()).await;
    let message = Packed { origin: wire_origin(0), ..message_with(promises) };
    new.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    new.handshakes.compare_message(2, &message).expect("the message is accepted");
    new.handshakes.record_watermarks(2, &Vote::new_committed(5, 2), &message);
    assert_eq!(new.handshakes.remembered(2), Promise::default());
    new.handshakes.check_own_watermark(2, held(40, 900), Some(of_epoch(0)));
    assert!(new.denied().is_some(), "an emptied node is still denied");
}

/// One CA may certify two clusters that both have a node-3. The other cluster's epoch is no
/// evidence of a restore, and its watermarks describe other nodes.
#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_is_rejected_and_is_no_evidence_of_a_restore() {
    let node = Node::with_origin(KnownOrigin::formed(4)).await;
    node.receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
    for epoch in [0, 4, 9] {
        let cluster = license::product::ClusterId([2; 16]);
        let origin = Some(Origin { cluster, epoch }.to_wire());
        let accepted_incarnation = Incarnation([3; 16]);
        node.handshakes.known().entry(3).or_default().accepted_incarnation =
            Some(accepted_incarnation);
        let remembered = Some(to_wire(held(40, 900)));
        let reply = HelloReply { remembered, origin: origin.clone(), ..HelloReply::default() };
        let error_text = node.handshakes.answered(3, reply).unwrap_err();
        for part in [
            "node-3 belongs to cluster 0202",
            "this node's data belongs to cluster 0101",
            "[[members]]",
        ] {
            assert!(error_text.contains(part), "{part:?} is not in {error_text:?}");
        }
        assert!(
            !node.handshakes.is_accepted(3, accepted_incarnation),
            "the acceptance is withdrawn"
        );
        let promises = [node_watermark((3, held(40, 900))), node_watermark((1, held(40, 900)))];
        let message = Packed { origin: origin.clone(), ..message_with(promises) };
        let error = node.handshakes.compare_message(3, &message).unwrap_err();
        assert!(matches!(error, HandshakeError::OtherCluster { .. }), "{error}");
        let error = node.handshakes.compare(3, &message, Promise::default()).unwrap_err();
        assert!(matches!(error, HandshakeError::OtherCluster { .. }), "{error}");
        node.handshakes.record_watermarks(3, &Vote::new(41, 3), &message);
        assert_eq!(node.handshakes.remembered(3), Promise::default());
        assert_eq!(node.handshakes.outdated(), None, "grants are not suspended");
        let reported = Origin { cluster, epoch };
        assert_eq!(node.handshakes.of_other_origins(), [(NodeId(3), reported)]);

        let hello = HelloRequest { origin };
        let reply = node.handshakes.greet(3, Some(accepted_incarnation), hello).await;
        assert_eq!((reply.verdict(), reply.origin), (Verdict::OtherCluster, wire_origin(4)));
    }
    // Two members of the same foreign cluster are no evidence of a restore either.
    let other = Origin { cluster: license::product::ClusterId([2; 16]), epoch: 9 }.to_wire();
    for witness in [2, 3] {
        let reply = HelloReply { origin: Some(other.clone()), ..HelloReply::default() };
        node.handshakes.answered(witness, reply).unwrap_err();
    }
    assert_eq!(node.denied(), None);
}

#[tokio::test]
async fn no_raft_message_goes_to_a_peer_until_it_is_upgraded() {
    let Node { handshakes, .. } = Node::cleared().await;
    let build = |version: &str| peer::BuildReply { version: version.into(), highest_level: 5 };
    let refusal = handshakes.check_build(3, build("0.1.4")).expect_err("it is too old");
    assert_eq!([2, 3].map(|node| handshakes.require_may_send(node)), [Ok(()), Err(refusal)]);
    handshakes.check_build(3, build("0.1.5")).expect("it is supported");
    assert_eq!(handshakes.require_may_send(3), Ok(()));
}
