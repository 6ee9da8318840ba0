//! What the last installation wrote, to tell updates from local edits and other clusters.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use common::failure::Failure;
use serde::{Deserialize, Serialize};

use super::system::Account;
use crate::bundle::{Files, Manifest, Role, checksum};
use crate::directory::{read_json, to_json};

/// The second is for a host that has a node and a balancer.
const PATHS: [&str; 2] = ["etc/trine/installed.json", "etc/trine/installed-2.json"];

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    plan: String,
    server: String,
    /// Whether the services may still run with older files.
    pub(super) restart_due: bool,
    checksums: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) revision: i64,
    /// Which of the two files this is.
    #[serde(skip)]
    slot: usize,
}

/// What to do with the files that differ from the bundle's.
#[derive(Default)]
pub(super) struct Changes<'a> {
    pub(super) write: Vec<&'a str>,
    pub(super) back_up: Vec<&'a str>,
    pub(super) keep: Vec<&'a str>,
}

impl Record {
    /// Refuses a host that belongs to another cluster or is another server.
    pub(super) fn open(root: &Path, manifest: &Manifest, force: bool) -> Result<Self, Failure> {
        let (plan, server) = (manifest.plan.clone(), manifest.server());
        let state = root.join(super::STATE);
        let remedy = format!(
            "to reuse the host, stop its services and move {} and {} away",
            root.join("etc/trine").display(),
            state.display()
        );
        let refuse = |reason, message: String| Failure::refused(reason, message).next(&remedy);
        let has_data = !force && state.join("node/container").exists();
        let (mut other, mut free) = (None, None);
        for (slot, path) in PATHS.iter().enumerate() {
            match read_json::<Self>(&root.join(path))? {
                None => free = free.or(Some(slot)),
                Some(old) if old.plan != plan => {
                    let message = format!("this host is {} of another cluster", old.server);
                    return Err(refuse("OTHER_CLUSTER", message));
                }
                Some(old) if old.server == server => return Ok(Self { slot, ..old }),
                Some(old)
                    if manifest.role == Role::Node && manifest.retired.contains(&old.server) =>
                {
                    if has_data {
                        let message = format!("this host still has the data of {}", old.server);
                        return Err(Failure::refused("WRONG_HOST", message).next(format!(
                            "stop trine-node and move {} away",
                            state.join("node").display()
                        )));
                    }
                    return Ok(Self { slot, server, ..old });
                }
                Some(old) if manifest.shared && !old.server.starts_with(manifest.role.name()) => {}
                Some(old) => other = Some(old.server),
            }
        }
        match (other, free) {
            (None, Some(slot)) if !has_data || (slot > 0 && manifest.role == Role::Balancer) => {
                let checksums = BTreeMap::new();
                Ok(Self { plan, server, restart_due: false, checksums, revision: 0, slot })
            }
            (None, _) => Err(refuse(
                "OTHER_CLUSTER",
                "this host has the data of a node that this plan did not install".into(),
            )),
            (Some(other), _) => {
                Err(refuse("WRONG_HOST", format!("this host is {other}, not {server}")))
            }
        }
    }

    /// Whether a bundle installed this file with other contents.
    pub(super) fn is_edited(&self, path: &str, text: &str) -> bool {
        self.checksums.get(path).is_some_and(|installed| *installed != checksum(text))
    }

    pub(super) fn compare<'a>(
        &self,
        root: &Path,
        files: &'a Files,
        force: bool,
    ) -> Result<Changes<'a>, Failure> {
        let mut changes = Changes::default();
        for (path, text) in files {
            let file = root.join(path);
            let found = match input::read(&file, 4 << 20) {
                Ok(bytes) => Some(checksum(bytes)),
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => return Err(Failure::reading("file", &file, &error)),
            };
            let (new, installed) = (Some(checksum(text)), self.checksums.get(path).cloned());
            if found == new {
                continue;
            }
            if found.is_none() || found == installed {
                changes.write.push(path);
            } else if force {
                changes.back_up.push(path);
                changes.write.push(path);
            } else if new == installed {
                changes.keep.push(path);
            } else {
                let message =
                    format!("{} has local contents that the bundle would replace", file.display());
                return Err(Failure::refused("LOCAL_CHANGES", message)
                    .next("add --force to replace it and keep a copy as FILE.old-N"));
            }
        }
        Ok(changes)
    }

    pub(super) fn set_files(&mut self, files: &Files) {
        self.checksums = files.iter().map(|(path, text)| (path.clone(), checksum(text))).collect();
    }

    pub(super) fn save(&self, root: &Path) -> Result<(), Failure> {
        Account::CURRENT.write(&root.join(PATHS[self.slot]), &to_json(self)?, 0o600)
    }
}
