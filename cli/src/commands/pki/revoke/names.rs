//! Revoking all earlier certificates of a name, also those that the CA's directory lacks.

use std::fmt;
use std::path::Path;

use admin::connection::Connection;
use common::dates::{parse_date, show_date};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::{Identity, Role};
use serde::{Deserialize, Serialize};
use trine_client::Reason;
use wire::v2::RevokedName;

use crate::commands::Call;

/// In the CA's directory, for `--again`.
const FILE: &str = "revoked-names.json";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Name {
    subject: String,
    /// RFC 3339.
    issued_before: String,
}

impl Name {
    pub(super) fn of(identity: &Identity, now: WallTime) -> Self {
        RevokedName { subject: identity.subject(), before_ms: now.0 }.into()
    }
}

impl From<RevokedName> for Name {
    fn from(RevokedName { subject, before_ms }: RevokedName) -> Self {
        Self { subject, issued_before: show_date(WallTime(before_ms - before_ms % 1_000)) }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Every certificate of {} from before {} is revoked.",
            self.subject, self.issued_before
        )
    }
}

/// The client whose files are named `ROLE-NAME`.
pub(super) fn identity(stem: &str) -> Option<Identity> {
    let (role, name) = stem.split_once('-')?;
    let identity: Identity = format!("trine://{role}/{}", input::escape_name(name)).parse().ok()?;
    (identity.role() != Role::Peer).then_some(identity)
}

pub(super) async fn was_restored(connection: &Connection) -> bool {
    let status = connection.operator().status_without_licenses().await;
    status.is_ok_and(|status| status.as_of.is_some_and(|it| it.epoch > 0))
}

pub(super) async fn list(connection: &Connection) -> Result<Vec<Name>, Failure> {
    let names = connection.operator().revoked_names().await;
    Ok(names.map_err(|error| connection.unread(&error))?.into_iter().map(Name::from).collect())
}

pub(super) fn recorded(dir: &Path) -> Vec<Name> {
    let text = input::read_text(&dir.join(FILE), 16 << 20).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

/// Returns those that are revoked. Below feature level 4 none is, which fails only if `is_needed`.
pub(super) async fn revoke(
    call: &Call,
    connection: &Connection,
    dir: &Path,
    names: Vec<Name>,
    is_needed: bool,
) -> Result<Vec<Name>, Failure> {
    let (mut all, mut revoked) = (recorded(dir), Vec::new());
    for Name { subject, issued_before } in names {
        let before_ms = parse_date(&issued_before).map_err(Failure::usage)?.0;
        match connection.operator().revoke_name(RevokedName { subject, before_ms }).await {
            Ok(name) => revoked.push(Name::from(name)),
            Err(error)
                if !is_needed
                    && matches!(error.reason(), Reason::LevelTooLow | Reason::LedgerFull) => {}
            Err(error) => return Err(connection.failed(&error)),
        }
    }
    all.retain(|old| revoked.iter().all(|new| new.subject != old.subject));
    let text =
        serde_json::to_vec_pretty(&[all, revoked.clone()].concat()).map_err(Failure::failed)?;
    if !revoked.is_empty()
        && dir.is_dir()
        && let Err(failure) =
            files::write("file", &dir.join(FILE), &text, Access::Shared, Existing::Replace)
    {
        call.console.note(format_args!("the revocation is not recorded for --again: {failure}"));
    }
    Ok(revoked)
}
