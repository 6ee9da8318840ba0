//! Whom a certificate speaks for: a role and a name, written as one URI.

use std::fmt;
use std::str::FromStr;

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// What the holder of a certificate may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Takes seats.
    Application,
    /// Sees status, seats and reports. Takes no seats.
    Viewer,
    /// Takes backups, and no seats.
    Backup,
    /// Runs the cluster.
    Operator,
    /// Is a node of the cluster.
    Peer,
}

impl Role {
    const ALL: [Self; 5] =
        [Self::Application, Self::Viewer, Self::Backup, Self::Operator, Self::Peer];

    /// Returns the role of this name, if it is one that only reads: `viewer` or `backup`.
    pub fn parse_restricted(name: &str) -> Option<Self> {
        [Self::Viewer, Self::Backup].into_iter().find(|role| role.as_str() == name)
    }

    /// Its name in URIs and file names.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Application => "application",
            Self::Viewer => "viewer",
            Self::Backup => "backup",
            Self::Operator => "operator",
            Self::Peer => "peer",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Who is at the other end: shown and parsed as `trine://ROLE/NAME`.
///
/// A name is 1 to 120 of `A-Z a-z 0-9` and `-._~!$&'()*+,;=:@`: what a URI
/// path segment holds without escapes, so it has one spelling only. Other letters and `\` are
/// percent-encoded. A peer's name is always `node-N`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    role: Role,
    name: String,
}

/// A role or name that breaks the rules of [`Identity`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a valid identity: {rule}")]
pub struct InvalidIdentity {
    /// What was given, cut to 80 characters.
    pub value: String,
    /// The rule it breaks.
    pub rule: &'static str,
}

/// A certificate that does not say whom it speaks for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Not an X.509 certificate.
    #[error("the certificate is not readable as X.509")]
    Unreadable,
    /// No identity, or more than one.
    #[error(
        "the certificate has {count} trine:// names where exactly one is needed; \
         issue it with `trine pki issue`, or have your CA keep the URI that `trine pki request` asks for"
    )]
    NotOneName {
        /// How many `trine://` URIs it carries.
        count: usize,
    },
    /// An identity that breaks the rules.
    #[error("the certificate's name is not usable")]
    Invalid(#[source] InvalidIdentity),
}

pub(crate) const SCHEME: &str = "trine://";

impl Identity {
    /// Longest name, in bytes: with its role before it, it is a subject of the
    /// ledger, and that has room for 128.
    pub const NAME_LENGTH_MAX: usize = 120;

    /// An identity of this role and name.
    pub fn new(role: Role, name: &str) -> Result<Self, InvalidIdentity> {
        let invalid = |rule| InvalidIdentity { value: name.chars().take(80).collect(), rule };
        let name = &input::escape_name(name);
        if name.is_empty() || name.len() > Self::NAME_LENGTH_MAX {
            return Err(invalid(
                "a name is 1 to 120 characters long; one outside ASCII counts as 6 to 12",
            ));
        }
        let plain = input::unescape_name(name);
        if plain.contains('%')
            || input::escape_name(&plain) != *name
            || !name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@%".contains(&b))
        {
            return Err(invalid("a name is made of letters, digits and -._~!$&'()*+,;=:@"));
        }
        if role == Role::Peer && node_number(name).is_none() {
            return Err(invalid("a peer's name is node-N, N counting from 1"));
        }
        Ok(Self { role, name: name.to_owned() })
    }

    /// The name of its files without the extension: `ROLE-NAME` or `node-N`.
    pub fn file_stem(&self) -> String {
        match self.role {
            Role::Peer => self.name.clone(),
            _ => format!("{}-{}", self.role, trine_os::fs::escape_name(&self.name)),
        }
    }

    /// Its name in the ledger: `app:NAME`, `op:NAME`, `viewer:NAME`, `backup:NAME` or `node-N`.
    pub fn subject(&self) -> String {
        let prefix = match self.role {
            Role::Application => "app",
            Role::Operator => "op",
            Role::Viewer | Role::Backup => self.role.as_str(),
            Role::Peer => return self.name.clone(),
        };
        format!("{prefix}:{}", self.name)
    }

    /// The identity of node `id`, which is at least 1.
    pub fn node(id: u64) -> Result<Self, InvalidIdentity> {
        Self::new(Role::Peer, &format!("node-{id}"))
    }

    /// What it may be.
    pub fn role(&self) -> Role {
        self.role
    }

    /// What it is called, within its role.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Which node it is; `None` unless it is a peer.
    pub fn node_id(&self) -> Option<u64> {
        (self.role == Role::Peer).then(|| node_number(&self.name)).flatten()
    }
}

/// N of `node-N`; `None` for 0, signs and leading zeros, so that a node has one name.
fn node_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("node-")?;
    let number = digits.parse().ok()?;
    (number > 0 && digits == format!("{number}")).then_some(number)
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.role, self.name)
    }
}

impl FromStr for Identity {
    type Err = InvalidIdentity;

    fn from_str(uri: &str) -> Result<Self, InvalidIdentity> {
        let wrong = || InvalidIdentity {
            value: uri.chars().take(80).collect(),
            rule: "write it as trine://peer/node-N, or trine://ROLE/NAME with application, operator, viewer or backup",
        };
        let (role, name) = uri
            .strip_prefix(SCHEME)
            .filter(|it| input::escape_name(it) == *it)
            .and_then(|path| path.split_once('/'))
            .ok_or_else(wrong)?;
        let role = Role::ALL.into_iter().find(|r| r.as_str() == role).ok_or_else(wrong)?;
        Self::new(role, name)
    }
}

/// Whom this certificate speaks for: its one `trine://` URI.
///
/// Says nothing about who signed it; TLS, or [`crate::Credentials::check`], does.
pub fn identity_of(certificate: &CertificateDer<'_>) -> Result<Identity, IdentityError> {
    match &trine_uris(certificate).ok_or(IdentityError::Unreadable)?[..] {
        [uri] => uri.parse().map_err(IdentityError::Invalid),
        uris => Err(IdentityError::NotOneName { count: uris.len() }),
    }
}

/// The `trine://` URIs of a certificate; `None` if it is not X.509.
pub(crate) fn trine_uris(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, x509) = X509Certificate::from_der(certificate).ok()?;
    let names = x509.subject_alternative_name().ok()?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let uris = names.filter_map(|name| match name {
        GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some((*uri).to_owned()),
        _ => None,
    });
    Some(uris.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_reads_back_as_it_was_written() {
        for path in ["application/cad@ws-7", "operator/ana", "peer/node-1", "viewer/a", "backup/a"]
        {
            let uri = format!("trine://{path}");
            let identity: Identity = uri.parse().expect(path);
            assert_eq!(identity.to_string(), uri);
        }
        assert_eq!(Identity::node(3).expect("3").node_id(), Some(3));
        assert_eq!(Identity::new(Role::Operator, "node-3").expect("name").node_id(), None);
    }

    #[test]
    fn each_role_has_its_own_uri_subject_and_file_name() {
        for (role, path, subject, stem) in [
            (Role::Application, "application/node-1", "app:node-1", "application-node-1"),
            (Role::Viewer, "viewer/node-1", "viewer:node-1", "viewer-node-1"),
            (Role::Backup, "backup/node-1", "backup:node-1", "backup-node-1"),
            (Role::Operator, "operator/node-1", "op:node-1", "operator-node-1"),
            (Role::Peer, "peer/node-1", "node-1", "node-1"),
        ] {
            let identity: Identity = format!("trine://{path}").parse().expect(path);
            assert_eq!(identity.role(), role);
            assert_eq!(identity.subject(), subject);
            assert_eq!(identity.file_stem(), stem);
        }
    }

    /// A token's name selects its role through this function, and no token may be an operator's.
    #[test]
    fn only_viewer_and_backup_parse_as_restricted_roles() {
        let parsed = Role::ALL.map(|role| Role::parse_restricted(role.as_str()));
        assert_eq!(parsed, [None, Some(Role::Viewer), Some(Role::Backup), None, None]);
    }

    #[test]
    fn a_name_has_one_spelling_only() {
        let long = format!("trine://application/{}", "x".repeat(Identity::NAME_LENGTH_MAX + 1));
        for uri in [
            "trine://application/",
            "trine://application/a/b",
            "trine://application/a%62",
            "trine://application/a b",
            "trine://application/größe",
            "trine://admin/ana",
            "trine://Operator/ana",
            "https://operator/ana",
            "trine://operator",
            "trine://peer/ana",
            "trine://peer/node-0",
            "trine://peer/node-01",
            "trine://peer/node-+1",
            "trine://peer/node-18446744073709551616",
            &long,
        ] {
            assert!(uri.parse::<Identity>().is_err(), "{uri} was taken");
        }
    }

    #[test]
    fn bytes_that_are_no_certificate_are_nobody() {
        let der = CertificateDer::from(vec![0x30, 0x03, 1, 2, 3]);
        assert_eq!(identity_of(&der), Err(IdentityError::Unreadable));
    }
}
