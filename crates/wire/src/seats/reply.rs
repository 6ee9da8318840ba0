//! The reply to a request for seats, and its encoding.

use crate::v1::acquire_reply::Outcome;
use crate::v1::standing::State;
use crate::{v1, v2};

/// Either grants or a queue position. A refusal is an error status instead.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SeatReply {
    /// Where in history it was decided.
    pub envelope: v1::Envelope,
    /// One for each item of the request, in order. Empty while it is queued.
    pub grants: Vec<SeatGrant>,
    /// The request's position, while it is queued.
    pub queued: Option<v1::Queued>,
    /// Whether a grant freeze covers the queued request, if the server says so.
    pub frozen: Option<bool>,
}

/// The lease of one product.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SeatGrant {
    /// The lease id. The wire omits the first one, which the requester chose.
    pub lease: Vec<u8>,
    /// The grant and the lease's status.
    pub granted: v1::Granted,
    /// Empty unless the request had a nonce and the lease is live.
    pub proof: Vec<u8>,
    /// Absent if the lease has ended, and from `trine.v1`.
    pub details: Option<v2::Details>,
}

impl SeatReply {
    /// The reply to a granted request.
    pub fn granted(envelope: v1::Envelope, grants: Vec<SeatGrant>) -> Self {
        Self { envelope, grants, queued: None, frozen: None }
    }

    /// The reply to a queued request.
    pub fn queued(envelope: v1::Envelope, position: v1::Queued) -> Self {
        Self { envelope, grants: Vec::new(), queued: Some(position), frozen: None }
    }

    /// `None` if the message has no envelope, or neither a grant nor a queue position.
    pub fn decode(message: v2::AcquireReply) -> Option<Self> {
        let v2::AcquireReply { reply, proof, details, more, frozen } = message;
        let v1::AcquireReply { envelope, outcome } = reply?;
        let first = match outcome? {
            Outcome::Queued(position) => {
                return Some(Self { frozen, ..Self::queued(envelope?, position) });
            }
            Outcome::Granted(granted) => SeatGrant { lease: Vec::new(), granted, proof, details },
        };
        let more = more.into_iter().map(|v2::ItemGrant { lease, granted, proof, details }| {
            SeatGrant { lease, granted: granted.unwrap_or_default(), proof, details }
        });
        Some(Self::granted(envelope?, std::iter::once(first).chain(more).collect()))
    }
}

impl From<SeatReply> for v2::AcquireReply {
    fn from(SeatReply { envelope, grants, queued, frozen }: SeatReply) -> Self {
        let mut grants = grants.into_iter();
        let (outcome, proof, details) = match grants.next() {
            Some(first) => (Some(Outcome::Granted(first.granted)), first.proof, first.details),
            None => (queued.map(Outcome::Queued), Vec::new(), None),
        };
        let more = grants.map(|SeatGrant { lease, granted, proof, details }| v2::ItemGrant {
            lease,
            granted: Some(granted),
            proof,
            details,
        });
        let reply = Some(v1::AcquireReply { envelope: Some(envelope), outcome });
        Self { reply, proof, details, more: more.collect(), frozen }
    }
}

impl SeatGrant {
    /// A grant without a proof or details.
    pub fn new(lease: u128, granted: v1::Granted) -> Self {
        Self { lease: lease.to_be_bytes().to_vec(), granted, proof: Vec::new(), details: None }
    }

    /// The lease's current deadline in cluster time, if it is live.
    pub fn live_until_ms(&self) -> Option<u64> {
        let standing = self.granted.standing?;
        (standing.state() == State::Live).then_some(standing.deadline_ms)
    }

    /// How the lease ended, if it has: `released`, `expired` or `revoked`.
    pub fn ending(&self) -> Option<&'static str> {
        match self.granted.standing?.state() {
            State::Released => Some("released"),
            State::Expired => Some("expired"),
            State::Revoked => Some("revoked"),
            State::Live | State::Unspecified => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn grants_have_their_released_places_on_the_wire() {
        let grant = |lease: &[u8], number: u8| SeatGrant {
            lease: lease.to_vec(),
            granted: v1::Granted { token: number.into(), ..Default::default() },
            proof: vec![0xa0 + number],
            details: Some(v2::Details { count: number.into(), ..Default::default() }),
        };
        let envelope = v1::Envelope { stamp_ms: 9, ..Default::default() };
        let reply = SeatReply::granted(envelope, vec![grant(b"", 1), grant(b"L", 2)]);
        let bytes = [
            &b"\x0a\x08\x0a\x02\x20\x09\x12\x02\x08\x01\x12\x01\xa1\x1a\x02\x08\x01"[..],
            b"\x22\x0e\x0a\x01L\x12\x02\x08\x02\x1a\x01\xa2\x22\x02\x08\x02",
        ]
        .concat();
        assert_eq!(v2::AcquireReply::from(reply.clone()).encode_to_vec(), bytes);
        assert_eq!(SeatReply::decode(v2::AcquireReply::decode(&bytes[..]).unwrap()), Some(reply));
    }

    #[test]
    fn a_reply_needs_an_envelope_and_an_outcome() {
        let queued = SeatReply::queued(v1::Envelope::default(), v1::Queued::default());
        let message = v2::AcquireReply::from(queued.clone());
        assert_eq!(SeatReply::decode(message.clone()), Some(queued));
        let whole = message.reply.unwrap();
        let partial = [
            v1::AcquireReply { envelope: None, ..whole.clone() },
            v1::AcquireReply { outcome: None, ..whole },
        ];
        for reply in partial {
            assert_eq!(SeatReply::decode(reply.into()), None);
        }
    }
}
