//! A plan's part in a restore: checking it against the backup, and the bundles with containers.

use std::fs::File;

use common::failure::Failure;
use ledger::cluster::membership::Charter;
use license::product::{NodeId, WallTime};
use pki::Ca;
use serde::{Deserialize, Serialize};

use crate::bundle::{self, Bundle};
use crate::certificates::{read_ca, rename};
use crate::directory::{PlanDir, PlannedHost, read_json, to_json};

/// Holds the bundles with containers, until the restore is complete.
const DIR: &str = "restore";
const STATE: &str = "restore/state.json";

#[derive(Serialize, Deserialize)]
struct State {
    /// The SHA-256 of the backup.
    backup: String,
    /// Stays the same when the command is repeated, so that a host is prepared once.
    id: u64,
}

impl PlanDir<'_> {
    /// Creates this directory from the copy in a backup, unless `check` refuses the result.
    pub fn recreate(
        self,
        copy: &str,
        decrypt: impl FnOnce(&[u8]) -> Result<Vec<u8>, Failure>,
        check: impl FnOnce(PlanDir<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // An interrupted attempt may have left its draft, with the CA's key.
        for draft in names_in(self.0).iter().filter(|name| name.starts_with(DRAFT_PREFIX)) {
            drop(std::fs::remove_dir_all(self.0.join(draft)));
        }
        if names_in(self.0).iter().any(|name| !trine_os::is_file_system_entry(name)) {
            return Err(Failure::usage(format!(
                "{} holds no plan, and is not empty",
                self.0.display()
            ))
            .next("name a new directory with --dir"));
        }
        // An existing directory may be a mount point, which cannot be replaced by a rename.
        let exists = self.0.is_dir();
        let home = if exists { self.0 } else { common::files::parent(self.0) };
        let draft = tempfile::TempDir::with_prefix_in(DRAFT_PREFIX, home)
            .map_err(|error| Failure::writing("directory", self.0, &error))?;
        let inner = draft.path().join("plan");
        PlanDir(&inner).unpack(copy, decrypt)?;
        check(PlanDir(&inner))?;
        if !exists {
            return rename(&inner, self.0);
        }
        let mut names = names_in(&inner);
        // Last, so that an interruption leaves no incomplete plan.
        names.sort_by_key(|name| name == crate::directory::SPEC);
        names.iter().try_for_each(|name| rename(&inner.join(name), &self.0.join(name)))
    }

    /// Refuses the plan of another cluster, and one from before a CA rotation that the backup has.
    pub fn check_against(self, charter: &Charter) -> Result<(), Failure> {
        let remedy = "name the cluster's current plan with --dir, or a new directory to take the \
                      plan from the backup";
        let members = charter.members.iter().map(|member| &member.container);
        let known: Vec<String> = members
            .chain(charter.retired.values().map(|gone| &gone.container))
            .chain(charter.superseded.values().map(|gone| &gone.container))
            .map(|container| container.key().fingerprint())
            .collect();
        let mut recorded = self.containers()?;
        recorded.retain(|fingerprint| !fingerprint.is_empty());
        if !recorded.is_empty() && !recorded.iter().any(|it| known.contains(it)) {
            let message = "the plan and the backup have no container in common";
            return Err(Failure::refused("OTHER_CLUSTER", message).next(remedy));
        }
        let own = read_ca(&self.pki().join("ca.pem"))?;
        let own = Ca::parse_all(own.pem()).map_err(Failure::usage)?;
        let mut cas = self.load()?.history.retired_cas;
        cas.extend(own.iter().map(|ca| hex::encode(ca.digest())));
        if !charter.cas.keys().any(|trusted| cas.contains(&hex::encode(trusted))) {
            let message = "the cluster in the backup does not trust the plan's CA";
            return Err(Failure::refused("PLAN_STALE", message).next(remedy));
        }
        Ok(())
    }

    /// The plan's nodes, but with the backup's members for those that had left by then.
    pub fn restored_ids(self, charter: &Charter) -> Result<[u64; 3], Failure> {
        let ids = self.load()?.ids();
        let members = charter.members.iter().map(|member| member.node.0);
        let mut later = members.filter(|id| !ids.contains(id));
        Ok(ids.map(|id| match charter.retired.contains_key(&NodeId(id)) {
            true => later.next().unwrap_or(id),
            false => id,
        }))
    }

    /// The id of the unfinished restore of this backup, if there is one.
    pub fn restore_under_way(self, backup: &str) -> Result<Option<u64>, Failure> {
        let state: Option<State> = read_json(&self.0.join(STATE))?;
        Ok(state.filter(|state| state.backup == backup).map(|state| state.id))
    }

    /// Begins or continues a restore, and gives its id.
    pub fn begin_restore(self, backup: &str, now: WallTime) -> Result<u64, Failure> {
        if let Some(id) = self.restore_under_way(backup)? {
            return Ok(id);
        }
        self.end_restore()?;
        common::files::private_dir("directory", &self.0.join(DIR))?;
        let state = State { backup: backup.to_owned(), id: now.0.unsigned_abs() };
        self.write(STATE, to_json(&state)?).map(|_| state.id)
    }

    /// Copies the bundle of the node in `slot`, with its restore file. From then on, the plan
    /// accepts only the container with this fingerprint, or any if it is empty.
    pub fn add_restore_file(
        self,
        (slot, node): (usize, &mut PlannedHost),
        file: &str,
        fingerprint: &str,
    ) -> Result<(), Failure> {
        let unreadable = |error| Failure::reading("bundle", &node.bundle, &error);
        let mut bundle = Bundle::read(File::open(&node.bundle).map_err(unreadable)?)?;
        bundle.files.insert(bundle::RESTORE.to_owned(), file.to_owned());
        let name = format!("{DIR}/{}.bundle", node.server);
        node.bundle = self.write(&name, bundle.encode().map_err(Failure::failed)?)?;
        self.record_container(slot, fingerprint)
    }

    /// Deletes the bundles with containers.
    pub fn end_restore(self) -> Result<(), Failure> {
        let dir = self.0.join(DIR);
        if !dir.join("state.json").exists() {
            return Ok(());
        }
        let bundles = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        for path in bundles.filter(|path| path.extension().is_some_and(|it| it == "bundle")) {
            crate::certificates::remove(&path)?;
        }
        crate::certificates::remove(&dir.join("state.json"))?;
        // It stays if the operator has put other files there.
        drop(std::fs::remove_dir(&dir));
        Ok(())
    }
}

/// The entries of a directory; none if it cannot be read.
const DRAFT_PREFIX: &str = ".trine-draft-";

fn names_in(dir: &std::path::Path) -> Vec<String> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}
