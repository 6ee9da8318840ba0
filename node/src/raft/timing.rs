//! How long Raft waits: for a sign of its leader, and for a vote.
//!
//! openraft counts from the last sign of a leader: first the leader lease, in
//! which nobody votes for anybody else and which is as long as the longest
//! election timeout; then the timeout, which each node draws anew. So a follower
//! stands for election after [`SILENCE_MIN`] to [`SILENCE_MAX`], unless the leader
//! cannot be dialed either (`fast_election.rs`).

use std::time::Duration;

/// Between two signs of a leader. An answer to one that takes longer counts for
/// nothing, so no two nodes may be further apart than this, there and back.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// A leader that was silent for so long has missed a heartbeat. If its machine then
/// refuses connections, nobody waits any longer.
pub(crate) const MISSED: Duration = Duration::from_millis(150);

/// How long a follower waits for its dial to a silent leader: the rest of the leader lease.
pub(crate) const PROBE_MAX: Duration = LEADER_LEASE.saturating_sub(MISSED);

/// The others miss the leader a moment sooner or later than this node, and grant
/// nothing before.
pub(crate) const MOMENT: Duration = Duration::from_millis(25);

/// From one that stands to the next. Its question has come back by then: else both
/// would be told yes, and would split the vote.
pub(crate) const TURN: Duration = HEARTBEAT;

/// The shortest election timeout, beyond the lease. A vote that takes longer still counts.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(350);

/// The longest election timeout, and the leader lease. A candidate asks for votes
/// after a sync of its own; the other must not stand meanwhile, or neither wins.
/// So the timeouts are spread over more than that.
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(550);

/// The leader lease. A leader that no quorum has confirmed for so long takes
/// nothing in (L4): openraft refuses its writes from then on, and a node that
/// said longer that it leads would draw requests which it only turns away.
pub(crate) const LEADER_LEASE: Duration = ELECTION_TIMEOUT_MAX;

/// A leader that was heard within this is left alone, unless it cannot be dialed; and
/// a leader hands over only to a node that it heard within this.
pub const SILENCE_MIN: Duration = LEADER_LEASE.saturating_add(ELECTION_TIMEOUT_MIN);

/// A leader that was not heard for so long is not waited for.
pub const SILENCE_MAX: Duration = LEADER_LEASE.saturating_add(ELECTION_TIMEOUT_MAX);
