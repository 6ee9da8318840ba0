//! Decrypts the containers in a backup, and writes its parts as files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use admin::usage::file::Writer;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use ledger::cluster::membership::Charter;
use ledger::command::LogId;
use ledger::usage::audit::{Charged, Ends};
use license::container::Container;
use license::product::WallTime;
use node::server::host::restore::RestoreFile;
use zeroize::Zeroizing;

use super::contents::Opened;
use crate::sealed::Key;

/// Decrypted containers by node id.
pub(crate) struct Containers(BTreeMap<u64, Container>);

impl Containers {
    pub(crate) fn get(&self, node: u64) -> Option<&Container> {
        self.0.get(&node)
    }

    pub(crate) fn take(&mut self, node: u64) -> Option<Container> {
        self.0.remove(&node)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// The file for `trine node prepare-restore`.
    pub(crate) fn restore_file(
        &self,
        restore: u64,
        node: u64,
    ) -> Result<Zeroizing<String>, Failure> {
        let container = self.get(node).map(|it| hex::encode(it.encode().as_slice()));
        let text = serde_json::to_string(&RestoreFile { restore, node, container });
        text.map(Zeroizing::new).map_err(Failure::failed)
    }
}

impl Opened {
    pub(crate) fn charter(&self) -> &Charter {
        self.backup.ledger.charter().expect("a verified backup is of a formed cluster")
    }

    /// The containers that `key` decrypts and that the ledger knows as its members'.
    pub(crate) fn containers(&self, key: Option<&Key>) -> Result<Containers, Failure> {
        let (charter, mut found) = (self.charter(), BTreeMap::new());
        let joining = charter.replacement.iter().map(|replacement| &replacement.new);
        let members: Vec<_> = charter.members.iter().chain(joining).collect();
        for (text, key) in self.secrets.containers.iter().filter_map(|text| Some((text, key?))) {
            let plain = key.decrypt(&hex::decode(text).unwrap_or_default())?;
            let Some(container) = plain.and_then(|it| Container::decode(&it).ok()) else {
                continue;
            };
            if let Some(member) = members.iter().find(|it| it.container == container.identity()) {
                found.insert(member.node.0, container);
            }
        }
        if found.is_empty() && !self.secrets.containers.is_empty() {
            return Err(Failure::refused(
                "WRONG_KEY",
                "the containers in the backup have another key",
            )
            .next(
                "give --recovery-key, the key of backup.recipients in the nodes' configuration",
            ));
        }
        Ok(Containers(found))
    }

    /// Writes each node's restore file and the history into `dir`.
    pub(super) fn unpack(
        &self,
        dir: &Path,
        key: Option<&Key>,
        now: WallTime,
    ) -> Result<Vec<PathBuf>, Failure> {
        let containers = self.containers(key)?;
        if dir.exists() {
            return Err(
                Failure::usage(format!("{} exists", dir.display())).next("name a new directory")
            );
        }
        files::private_dir("directory", dir)?;
        let mut written = Vec::new();
        for node in containers.0.keys() {
            let path = dir.join(format!("node-{node}.restore"));
            let text = containers.restore_file(now.0.unsigned_abs(), *node)?;
            files::write("file", &path, text.as_bytes(), Access::Secret, Existing::Keep)?;
            written.push(path);
        }
        let Some(reach) = &self.history else { return Ok(written) };
        let live = self.backup.ledger.seats(None).into_iter().map(|seat| {
            (
                seat.token,
                Charged { product: seat.product, license: seat.license, subject: seat.subject },
            )
        });
        let ends = Ends {
            cluster: self.header.cluster,
            log_id: LogId { epoch: self.header.epoch, index: self.header.index, position: 0 },
            time: self.header.clock,
            first: reach.kept,
            previous: reach.kept_previous,
            pages: reach.pages,
            head: reach.head,
            live: live.collect(),
        };
        let path = dir.join("history.trine");
        let (mut export, mut pages) = (Writer::create(&path, &ends)?, self.pages()?);
        while let Some(page) = pages.next_page(reach)? {
            export.page(&page)?;
        }
        export.finish()?;
        written.push(path);
        Ok(written)
    }
}
