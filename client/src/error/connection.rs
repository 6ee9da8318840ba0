//! Failures of the connection below a call.

use rustls::AlertDescription;

use super::{Failure, Outcome, Reason, describe};

/// Why a connection did not carry a call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    /// The connection was closing; the request stayed here.
    #[error("the connection closed before the request was sent")]
    NotSent,
    /// The server did not let us in; it read nothing of the request.
    #[error("the server sent the alert {0:?}")]
    TurnedAway(AlertDescription),
    /// The request was on its way.
    #[error("the connection broke before the answer came")]
    Broken(#[source] hyper::Error),
}

impl ConnectionError {
    /// What the caller may conclude.
    pub(crate) fn failure(&self) -> Failure {
        match self {
            Self::NotSent => Failure::new(Outcome::NotDone, Reason::Unreachable, self.to_string()),
            Self::TurnedAway(alert) => turned_away(*alert),
            Self::Broken(_) => {
                Failure::new(Outcome::Unknown, Reason::ConnectionLost, describe(self))
            }
        }
    }
}

/// The server judged this client, and read nothing before.
pub(crate) fn turned_away(alert: AlertDescription) -> Failure {
    // The cluster let this client in once, and does no more.
    if alert == AlertDescription::CertificateRevoked {
        let message = "the cluster has revoked this client's certificate (TRINE_CERT): ask an \
                       operator to issue a new one";
        return Failure::new(Outcome::NotDone, Reason::CertificateRevoked, message);
    }
    let message = format!(
        "the server does not accept this client's certificate (TRINE_CERT): it sent the alert \
         {alert:?}; check its validity period and that the cluster's CA issued it"
    );
    Failure::new(Outcome::NotDone, Reason::CertificateRefused, message)
}
