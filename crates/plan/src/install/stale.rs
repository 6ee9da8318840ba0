//! Recognizing a bundle from before a node replacement or a CA rotation.

use std::path::Path;

use common::failure::Failure;
use pki::{Ca, Credentials, Pem};

use super::record::Record;
use crate::bundle::{self, Bundle};

/// Refuses a bundle that would bring back a departed node or an old CA, also with `--force`.
pub(super) fn check(bundle: &Bundle, record: &Record, root: &Path) -> Result<(), Failure> {
    let local = |path: &str| {
        let bytes = input::read(&root.join(path), 4 << 20).ok()?;
        String::from_utf8(bytes).ok()
    };
    // Changes that were made without the plan show only in edited files.
    let edited = |path: &str| local(path).filter(|text| record.is_edited(path, text));
    let has_newer_node = |path: &str| {
        let [ours, theirs] = [edited(path), bundle.files.get(path).cloned()].map(newest_node);
        ours.zip(theirs).is_some_and(|(ours, theirs)| ours > theirs)
    };
    let has_other_ca = || {
        let files = [local(bundle::CA)?, edited(bundle::CERTIFICATE)?, local(bundle::KEY)?];
        let [ca, certificate, key] = files.each_ref().map(|text| Pem::new("", text.as_bytes()));
        let own = Credentials::parse(ca, certificate, key).ok()?;
        let cas = Ca::parse_all(Pem::new("", bundle.files.get(bundle::CA)?.as_bytes())).ok()?;
        Some(!cas.iter().any(|ca| ca.signed(own.chain())))
    };
    let why = match bundle.manifest.revision.cmp(&record.revision) {
        std::cmp::Ordering::Greater => return Ok(()),
        std::cmp::Ordering::Less => "this host has installed a later one",
        _ if [bundle::NODE_CONFIG, bundle::BALANCER_CONFIG].into_iter().any(has_newer_node) => {
            "this host's configuration names a newer node"
        }
        _ if has_other_ca() == Some(true) => "this host has moved to another CA",
        _ => return Ok(()),
    };
    Err(Failure::refused("STALE_BUNDLE", format!("the bundle is out of date: {why}")).next(
        "run `trine cluster plan` where it reaches the cluster, and install the new bundle; if \
         this one is right, delete /etc/trine/installed*.json and add --force",
    ))
}

/// The highest node id in a node's or a balancer's configuration.
fn newest_node(config: Option<String>) -> Option<i64> {
    let config: toml::Table = config?.parse().ok()?;
    let tables = config.get("members").or(config.get("nodes"))?.as_array()?;
    tables.iter().filter_map(|table| table.get("id")?.as_integer()).max()
}
