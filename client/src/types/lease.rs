//! Value types that describe a lease: its id, its grant, and its position in the log or the queue.

use std::fmt;
use std::time::Duration;

use wire::v1;

use super::proof::{Claim, Terms};

/// A request with an invalid argument. The request was not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {value:?} is not valid: {rule}")]
pub struct InvalidRequest {
    /// The name of the argument, for example `TTL`.
    pub what: &'static str,
    /// The invalid value, truncated to 80 characters.
    pub value: String,
    /// The rule that the value breaks.
    pub rule: &'static str,
}

impl InvalidRequest {
    pub(crate) fn new(what: &'static str, value: &str, rule: &'static str) -> Self {
        Self { what, value: value.chars().take(80).collect(), rule }
    }
}

/// The id of a lease, and of the request that acquires it: 128 bits, written as 32 hexadecimal
/// digits.
///
/// Keep it secret. Any caller with the same subject can use it to release the seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u128);

impl LeaseId {
    pub(crate) fn to_wire(self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    /// Decodes 16 big-endian bytes. Returns `None` for any other length.
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(u128::from_be_bytes(bytes)))
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl std::str::FromStr for LeaseId {
    type Err = InvalidRequest;

    fn from_str(text: &str) -> Result<Self, InvalidRequest> {
        let hexadecimal = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(id) if hexadecimal => Ok(Self(id)),
            _ => Err(InvalidRequest::new("lease id", text, "write 32 hexadecimal digits")),
        }
    }
}

/// A handle to a lease, for [`Client::renew`](crate::Client::renew) and
/// [`Client::release`](crate::Client::release). It is unrelated to the tickets of a portal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The lease's id.
    pub lease: LeaseId,
    /// The fencing token.
    pub token: u64,
}

impl Ticket {
    pub(crate) fn to_wire(self, hold_ended: bool) -> v1::RenewRequest {
        v1::RenewRequest { lease: self.lease.to_wire(), token: self.token, hold_ended }
    }

    pub(crate) fn to_release(self) -> v1::ReleaseRequest {
        v1::ReleaseRequest { lease: self.lease.to_wire(), token: self.token }
    }
}

/// The result of consuming units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Consumed {
    /// The number of units that the product has left.
    pub remaining: u64,
    /// The log position of the reply. A node-locked license sets only `stamp_ms`, to the date.
    pub at: LogPlace,
    /// Whether the charge was verified under a [pinned root](crate::Options::vendor_root).
    pub proved: bool,
}

/// The position of a command in the replicated log, and its cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPlace {
    /// Restore epoch, 0 until the first restore.
    pub epoch: u64,
    /// Index of the log entry.
    pub index: u64,
    /// Position in the entry's batch.
    pub position: u32,
    /// Cluster time of that entry, in milliseconds.
    pub stamp_ms: u64,
}

impl LogPlace {
    /// Reads the `log_id` and `stamp_ms` of an error's metadata.
    pub(crate) fn from_metadata(log_id: Option<&str>, stamp_ms: Option<&str>) -> Option<Self> {
        let mut parts = log_id?.split('.');
        let epoch = parts.next()?.parse().ok()?;
        let index = parts.next()?.parse().ok()?;
        let position = parts.next()?.parse().ok()?;
        let stamp_ms = stamp_ms?.parse().ok()?;
        parts.next().is_none().then_some(Self { epoch, index, position, stamp_ms })
    }
}

impl From<&v1::Envelope> for LogPlace {
    fn from(envelope: &v1::Envelope) -> Self {
        let v1::Envelope { epoch, index, position, stamp_ms } = *envelope;
        Self { epoch, index, position, stamp_ms }
    }
}

impl fmt::Display for LogPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.epoch, self.index, self.position)
    }
}

/// A position in a product's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The position, where 1 is the head of the queue.
    pub position: u32,
    /// The number of requests in the queue.
    pub length: u32,
}

/// A granted lease. Every reply to the same request id carries the same grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The lease's id.
    pub lease: LeaseId,
    /// The fencing token, which increases with every grant. Operators identify the seat by it.
    pub token: u64,
    /// The name of the granted product.
    pub product: String,
    /// The id of the license that the seat counts against: `FIRM:PRODUCT:TMR`.
    pub license: String,
    /// The log position of the grant.
    pub at: LogPlace,
    /// The first deadline, before any renewal: cluster time in milliseconds.
    pub deadline_ms: u64,
    /// The license's feature flags. The vendor defines what each bit means.
    pub feature_map: u32,
    /// The license's feature text. The vendor defines what it means.
    pub feature_text: String,
}

impl Grant {
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket { lease: self.lease, token: self.token }
    }

    /// Returns the TTL: how long the seat stays taken if the lease is not renewed.
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.deadline_ms.saturating_sub(self.at.stamp_ms))
    }

    /// Builds the grant of a node-locked or borrowed seat, which has no log position.
    pub(crate) fn signed(terms: &Terms, claim: &Claim) -> Self {
        Self {
            lease: LeaseId(u128::from_be_bytes(claim.lease)),
            token: claim.token,
            product: claim.granted(terms).0.to_owned(),
            license: terms.license.to_string(),
            at: LogPlace { epoch: 0, index: 0, position: 0, stamp_ms: claim.stamp_ms },
            deadline_ms: claim.deadline_ms,
            feature_map: terms.feature.map,
            feature_text: terms.feature.text.clone(),
        }
    }

    pub(crate) fn from_wire(lease: LeaseId, granted: v1::Granted) -> Option<Self> {
        Some(Self {
            lease,
            token: granted.token,
            product: granted.product,
            license: granted.license,
            at: granted.granted.as_ref()?.into(),
            deadline_ms: granted.deadline_ms,
            feature_map: granted.feature_map,
            feature_text: granted.feature_text,
        })
    }
}

/// The result of a manual renewal with [`Client::renew`](crate::Client::renew).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    /// The log position of the renewal.
    pub at: LogPlace,
    /// The lease's new deadline: cluster time in milliseconds.
    pub deadline_ms: u64,
    /// The time from the renewal's log entry to the deadline.
    pub lasts: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_id_reads_back_from_its_text() {
        let id = LeaseId(0x00ab_cdef);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(LeaseId::from_wire(&id.to_wire()), Some(id));
        for text in ["", "ab", "+0000000000000000000000000abcdef", "zz"] {
            assert!(text.parse::<LeaseId>().is_err(), "{text:?}");
        }
    }
}
