//! Codes: the specific causes behind a reason that covers several.
//!
//! A code travels in the message, as in `the license is suspended [LICENSE_SUSPENDED]`. So it
//! passes through every protocol and through agents of any release, and survives added text.

use std::fmt::Display;

macro_rules! codes {
    ($($name:ident $text:literal: $($reason:literal)|+,)*) => {
        /// A cause. `docs/reference/errors.md` describes each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = $text] $name,)*
        }

        /// Each code with its name and the reasons that it refines.
        const CODES: &[(Code, &str, &[&str])] = &[$((Code::$name, $text, &[$($reason),+]),)*];
    };
}

// A message can quote a user or holder, whose name can look like a tag. Therefore a tag counts
// only beside these reasons, whose messages quote none or pass through `Code::tag` or `untag`.
codes! {
    LicenseSuspended "LICENSE_SUSPENDED": "LICENSE_EXPIRED" | "LICENSE_GONE" | "PORTAL_REFUSED",
    LicenseRevoked "LICENSE_REVOKED": "LICENSE_EXPIRED" | "LICENSE_GONE" | "PORTAL_REFUSED",
    LicenseExpired "LICENSE_EXPIRED": "PORTAL_REFUSED",
    TrialEnded "TRIAL_ENDED": "USAGE_PERIOD_OVER" | "PORTAL_REFUSED",
    NoTrial "NO_TRIAL": "PORTAL_REFUSED",
    LicenseFileOutdated "LICENSE_FILE_OUTDATED": "PACKAGE_REFUSED",
    NoPortal "NO_PORTAL": "INVALID" | "USAGE",
    SignedOut "SIGNED_OUT": "NO_IDENTITY",
    TicketUnknown "TICKET_UNKNOWN": "PORTAL_REFUSED",
    TicketInUse "TICKET_IN_USE": "PORTAL_REFUSED",
    ActivationsExhausted "ACTIVATIONS_EXHAUSTED": "PORTAL_REFUSED",
    MovesExhausted "MOVES_EXHAUSTED": "PORTAL_REFUSED",
    HostingMismatch "HOSTING_MISMATCH": "PORTAL_REFUSED",
    NotActivated "NOT_ACTIVATED": "PORTAL_REFUSED",
    RootReplaced "ROOT_REPLACED": "PORTAL_REFUSED",
    SignInDenied "SIGN_IN_DENIED": "PORTAL_REFUSED",
    SignInExpired "SIGN_IN_EXPIRED": "PORTAL_REFUSED",
    BrowserRequired "BROWSER_REQUIRED": "PORTAL_REFUSED",
    UserRemoved "USER_REMOVED": "PORTAL_REFUSED",
    TooManyDevices "TOO_MANY_DEVICES": "PORTAL_REFUSED",
    TooManySignIns "TOO_MANY_SIGN_INS": "PORTAL_REFUSED",
    NoHostedLicense "NO_HOSTED_LICENSE": "PORTAL_REFUSED",
    HostingNotReady "HOSTING_NOT_READY": "PORTAL_REFUSED",
    TooManyAttempts "TOO_MANY_ATTEMPTS": "PORTAL_UNAVAILABLE" | "JOIN_REFUSED",
    PortalUntrusted "PORTAL_UNTRUSTED": "PORTAL_UNAVAILABLE" | "FAILED",
    TlsVersion "TLS_VERSION": "UNTRUSTED",
    ProxyFailed "PROXY_FAILED": "PORTAL_UNAVAILABLE",
    JoinCodeMistyped "JOIN_CODE_MISTYPED": "JOIN_REFUSED",
    JoinOtherCa "JOIN_OTHER_CA": "JOIN_REFUSED",
    MachineRemoved "MACHINE_REMOVED": "NO_IDENTITY",
}

impl Code {
    /// The stable name, such as `LICENSE_SUSPENDED`.
    pub fn as_str(self) -> &'static str {
        CODES[self as usize].1
    }

    /// The code with this name, if this release knows it.
    pub fn parse(name: &str) -> Option<Self> {
        CODES.iter().find(|it| it.1 == name).map(|it| it.0)
    }

    /// `message` with this code and no other.
    pub fn tag(self, message: impl Display) -> String {
        format!("{} [{}]", untag(&message.to_string()), self.as_str())
    }

    /// The first code in `message` that refines `reason`.
    pub fn find(reason: &str, message: &str) -> Option<Self> {
        let tags = message.split('[').skip(1).filter_map(|rest| rest.split_once(']'));
        let mut codes = tags.filter_map(|(name, _)| Self::parse(name));
        codes.find(|code| CODES[*code as usize].2.contains(&reason))
    }
}

/// `text` with each tag in parentheses, where it counts as plain text.
pub fn untag(text: &str) -> String {
    let names = CODES.iter().map(|it| it.1).filter(|name| text.contains(name));
    names.fold(text.to_owned(), |text, name| {
        text.replace(&format!("[{name}]"), &format!("({name})"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_survives_added_text() {
        let message = Code::LicenseSuspended.tag("it is suspended");
        let wrapped = format!("[::1]: {message}; retry ({})", Code::LicenseRevoked.tag("other"));
        assert_eq!(Code::find("LICENSE_EXPIRED", &wrapped), Some(Code::LicenseSuspended));
    }

    #[test]
    fn quoted_text_cannot_set_a_code() {
        let name = "[[LICENSE_REVOKED]]";
        assert_eq!(Code::find("NAMED_USERS_FULL", &format!("{name} is not a named user")), None);
        let message = Code::ActivationsExhausted.tag(format_args!("{name} has the ticket"));
        assert_eq!(Code::find("PORTAL_REFUSED", &message), Some(Code::ActivationsExhausted));
        assert_eq!(Code::find("PORTAL_REFUSED", &untag(name)), None);
    }
}
