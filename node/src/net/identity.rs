//! Authentication: derives the caller of a request from a client certificate or a bearer token.

use std::net::IpAddr;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use ledger::name::Subject;
use license::product::InvalidName;
use pki::Fingerprint;
use sha2::{Digest, Sha256};

/// The remote end of a connection, as the listener identified it. It is in the extensions of
/// every request on the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The source address, from the PROXY header if there is one. It never proves an identity.
    pub address: IpAddr,
    /// The identity in the client certificate, or `None` without a certificate.
    pub identity: Option<pki::Identity>,
    /// The fingerprint of the client certificate, which may be revoked while the connection is
    /// open. `None` without a certificate.
    pub certificate: Option<Fingerprint>,
}

/// A request extension that marks the source address as possibly a trusted proxy's own. Such an
/// address says nothing about the caller.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromProxy;

/// The authenticated caller and its role. It is in the extensions of every authorized request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Its authenticated name in the ledger. Leases and limits belong to it, and a per-station
    /// license normally counts it as one station.
    pub subject: Subject,
    /// Its role; [`Role::Application`] if it has a restricted (viewer or backup) role.
    pub role: Role,
}

impl Caller {
    /// Returns the restricted role that the subject names, whether by certificate or by token.
    pub(crate) fn restriction(&self) -> Option<pki::Role> {
        pki::Role::parse_restricted(self.subject.as_str().split_once(':')?.0)
    }

    /// Returns whether the caller has no credential and was admitted by its address.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.subject.is_anonymous()
    }

    /// Returns whether the caller's listings cover every account.
    pub(crate) fn sees_all_accounts(&self) -> bool {
        self.role == Role::Operator || self.restriction() == Some(pki::Role::Viewer)
    }
}

/// The role of a caller on the client listener. Nodes use the peer listener and have no role here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Acquires seats.
    Application,
    /// Administers the cluster, and may also acquire seats.
    Operator,
}

impl Role {
    /// Returns the role's name in messages and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Application => "application",
            Self::Operator => "operator",
        }
    }
}

/// Why authentication failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoCaller {
    /// An operator revoked the certificate.
    #[error("this certificate of {0} was revoked; ask the operator of the cluster for a new one")]
    Revoked(pki::Identity),
    /// The request has neither a certificate nor a token.
    #[error("no identity: present a certificate of this cluster's CA, or a bearer token")]
    Nobody,
    /// The `authorization` header is not a bearer token.
    #[error("the authorization header is not understood: send one `Bearer TOKEN`")]
    NotBearer,
    /// The token is unknown, expired or revoked.
    #[error(
        "the bearer token is unknown here, has expired or was revoked; ask the operator for a new one"
    )]
    UnknownToken,
    /// The certificate is a node's.
    #[error(
        "{0} is a node and may not use the client listener; use an application's or operator's certificate"
    )]
    Node(pki::Identity),
    /// The certificate's name is not a valid subject.
    #[error("the certificate's name cannot be used: {0}")]
    Name(InvalidName),
}

/// Returns the subject of the application `name`: `app:NAME`.
///
/// Applications and operators have different prefixes, so that one cannot hold the other's seat
/// even if their names are equal. A token and a certificate with one name give the same subject.
pub fn application(name: &str) -> Result<Subject, InvalidName> {
    Subject::parse(&format!("app:{name}"))
}

/// Returns the name in an [`application`] subject, or any other subject unchanged.
pub(crate) fn application_name(subject: &Subject) -> &str {
    subject.as_str().strip_prefix("app:").unwrap_or(subject.as_str())
}

/// Returns the name of a subject's tokens: an application's name, `viewer/NAME` or `backup/NAME`.
pub(crate) fn token_name(subject: &Subject) -> String {
    match subject.as_str().split_once(':') {
        Some((role, name)) if pki::Role::parse_restricted(role).is_some() => {
            format!("{role}/{name}")
        }
        _ => application_name(subject).to_owned(),
    }
}

/// Returns the subject of the operator `name`: `op:NAME`.
pub fn operator(name: &str) -> Result<Subject, InvalidName> {
    Subject::parse(&format!("op:{name}"))
}

/// Returns whether `subject` is that of an [`application`], of an [`operator`], or in an account
/// ([`Subject::in_account`]).
pub(crate) fn is_caller(subject: &Subject) -> bool {
    subject.account().is_some()
        || ["app:", "op:"].iter().any(|prefix| subject.as_str().starts_with(prefix))
}

/// Returns the subject for the identity in a certificate.
///
/// It is `app:NAME`, `op:NAME`, `viewer:NAME`, `backup:NAME` or `node-N`.
pub fn subject_of(identity: &pki::Identity) -> Result<Subject, InvalidName> {
    Subject::parse(&identity.subject())
}

/// Returns the SHA-256 hash under which the ledger stores a bearer token.
pub fn token_digest(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}

/// Authenticates a request from its connection's `peer` and its `headers`.
///
/// If there is a certificate, any token is ignored. The connection itself proves the certificate,
/// while an intermediary may have added a header. Otherwise, `find_token` looks up the subject by
/// the token's digest.
pub fn caller_of(
    peer: &Peer,
    headers: &HeaderMap,
    find_token: impl FnOnce(&[u8; 32]) -> Option<Subject>,
) -> Result<Caller, NoCaller> {
    if let Some(identity) = &peer.identity {
        let role = match identity.role() {
            pki::Role::Application | pki::Role::Viewer | pki::Role::Backup => Role::Application,
            pki::Role::Operator => Role::Operator,
            pki::Role::Peer => return Err(NoCaller::Node(identity.clone())),
        };
        return Ok(Caller { subject: subject_of(identity).map_err(NoCaller::Name)?, role });
    }
    let subject = find_token(&bearer_token_digest(headers)?).ok_or(NoCaller::UnknownToken)?;
    Ok(Caller { subject, role: Role::Application })
}

/// Returns the digest of the bearer token in `headers`.
pub(crate) fn bearer_token_digest(headers: &HeaderMap) -> Result<[u8; 32], NoCaller> {
    bearer_token(headers).map(token_digest)
}

pub(crate) fn bearer_token(headers: &HeaderMap) -> Result<&str, NoCaller> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next().ok_or(NoCaller::Nobody)?;
    if values.next().is_some() {
        return Err(NoCaller::NotBearer);
    }
    let (scheme, secret) =
        value.to_str().ok().and_then(|value| value.split_once(' ')).ok_or(NoCaller::NotBearer)?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return Err(NoCaller::NotBearer);
    }
    Ok(secret.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(identity: Option<&str>) -> Peer {
        let identity = identity.map(|uri| uri.parse().expect("an identity"));
        Peer { address: [127, 0, 0, 1].into(), identity, certificate: None }
    }

    fn headers(authorization: &[&str]) -> HeaderMap {
        let values = authorization.iter().map(|value| value.parse().expect("a header value"));
        values.map(|value| (AUTHORIZATION, value)).collect()
    }

    fn authenticate(identity: Option<&str>, authorization: &[&str]) -> Result<Caller, NoCaller> {
        caller_of(&peer(identity), &headers(authorization), |digest| {
            (*digest == token_digest("s3cret")).then(|| application("line-7").expect("a name"))
        })
    }

    #[test]
    fn an_operator_and_an_application_with_the_same_name_have_different_subjects() {
        let application = authenticate(Some("trine://application/x"), &[]).expect("a caller");
        let operator = authenticate(Some("trine://operator/x"), &[]).expect("a caller");
        assert_ne!(application.subject, operator.subject);
        assert_eq!(application.role, Role::Application);
        assert_eq!(operator.role, Role::Operator);
    }

    /// Every name that a certificate may have fits into a subject.
    #[test]
    fn the_longest_certificate_name_is_a_valid_subject() {
        let name = "x".repeat(pki::Identity::NAME_LENGTH_MAX);
        for role in ["application", "operator", "viewer", "backup"] {
            let caller =
                authenticate(Some(&format!("trine://{role}/{name}")), &[]).expect("a caller");
            assert!(caller.subject.as_str().ends_with(&name));
        }
        assert!(format!("trine://operator/{name}x").parse::<pki::Identity>().is_err());
    }

    #[test]
    fn an_application_name_round_trips_through_its_subject() {
        let subject = application("line-7").expect("a name");
        assert_eq!(application_name(&subject), "line-7");
    }

    #[test]
    fn an_applications_token_and_certificate_have_the_same_subject() {
        let by_token = authenticate(None, &["Bearer s3cret"]).expect("a caller");
        assert_eq!(Ok(by_token), authenticate(Some("trine://application/line-7"), &[]));
    }

    #[test]
    fn a_certificate_takes_precedence_over_a_token() {
        let caller =
            authenticate(Some("trine://operator/ana"), &["Bearer s3cret"]).expect("a caller");
        assert_eq!(caller.subject.as_str(), "op:ana");
        let caller =
            authenticate(Some("trine://operator/ana"), &["Bearer nonsense"]).expect("a caller");
        assert_eq!(caller.subject.as_str(), "op:ana");
    }

    #[test]
    fn a_missing_unknown_or_malformed_token_is_rejected() {
        assert_eq!(authenticate(None, &[]), Err(NoCaller::Nobody));
        assert_eq!(authenticate(None, &["Bearer guess"]), Err(NoCaller::UnknownToken));
        assert_eq!(authenticate(None, &["Basic s3cret"]), Err(NoCaller::NotBearer));
        assert_eq!(authenticate(None, &["s3cret"]), Err(NoCaller::NotBearer));
        assert_eq!(
            authenticate(None, &["Bearer s3cret", "Bearer s3cret"]),
            Err(NoCaller::NotBearer)
        );
    }

    #[test]
    fn a_node_certificate_is_rejected() {
        let node = authenticate(Some("trine://peer/node-2"), &["Bearer s3cret"]);
        assert!(matches!(node, Err(NoCaller::Node(_))), "{node:?}");
    }
}
