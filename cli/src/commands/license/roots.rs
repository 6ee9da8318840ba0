//! The vendor root and terms of each license in `trine license list` and `show`.

use std::collections::BTreeMap;

use admin::connection::Connection;
use admin::report::License;
use admin::terminal::Page;
use admin::{terms, validity};
use common::dates::show_date;
use common::failure::Failure;
use serde::Serialize;
use trine_client::Reason;
use wire::v2::Validity;

/// A license and the root that it is signed under.
#[derive(Debug, Serialize)]
pub(super) struct WithRoot<'a> {
    #[serde(flatten)]
    license: &'a License,
    /// As `trine trust list` shows it; null if the leader runs release 0.1.0.
    root_fingerprint: Option<String>,
    /// Null if the leader runs release 0.1.0.
    terms: Option<serde_json::Value>,
    /// The exclusive end, counting a running usage period; null if it has none so far.
    end: Option<String>,
    /// Whether the vendor revoked it.
    revoked: bool,
    #[serde(skip)]
    described: Vec<String>,
}

pub(super) async fn fetch<'a>(
    connection: &Connection,
    licenses: &'a [License],
    all: &[Validity],
) -> Result<Vec<WithRoot<'a>>, Failure> {
    let roots = match connection.operator().list_license_roots().await {
        Ok(listed) => listed.roots,
        Err(error) if error.reason() == Reason::UnknownCall => Vec::new(),
        Err(error) => return Err(connection.unread(&error)),
    };
    let all_terms =
        terms::fetch(&connection.operator()).await.map_err(|error| connection.unread(&error))?;
    let with_root = |license: &'a License| {
        let root = roots.iter().find(|root| root.license == license.id);
        let found = all_terms.iter().find(|terms| terms.license == license.id);
        let current = validity::current(all, &license.id);
        WithRoot {
            license,
            end: current.map_or(license.expiration.clone(), |it| validity::end(it).map(show_date)),
            revoked: current.is_some_and(|it| it.revoked),
            root_fingerprint: root.map(|root| root.fingerprint.clone()),
            terms: found.map(terms::to_json),
            described: found.map(terms::describe).unwrap_or_default(),
        }
    };
    Ok(licenses.iter().map(with_root).collect())
}

/// Terms and fingerprints are too wide for the table of licenses, so they follow it.
pub(super) fn show(licenses: &[WithRoot<'_>], page: &mut Page) {
    let mut by_root = BTreeMap::<&str, Vec<&str>>::new();
    for WithRoot { license, root_fingerprint, described, .. } in licenses {
        if !described.is_empty() {
            page.line(format_args!(
                "Terms of {} ({}): {}",
                license.product,
                license.id,
                described.join(", ")
            ));
        }
        if let Some(root) = root_fingerprint {
            by_root.entry(root).or_default().push(&license.id);
        }
    }
    for (root, ids) in by_root {
        page.line(format_args!("Signed under vendor root {root}: {}", ids.join(", ")));
    }
}
