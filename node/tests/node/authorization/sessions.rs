//! Sessions, which carry many calls on one stream. Each call must behave as it does on its own.

use std::time::Duration;

use node::base::config::Limits;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};
use tonic_types::StatusExt as _;
use wire::v1;
use wire::v1::cluster_client::ClusterClient;
use wire::v1::licensing_client::LicensingClient;
use wire::v1::session_reply::Answer;
use wire::v1::session_request::Call;

use super::bed::{self, Doors, OPERATOR, connect, connect_as};

/// A timeout that is far longer than any step here takes.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The client's end of a session.
struct Session {
    requests: mpsc::UnboundedSender<v1::SessionRequest>,
    replies: Streaming<v1::SessionReply>,
}

impl Session {
    async fn open(node: &Doors, identity: Option<&'static str>, token: Option<&str>) -> Self {
        let connection = connect(&node.clients, identity).await;
        Self::open_on(connection, token).await.expect("the session opens")
    }

    async fn open_on(connection: Channel, token: Option<&str>) -> Result<Self, Status> {
        let mut client = LicensingClient::new(connection);
        let (requests, sent) = mpsc::unbounded_channel();
        let mut opening = Request::new(UnboundedReceiverStream::new(sent));
        if let Some(token) = token {
            let value = format!("Bearer {token}").parse().expect("a header value");
            opening.metadata_mut().insert("authorization", value);
        }
        let replies = client.session(opening).await?.into_inner();
        Ok(Self { requests, replies })
    }

    fn send(&self, number: u64, call: Option<Call>) {
        self.requests.send(v1::SessionRequest { number, call }).expect("the session is open");
    }

    async fn next(&mut self) -> Result<Option<v1::SessionReply>, Status> {
        timeout(TIMEOUT, self.replies.message()).await.expect("an answer, or the end")
    }

    /// Makes one call, and asserts that the reply has its number. Returns the code and the reason.
    async fn make_call(&mut self, number: u64, call: Option<Call>) -> (Code, String) {
        self.send(number, call);
        let reply = self.next().await.expect("no stream error").expect("the session stays open");
        assert_eq!(reply.number, number);
        match reply.answer.expect("an answer") {
            Answer::Failure(v1::SessionFailure { code, message, details }) => {
                let status = Status::with_details(Code::from_i32(code), message, details.into());
                let details = status.get_error_details();
                (status.code(), details.error_info().expect("a reason").reason.clone())
            }
            _ => (Code::Ok, String::new()),
        }
    }
}

const CLOCK: Option<Call> = Some(Call::Clock(v1::ClockRequest {}));

fn release(lease: &[u8]) -> Option<Call> {
    Some(Call::Release(v1::ReleaseRequest { lease: lease.to_vec(), token: 1 }))
}

#[tokio::test]
async fn a_call_in_a_session_gets_the_same_answer_as_on_its_own() {
    let nodes = bed::nodes();
    let token = bed::form(&nodes).await;
    for node in &nodes {
        let mut session = Session::open(node, None, Some(&token)).await;
        assert_eq!(session.make_call(7, CLOCK).await, (Code::Ok, String::new()));
        assert_eq!(session.make_call(3, release(&[7; 16])).await.1, "NO_SUCH_LEASE");
        assert_eq!(session.make_call(3, release(&[7; 3])).await.1, "INVALID");
        assert_eq!(session.make_call(0, None).await.1, "INVALID");
        assert_eq!(session.make_call(u64::MAX, CLOCK).await.0, Code::Ok);
    }
}

#[tokio::test]
async fn a_revoked_token_is_refused_in_an_open_session() {
    let nodes = bed::nodes();
    let token = bed::form(&nodes).await;
    let mut session = Session::open(&nodes[0], None, Some(&token)).await;
    assert_eq!(session.make_call(1, CLOCK).await.0, Code::Ok);
    let revoke = v1::RevokeTokenRequest { subject: "robot".to_owned() };
    for node in &nodes {
        let mut node = ClusterClient::new(connect(&node.clients, Some(OPERATOR)).await);
        // Only the leader accepts this, so try every node.
        let _ = node.revoke_token(revoke.clone()).await;
    }
    let refused = async {
        loop {
            match session.make_call(2, CLOCK).await {
                (Code::Ok, _) => tokio::time::sleep(Duration::from_millis(5)).await,
                refused => return refused,
            }
        }
    };
    let refused = timeout(TIMEOUT, refused).await.expect("the token is eventually refused");
    assert_eq!(refused, (Code::Unauthenticated, "NO_IDENTITY".to_owned()));
}

/// After a leadership transfer, the old leader ends its sessions with OK, so that their clients
/// move to the new leader. No call is left with an unknown outcome.
#[tokio::test]
async fn a_session_ends_with_ok_when_leadership_moves() {
    let nodes = bed::nodes();
    let token = bed::form(&nodes).await;
    let mut sessions = Vec::new();
    for node in &nodes {
        sessions.push(Session::open(node, None, Some(&token)).await);
    }
    let mut moved = None;
    for node in &nodes {
        let mut node = ClusterClient::new(connect(&node.clients, Some(OPERATOR)).await);
        if let Ok(reply) = node.transfer_leader(v1::TransferLeaderRequest { to: 0 }).await {
            moved = Some(reply.into_inner());
            break;
        }
    }
    let v1::TransferLeaderReply { from, leader } = moved.expect("the leader accepts the transfer");
    let end = sessions[from as usize - 1].next().await;
    assert!(end.expect("it ends with OK").is_none());
    let reply = sessions[leader as usize - 1].make_call(1, CLOCK).await;
    assert_eq!(reply.0, Code::Ok, "the new leader's session stays open");
}

/// Opens a connection with a flow-control window of zero, so that no reply can be delivered.
async fn stalled_connection(node: &Doors) -> Channel {
    let endpoint = Endpoint::from_static("http://trine").initial_stream_window_size(0);
    connect_as(endpoint, &node.clients, None).await
}

/// The calls of a session that reads no replies still complete, and free their in-flight slots.
/// Both sessions have the same subject, which may use 8 of the 16 slots.
#[tokio::test]
async fn a_session_that_reads_no_replies_holds_no_in_flight_slots() {
    let nodes = bed::nodes_within(Limits { in_flight: 16, ..bed::limits() });
    let token = bed::form(&nodes).await;
    let session = Session::open_on(stalled_connection(&nodes[0]).await, Some(&token))
        .await
        .expect("the session opens");
    let mut other = Session::open(&nodes[0], None, Some(&token)).await;
    session.send(0, CLOCK);
    (1..=8).for_each(|number| session.send(number, release(&[7; 16])));
    let admitted = async {
        // Eight concurrent calls succeed only if the stalled session holds no slot.
        for round in 0.. {
            (0..8).for_each(|call| other.send(8 * round + call, release(&[7; 16])));
            let mut is_overloaded = false;
            for _ in 0..8 {
                let reply = other
                    .next()
                    .await
                    .expect("the session stays open")
                    .expect("the session stays open");
                let Some(Answer::Failure(failure)) = reply.answer else {
                    panic!("expected a failure, because the lease does not exist")
                };
                is_overloaded |= Code::from_i32(failure.code) == Code::ResourceExhausted;
            }
            if !is_overloaded {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, admitted).await.expect("the slots become free");
}

#[tokio::test]
async fn a_connection_allows_at_most_two_sessions() {
    let nodes = bed::nodes();
    let token = bed::form(&nodes).await;
    let connection = connect(&nodes[0].clients, None).await;
    let open = || Session::open_on(connection.clone(), Some(&token));
    let (first, mut second) =
        (open().await.expect("the session opens"), open().await.expect("the session opens"));
    let refused = open().await.err().expect("a third is refused");
    assert_eq!(refused.get_error_details().error_info().expect("a reason").reason, "OVERLOADED");
    drop(first);
    let third = async {
        while open().await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, third).await.expect("the slots become free");
    assert_eq!(second.make_call(1, CLOCK).await.0, Code::Ok, "the other session stays open");
}

/// If a client does not read, a session stops after eight calls: four replies wait in the session,
/// and four in HTTP/2's send buffer.
#[tokio::test]
async fn a_session_stops_processing_calls_while_its_replies_are_unread() {
    let nodes = bed::nodes_within(Limits { streams_per_connection: 4, ..bed::limits() });
    let token = bed::form(&nodes).await;
    let connection = stalled_connection(&nodes[0]).await;
    let open = || Session::open_on(connection.clone(), Some(&token));
    let sessions =
        [open().await.expect("the session opens"), open().await.expect("the session opens")];
    for session in &sessions {
        (0..100).for_each(|number| session.send(number, CLOCK));
    }
    let calls_made = || {
        let text = nodes[0].metrics.text();
        let clocks = text
            .lines()
            .filter(|line| line.starts_with("trine_requests_total") && line.contains("\"Clock\""));
        clocks.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    let sixteen_calls = async {
        while calls_made() < 16 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, sixteen_calls).await.expect("both sessions process eight calls");
    // Give the stalled sessions time to process more calls, which they must not do.
    let mut other = Session::open(&nodes[0], None, Some(&token)).await;
    for number in 0..50 {
        other.make_call(number, release(&[7; 16])).await;
    }
    assert_eq!(calls_made(), 16);
    assert!(open().await.is_err(), "both stalled sessions stay open");
}

/// The error is the same as outside a session, and every earlier call still gets its reply.
#[tokio::test]
async fn an_oversized_request_ends_the_session_after_all_earlier_replies() {
    let nodes = bed::nodes();
    let token = bed::form(&nodes).await;
    let mut session = Session::open(&nodes[0], None, Some(&token)).await;
    let long = vec![7; bed::limits().request_bytes as usize + 1];
    (0..20).for_each(|number| session.send(number, release(&[7; 16])));
    session.send(20, release(&long));
    let mut answered = Vec::new();
    let end = loop {
        match session.next().await {
            Ok(reply) => answered.push(reply.expect("the session must not end with OK").number),
            Err(status) => break status,
        }
    };
    answered.sort_unstable();
    assert_eq!(answered, (0..20).collect::<Vec<_>>());
    assert_eq!(end.get_error_details().error_info().expect("a reason").reason, "INVALID");
}
