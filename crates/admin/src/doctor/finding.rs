//! One thing that is wrong.

use serde::Serialize;

/// Advice that the command line shortens if it knows the cluster's plan.
pub const FORM: &str = "if it has a plan, form it with `trine cluster form`; otherwise enroll the \
    nodes and run `trine cluster init`";

/// Advice that the command line replaces if it knows the cluster's plan.
pub const INSTALL_CERTIFICATE: &str = "copy the new certificate and key to the node";

/// How bad it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Somebody is harmed, or will be by the next failure.
    Error,
    /// Nobody is harmed yet.
    Warning,
    /// It cannot be told yet: something has only just begun.
    NotKnownYet,
}

/// One thing that is wrong, and the way out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// Stable, for scripts.
    pub code: &'static str,
    /// `node-2`, `cluster`, `10.0.0.5:22450`, a license.
    pub about: String,
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub advice: String,
}

impl Finding {
    /// Needs somebody now.
    pub fn error(
        code: &'static str,
        about: impl ToString,
        what: impl ToString,
        advice: impl ToString,
    ) -> Self {
        let (about, what, advice) = (about.to_string(), what.to_string(), advice.to_string());
        Self { severity: Severity::Error, code, about, what, advice }
    }

    /// Needs somebody soon.
    pub fn warning(
        code: &'static str,
        about: impl ToString,
        what: impl ToString,
        advice: impl ToString,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(code, about, what, advice) }
    }

    /// Passes by itself within seconds, or becomes one of the others.
    pub fn not_known_yet(code: &'static str, about: impl ToString, what: impl ToString) -> Self {
        let finding = Self::error(code, about, what, "no action yet: check again in 10 s");
        Self { severity: Severity::NotKnownYet, ..finding }
    }
}
