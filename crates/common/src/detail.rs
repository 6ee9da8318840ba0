//! Details: facts about an error that Trine's own code acts on, and that its code does not give.
//!
//! On the wire and in `trine_client::Failure::message`, a detail is a tag in the message, as in
//! `the lease has ended [on-purpose]`. Whatever shows a message to a person [removes](remove_tags)
//! these tags. Unlike a [`Code`](crate::code::Code), a detail does not change the `code()` on which
//! programs match.

use std::fmt::Display;

/// A fact about an error. A message can quote a name that looks like a tag, so check the error's
/// reason too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Detail {
    /// An agent is running, but cannot use its server.
    BehindAgent,
    /// The server's certificate is not valid at this machine's time.
    CertificateDate,
    /// The name server did not answer in time.
    DnsTimeout,
    /// The error concerns this machine's node-locked licenses.
    NodeLocked,
    /// A replacement cannot begin without the new node's address.
    NoPeerAddress,
    /// The lease was released or revoked.
    OnPurpose,
    /// The license is not signed under a pinned vendor root.
    OtherRoot,
    /// The license package is not newer than the installed one.
    SerialNotNewer,
    /// The nodes are up, but their disks are too slow to commit.
    SlowDisks,
    /// The seat was granted at a lower price than its proof states.
    Underpaid,
}

impl Detail {
    const ALL: [Self; 10] = [
        Self::BehindAgent,
        Self::CertificateDate,
        Self::DnsTimeout,
        Self::NodeLocked,
        Self::NoPeerAddress,
        Self::OnPurpose,
        Self::OtherRoot,
        Self::SerialNotNewer,
        Self::SlowDisks,
        Self::Underpaid,
    ];

    /// Returns the details that `message` has.
    pub(crate) fn all_in(message: &str) -> Vec<Self> {
        Self::ALL.into_iter().filter(|detail| detail.is_in(message)).collect()
    }

    /// Returns `message` with this detail's tag appended.
    pub fn tag(self, message: impl Display) -> String {
        format!("{message} {}", self.as_tag())
    }

    /// Reverses [`tag`](Self::tag). Returns `None` if `message` does not end with the tag.
    pub fn strip(self, message: &str) -> Option<&str> {
        message.strip_suffix(self.as_tag())?.strip_suffix(' ')
    }

    /// Returns whether `message` has this detail.
    pub fn is_in(self, message: &str) -> bool {
        message.contains(self.as_tag())
    }

    fn as_tag(self) -> &'static str {
        match self {
            Self::BehindAgent => "[behind-agent]",
            Self::CertificateDate => "[certificate-date]",
            Self::DnsTimeout => "[dns-timeout]",
            Self::NodeLocked => "[node-locked]",
            Self::NoPeerAddress => "[no-peer-address]",
            Self::OnPurpose => "[on-purpose]",
            Self::OtherRoot => "[other-root]",
            Self::SerialNotNewer => "[serial-not-newer]",
            Self::SlowDisks => "[slow-disks]",
            Self::Underpaid => "[underpaid]",
        }
    }
}

/// Returns `message` without the tags of details. Codes stay.
pub fn remove_tags(message: &str) -> String {
    let remove = |text: String, detail: Detail| text.replace(&format!(" {}", detail.as_tag()), "");
    Detail::all_in(message).into_iter().fold(message.to_owned(), remove)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::code::Code;
    use crate::failure::Failure;

    #[test]
    fn a_tag_decides_whatever_the_wording() {
        let message = Detail::OnPurpose.tag("any words");
        assert_eq!(Detail::OnPurpose.strip(&message), Some("any words"));
        assert!(Detail::OnPurpose.is_in(&format!("lost: {message}; take a new seat")));
        assert!(!Detail::OtherRoot.is_in(&message));
    }

    #[test]
    fn a_shown_message_keeps_its_code_and_loses_its_tags() {
        let quoted = Detail::NodeLocked.tag(Code::LicenseSuspended.tag("it is suspended"));
        let message = Detail::BehindAgent.tag(format_args!("[::1]: no seat ({quoted})"));
        assert_eq!(remove_tags(&message), "[::1]: no seat (it is suspended [LICENSE_SUSPENDED])");
    }

    #[test]
    fn a_failure_keeps_the_details_that_it_does_not_show() {
        let failure = Failure::refused("UNKNOWN_PRODUCT", Detail::OtherRoot.tag("no license"));
        assert!(failure.has(Detail::OtherRoot) && !failure.has(Detail::NodeLocked));
        assert_eq!(failure.to_string(), "no license");
        assert!(!failure.to_json().contains("other-root"));
    }

    #[test]
    fn a_detail_does_not_change_the_code() {
        assert_eq!(Code::find("NO_IDENTITY", &Detail::BehindAgent.tag("no")), None);
        let message = Detail::BehindAgent.tag(Code::SignedOut.tag("no"));
        assert_eq!(Code::find("NO_IDENTITY", &message), Some(Code::SignedOut));
    }
}
