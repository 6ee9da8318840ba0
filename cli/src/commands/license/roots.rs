//! The vendor root of each license in `trine license list` and `show`.

use std::collections::BTreeMap;

use admin::connection::Connection;
use admin::report::License;
use admin::terminal::Page;
use common::failure::Failure;
use serde::Serialize;
use trine_client::Reason;

/// A license and the root that it is signed under.
#[derive(Debug, Serialize)]
pub(super) struct WithRoot<'a> {
    #[serde(flatten)]
    license: &'a License,
    /// As `trine trust list` shows it; null if the leader runs release 0.1.0.
    root_fingerprint: Option<String>,
}

pub(super) async fn fetch<'a>(
    connection: &Connection,
    licenses: &'a [License],
) -> Result<Vec<WithRoot<'a>>, Failure> {
    let roots = match connection.operator().list_license_roots().await {
        Ok(listed) => listed.roots,
        Err(error) if error.reason() == Reason::UnknownCall => Vec::new(),
        Err(error) => return Err(connection.unread(&error)),
    };
    let with_root = |license: &'a License| {
        let root = roots.iter().find(|root| root.license == license.id);
        WithRoot { license, root_fingerprint: root.map(|root| root.fingerprint.clone()) }
    };
    Ok(licenses.iter().map(with_root).collect())
}

/// One line for each root: a fingerprint is too wide for the table of licenses.
pub(super) fn show(licenses: &[WithRoot<'_>], page: &mut Page) {
    let mut by_root = BTreeMap::<&str, Vec<&str>>::new();
    for WithRoot { license, root_fingerprint } in licenses {
        if let Some(root) = root_fingerprint {
            by_root.entry(root).or_default().push(&license.id);
        }
    }
    for (root, ids) in by_root {
        page.line(format_args!("Signed under vendor root {root}: {}", ids.join(", ")));
    }
}
