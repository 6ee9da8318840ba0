//! Validated names: subjects, holder labels, users, machines and node addresses.

use std::fmt;
use std::sync::Arc;

use license::account::AccountName;
use license::product::{InvalidName, ProductName, read_name};
use serde::{Deserialize, Deserializer, Serialize};

use crate::command::LeaseId;
use crate::state::encoding;

/// The prefix of every subject that belongs to an account.
const ACCOUNT_PREFIX: &str = "acct:";

/// The authenticated identity of a caller: the subject of its certificate or bearer token.
///
/// By default, it is also the station in per-station counting. It has 1 to 128 printable
/// ASCII characters without spaces, such as `line-7` or `cn=press,o=works`.
/// Cloning is cheap: copies share one allocation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Subject(Arc<str>);

impl Subject {
    /// Longest subject, in bytes.
    pub const LENGTH_MAX: usize = 128;

    /// Parses a subject.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let plain = text.bytes().all(|byte| byte.is_ascii_graphic());
        if plain && (1..=Self::LENGTH_MAX).contains(&text.len()) {
            return Ok(Self(text.into()));
        }
        Err(InvalidName::new("subject", text, "use 1 to 128 printable ASCII characters, no spaces"))
    }

    /// Returns the subject as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The subjects of an account are `acct:ACCOUNT/USER/DEVICE` and `acct:ACCOUNT/DEVICE`.
impl Subject {
    /// Builds the subject of a device in an account. `user` fixes the user of all its requests.
    pub fn in_account(
        account: &AccountName,
        user: Option<&str>,
        device: &str,
    ) -> Result<Self, InvalidName> {
        if device.is_empty() || device.contains('/') {
            return Err(InvalidName::new("device name", device, "use a name without '/'"));
        }
        let user = user.map(|user| format!("{user}/")).unwrap_or_default();
        Self::parse(&format!("{ACCOUNT_PREFIX}{account}/{user}{device}"))
    }

    /// Returns whether this is a caller without a credential.
    pub fn is_anonymous(&self) -> bool {
        let id = self.as_str().strip_prefix("app:anonymous/");
        id.is_some_and(|id| id.len() == 24 && id.bytes().all(|it| it.is_ascii_hexdigit()))
    }

    /// Returns the account that the subject belongs to.
    pub fn account(&self) -> Option<&str> {
        Some(self.split()?.0)
    }

    /// Returns the user of an account's subject, if it includes one.
    pub fn user(&self) -> Option<&str> {
        Some(self.split()?.1.rsplit_once('/')?.0).filter(|user| !user.is_empty())
    }

    /// Returns the device of an account's subject.
    pub fn device(&self) -> Option<&str> {
        self.split()?.1.rsplit('/').next().filter(|device| !device.is_empty())
    }

    /// Returns the name of the pool from which this subject takes a product.
    pub fn pool(&self, product: &ProductName) -> ProductName {
        product.in_account(self.account())
    }

    /// Maps the caller's request id to the ledger's. An account's ids are hashed with its name, so
    /// that it cannot choose an id that collides with another account's.
    pub fn scope(&self, id: LeaseId) -> LeaseId {
        let Some(account) = self.account() else { return id };
        let digest = encoding::digest(&("trine account request", account, id));
        LeaseId(u128::from_be_bytes(std::array::from_fn(|at| digest[at])))
    }

    /// Returns a key for a whole account, which sorts directly before the account's subjects.
    pub(crate) fn of_account(account: &str) -> Self {
        Self(format!("{ACCOUNT_PREFIX}{account}/").into())
    }

    fn split(&self) -> Option<(&str, &str)> {
        let parts = self.0.strip_prefix(ACCOUNT_PREFIX)?.split_once('/');
        parts.filter(|(account, _)| AccountName::is_valid(account))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Subject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_name(deserializer, Self::parse)
    }
}

/// An unverified label that a caller supplies, for display to operators.
///
/// Up to 128 bytes of UTF-8 without control characters; may be empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct HolderName(Arc<str>);

impl HolderName {
    /// Longest holder name, in bytes.
    pub const LENGTH_MAX: usize = 128;

    /// Parses a holder name.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        if text.len() <= Self::LENGTH_MAX && !text.chars().any(char::is_control) {
            return Ok(Self(text.into()));
        }
        Err(InvalidName::new(
            "holder name",
            text,
            "use at most 128 bytes of text without control characters",
        ))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HolderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for HolderName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_name(deserializer, Self::parse)
    }
}

/// The name of a user, machine, project, station or join code: 1 to 128 bytes without control
/// characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Name(Arc<str>);

impl Name {
    /// Longest name, in bytes.
    pub const LENGTH_MAX: usize = 128;

    /// Parses a name.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        if (1..=Self::LENGTH_MAX).contains(&text.len()) && !text.chars().any(char::is_control) {
            return Ok(Self(text.into()));
        }
        Err(InvalidName::new(
            "user or machine name",
            text,
            "use 1 to 128 bytes of text without control characters",
        ))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns `false` for a blank name, and for a list such as `kira, lars`.
    pub fn is_one_user(&self) -> bool {
        !self.0.trim().is_empty() && !self.0.contains([',', ';'])
    }

    /// Returns a range bound below every valid name.
    pub(crate) fn lowest() -> Self {
        Self("".into())
    }

    pub(crate) fn to_subject(&self) -> Option<Subject> {
        Subject::parse(&self.0).ok()
    }
}

impl From<&Subject> for Name {
    fn from(subject: &Subject) -> Self {
        Self(Arc::clone(&subject.0))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_name(deserializer, Self::parse)
    }
}

/// The `host:port` at which other nodes or clients connect to a node.
///
/// It has 3 to 255 printable ASCII characters without spaces. Parsing does not check that the
/// address is reachable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Address(Arc<str>);

impl Address {
    /// Longest address, in bytes.
    pub const LENGTH_MAX: usize = 255;

    /// Parses an address.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let plain = text.len() <= Self::LENGTH_MAX && text.bytes().all(|b| b.is_ascii_graphic());
        let parts = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        let port = parts.and_then(|(_, port)| port.parse::<u16>().ok());
        if plain && port.is_some_and(|port| port != 0) {
            return Ok(Self(text.into()));
        }
        Err(InvalidName::new(
            "address",
            text,
            "write host:port, such as node4.example.net:22451, in at most 255 characters",
        ))
    }

    /// Returns the address as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_name(deserializer, Self::parse)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_parses_only_with_a_host_and_a_valid_port() {
        let longest = format!("{}:1", "x".repeat(Address::LENGTH_MAX - 2));
        for good in ["node4:22451", "10.0.0.4:1", "[fd00::4]:65535", &longest] {
            assert!(Address::parse(good).is_ok(), "{good}");
        }
        let longer = format!("x{longest}");
        for bad in ["", "node4", ":22451", "node4:0", "node4:65536", "no de:1", &longer] {
            assert!(Address::parse(bad).is_err(), "{bad}");
        }
    }
}
