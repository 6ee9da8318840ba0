//! What a single server's backup holds besides the ledger, and the start of a restore.
//!
//! Inside the encryption, this part precedes a cluster's backup: a line of text, a
//! length (four bytes, big-endian) and a JSON object of file names and hexadecimal contents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;

use common::failure::Failure;
use common::files::{self, Access, Existing};
use ledger::cluster::backup::Backup;
use node::base::config::SingleServer;
use trine_os::fs::{escape_name, unescape_name};

use super::directory::{ServerDir, State, sync};
use crate::node::{SystemEntropy, failure_of};

const MAGIC: &[u8] = b"trine single server 1\n";
/// A container that is not sealed to a host. It exists only inside the encryption.
const PORTABLE: &str = "container.portable";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The CA, the clients' certificates, the containers and the settings, by relative path.
#[derive(Default)]
pub struct Keys(BTreeMap<String, Vec<u8>>);

impl Keys {
    /// The limit of the encoded form.
    pub const BYTES_MAX: usize = 64 << 20;

    /// How many of its containers open on any machine. `None` for a cluster's backup.
    pub fn portable(&self) -> Option<usize> {
        (!self.0.is_empty()).then(|| self.0.keys().filter(|name| name.ends_with(PORTABLE)).count())
    }

    /// A node's container, if it opens on any machine.
    pub fn container(&self, node: u64) -> Option<&[u8]> {
        self.file(&format!("node-{node}/{PORTABLE}"))
    }

    /// A file by its path in the server's directory.
    pub fn file(&self, path: &str) -> Option<&[u8]> {
        self.0.get(path).map(Vec::as_slice)
    }

    pub fn encode(&self) -> Result<Vec<u8>, Failure> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let files: BTreeMap<_, _> =
            self.0.iter().map(|(name, it)| (name, hex::encode(it))).collect();
        let json = serde_json::to_vec(&files).map_err(Failure::failed)?;
        let bytes = [MAGIC, &(json.len() as u32).to_be_bytes(), &json].concat();
        if bytes.len() > Self::BYTES_MAX {
            return Err(Failure::failed("the server's pki directory is larger than 32 MiB")
                .next("remove the certificates that have expired"));
        }
        Ok(bytes)
    }

    /// Removes the keys from the start of a decrypted backup. A cluster's has none.
    pub fn take_from(backup: &mut Vec<u8>) -> Result<Self, Failure> {
        let Some(rest) = backup.strip_prefix(MAGIC) else { return Ok(Self::default()) };
        let decode = || {
            let (length, rest) = rest.split_first_chunk()?;
            let json = rest.get(..u32::from_be_bytes(*length) as usize)?;
            let json = Some(json).filter(|json| json.len() <= Self::BYTES_MAX)?;
            let files: BTreeMap<String, String> = serde_json::from_slice(json).ok()?;
            let file = |(name, text): (String, String)| {
                Some((Some(name).filter(|name| belongs(name))?, hex::decode(text).ok()?))
            };
            Some((files.into_iter().map(file).collect::<Option<_>>()?, json.len()))
        };
        let (files, length) = decode().ok_or_else(|| {
            Failure::refused("BACKUP_REFUSED", "the server's keys in the backup are damaged")
                .next("use another backup")
        })?;
        backup.drain(..MAGIC.len() + 4 + length);
        Ok(Self(files))
    }
}

/// The only paths that a backup holds, and so that a restore writes.
fn belongs(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.ends_with(".new");
    match path.split('/').collect::<Vec<_>>()[..] {
        [name] => name == SingleServer::SETTINGS,
        // A restore issues the nodes' certificates again.
        ["pki" | "pki.next", name] => is_name(name) && !name.starts_with("node-"),
        ["pki", "superseded", name] => is_name(name),
        [node, "container" | PORTABLE] => node.starts_with("node-"),
        _ => false,
    }
}

impl ServerDir {
    /// Reads the files for a backup.
    pub fn keys(&self) -> Result<Keys, Failure> {
        let nodes = self.started()?.nodes.map(|id| format!("node-{id}/"));
        if self.growth()?.is_some() {
            return Err(Failure::usage("this server is growing, or has grown, into a cluster")
                .next("use `trine cluster backup`"));
        }
        let mut keys = Keys::default();
        for folder in ["", "pki/", "pki/superseded/", "pki.next/"]
            .into_iter()
            .chain(nodes.iter().map(|it| &**it))
        {
            let path = self.path().join(folder);
            let unreadable = |error| Failure::reading("directory", &path, &error);
            if !path.try_exists().map_err(unreadable)? {
                continue;
            }
            for entry in std::fs::read_dir(&path).map_err(unreadable)? {
                let entry = entry.map_err(unreadable)?;
                let name =
                    format!("{folder}{}", unescape_name(&entry.file_name().to_string_lossy()));
                if belongs(&name) && entry.path().is_file() {
                    keys.0.insert(name, files::read_raw("file", &entry.path(), FILE_BYTES_MAX)?);
                }
            }
        }
        // The backup warns if too few of them open.
        for config in self.configs(&self.started()?).into_iter().flatten() {
            if let Ok(Some(container)) = node::server::host::unseal(&config) {
                keys.0.insert(format!("{}/{PORTABLE}", config.id), container);
            }
        }
        Ok(keys)
    }

    /// Prepares a new directory for a restore, or continues that of the same backup.
    /// Returns its state and its lock.
    pub fn begin_restore(&self, backup: &Backup, keys: &Keys) -> Result<(State, File), Failure> {
        let damaged = || Failure::refused("BACKUP_REFUSED", "the backup names no three nodes");
        let charter = backup.ledger.charter().ok_or_else(damaged)?;
        let mut nodes: Vec<u64> = charter.members.iter().map(|member| member.node.0).collect();
        nodes.sort_unstable();
        let joining = charter.replacement.iter().map(|it| &it.new.node);
        let used = charter.retired.keys().chain(joining).map(|node| node.0).chain(nodes.clone());
        let mut state = State {
            next_node: used.max().unwrap_or(0).saturating_add(1),
            nodes: nodes.try_into().map_err(|_| damaged())?,
            act: Some(charter.act.0),
            backup: Some(hex::encode(backup.header.digest)),
            ..State::default()
        };
        let lock = self.enter(true)?;
        if self.state()?.is_some_and(|found| found.backup != state.backup) {
            let message = format!("{} holds another server", self.path().display());
            return Err(Failure::refused("ALREADY_FORMED", message)
                .next("move it away, or name another directory with --dir"));
        }
        // No application may reach it before the restore is complete.
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
        state.listen = free.map_err(Failure::failed)?;
        self.save(&state)?;

        let mut in_lower_case = BTreeSet::new();
        for (index, (name, bytes)) in keys.0.iter().enumerate() {
            let mut path = self.path().join(escape_name(name));
            // Where file names ignore case, `alice` meets `Alice`. It must stay listed, to be revoked.
            if !in_lower_case.insert(name.to_ascii_lowercase())
                && std::fs::read(&path).is_ok_and(|found| found != *bytes)
                && let Some(stem) = name.strip_prefix("pki/").and_then(|it| it.strip_suffix(".pem"))
            {
                path = self.pki().join(escape_name(&format!("superseded/{stem}.{index}.pem")));
            }
            let folder = path.parent().unwrap_or(self.path());
            let is_portable =
                name.ends_with(PORTABLE) || keys.0.contains_key(&format!("{name}.portable"));
            if !path.exists() && !is_portable {
                files::private_dir("directory", folder)?;
                files::write("file", &path, bytes, Access::Secret, Existing::Replace)?;
                sync(folder)?;
            }
        }
        // A container of the backup that does not open here gives way to a new one.
        let (mut unusable, mut failed) = (Vec::new(), None);
        let configs = self.configs(&state)?;
        for config in configs {
            if let Some(container) = keys.container(config.id.0) {
                files::private_dir("directory", &config.data)?;
                let sealed =
                    node::server::host::seal_here(&config, container, Arc::new(SystemEntropy));
                sealed.map_err(|error| {
                    failure_of(error).next(format!(
                        "if this machine lacks the key file or TPM, remove [container] from {}, and run this again",
                        self.path().join("settings.toml").display()
                    ))
                })?;
            }
            let opens = match node::server::host::look(&config) {
                Ok(seal) => seal.container.is_none_or(|(_, standing)| standing.opens),
                // One may be damaged. If more fail, the key file or the TPM is missing.
                Err(error) => failed.replace(failure_of(error)).map_or(Ok(false), Err)?,
            };
            let path = config.data.join("container");
            let in_backup = keys.0.get(&format!("{}/container", config.id));
            if !opens && in_backup == std::fs::read(&path).ok().as_ref() {
                unusable.push(path);
            }
        }
        for path in unusable {
            std::fs::remove_file(&path).map_err(|error| Failure::writing("file", &path, &error))?;
        }
        sync(self.path())?;
        Ok((state, lock))
    }

    /// Lets the server start.
    pub fn finish_restore(&self, state: State, backup: &Backup) -> Result<(), Failure> {
        self.save(&State { cluster: Some(backup.header.cluster.to_string()), ..state })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_holds_only_the_servers_own_files() {
        let read = |name: &str| {
            let mut bytes = Keys([(name.to_owned(), vec![7])].into()).encode().expect("small");
            bytes.extend(b"ledger");
            Keys::take_from(&mut bytes).map(|keys| (keys.0[name].clone(), bytes)).ok()
        };
        for name in ["pki/ca.key", "pki/superseded/a.pem", "node-4/container", "settings.toml"] {
            assert_eq!(read(name), Some((vec![7], b"ledger".to_vec())), "{name}");
        }
        for name in ["../a", "/pki/a", "pki/..", "pki/../a", "../container", "server.json"] {
            assert_eq!(read(name), None, "{name}");
        }
        assert!(Keys::take_from(&mut [MAGIC, &[0, 0, 0, 9], b"{}"].concat()).is_err());
    }
}
