//! A host's bundle: a tar archive of text files, a manifest and their checksums.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::IpAddr;

use common::failure::Failure;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::spec::{Host, Spec};

const BYTES_MAX: u64 = 4 << 20;
const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest.json";
const CHECKSUMS: &str = "SHA256SUMS";

pub(crate) const NODE_CONFIG: &str = "etc/trine/node.toml";
pub(crate) const CA: &str = "etc/trine/tls/ca.pem";
pub(crate) const CERTIFICATE: &str = "etc/trine/tls/node.pem";
pub(crate) const KEY: &str = "etc/trine/tls/node.key";
pub(crate) const VENDOR_ROOT: &str = "etc/trine/trust/vendor.root";
pub(crate) const PLAN: &str = "etc/trine/plan.encrypted";
/// For `trine node prepare-restore`. It is not installed as a file.
pub(crate) const RESTORE: &str = "restore.json";
pub(crate) const NODE_UNIT: &str = "etc/systemd/system/trine-node.service";
pub(crate) const BALANCER_CONFIG: &str = "etc/trine/balancer.toml";
pub(crate) const BALANCER_UNIT: &str = "etc/systemd/system/trine-balancer.service";
pub(crate) const KEEPALIVED: &str = "etc/keepalived/keepalived.conf";
pub(crate) const KEEPALIVED_UNIT: &str = "etc/systemd/system/keepalived.service.d/trine.conf";
pub(crate) const SYSCTL: &str = "etc/sysctl.d/60-trine.conf";

/// The program's path in a bundle. The installer replaces it with its own.
pub(crate) const PROGRAM: &str = "/usr/bin/trine";

/// Contents by path below the root directory.
pub(crate) type Files = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Node,
    Balancer,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Balancer => "balancer",
        }
    }

    /// The only paths that a bundle can write.
    fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Node => &[NODE_CONFIG, NODE_UNIT, CA, CERTIFICATE, KEY, VENDOR_ROOT],
            Self::Balancer => {
                &[BALANCER_CONFIG, BALANCER_UNIT, KEEPALIVED, KEEPALIVED_UNIT, SYSCTL]
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) plan: String,
    pub(crate) role: Role,
    pub(crate) number: u64,
    pub(crate) address: IpAddr,
    /// That of the plan's history.
    #[serde(default)]
    pub(crate) revision: i64,
    /// Whether the host has a node and a balancer.
    #[serde(default)]
    pub(crate) shared: bool,
    /// The nodes that have left, such as `node-3`. A node may take over the host of one.
    #[serde(default)]
    pub(crate) retired: Vec<String>,
}

impl Manifest {
    pub(crate) fn new(spec: &Spec, role: Role, number: u64, host: &Host) -> Self {
        let has_balancer = spec.balancers.iter().any(|it| it.address == host.address);
        Self {
            format: FORMAT,
            plan: spec.id.clone(),
            role,
            number,
            address: host.address,
            revision: spec.history.revision,
            shared: has_balancer && spec.has_node_at(host),
            retired: spec.history.retired.iter().map(|it| format!("node-{}", it.id)).collect(),
        }
    }

    /// Such as `node-1`.
    pub(crate) fn server(&self) -> String {
        format!("{}-{}", self.role.name(), self.number)
    }
}

/// Everything that one host needs.
pub struct Bundle {
    pub(crate) manifest: Manifest,
    pub(crate) files: Files,
}

impl Bundle {
    /// Equal bundles give equal bytes.
    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut files = self.files.clone();
        files.insert(MANIFEST.to_owned(), serde_json::to_string_pretty(&self.manifest)?);
        files.insert(CHECKSUMS.to_owned(), checksums(&files));
        let mut archive = tar::Builder::new(Vec::new());
        for (path, text) in &files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(mode(path));
            archive.append_data(&mut header, path, text.as_bytes())?;
        }
        archive.into_inner()
    }

    /// Reads and verifies a bundle of at most 4 MiB.
    pub fn read(source: impl Read) -> Result<Self, Failure> {
        let damaged = |why: &str| {
            Failure::usage(format!("the bundle is damaged: {why}"))
                .next("copy the .bundle file from `trine cluster plan` again, as binary data")
        };
        let mut files = unpack(source.take(BYTES_MAX))
            .map_err(|_| damaged("it is not a complete tar archive of at most 4 MiB"))?;
        if files.remove(CHECKSUMS) != Some(checksums(&files)) {
            return Err(damaged("its checksums are missing or do not match"));
        }
        let manifest = files.remove(MANIFEST).and_then(|text| serde_json::from_str(&text).ok());
        let manifest = manifest.filter(|manifest: &Manifest| manifest.format == FORMAT);
        let manifest = manifest.ok_or_else(|| {
            Failure::usage("the bundle has an unknown format")
                .next("use the same version of trine here as for `trine cluster plan`")
        })?;
        let paths = manifest.role.paths();
        let is_optional = |path: &&String| {
            manifest.role == Role::Node && [PLAN, RESTORE].contains(&path.as_str())
        };
        let optional = files.keys().filter(is_optional).count();
        if files.len() != paths.len() + optional
            || !paths.iter().all(|path| files.contains_key(*path))
        {
            return Err(damaged("it holds other files than a plan writes"));
        }
        Ok(Self { manifest, files })
    }
}

fn unpack(source: impl Read) -> io::Result<Files> {
    let mut files = Files::new();
    // Raw entries, because a sparse one could expand beyond the size limit.
    for entry in tar::Archive::new(source).entries()?.raw(true) {
        let entry = entry?;
        let path = entry.path()?.to_string_lossy().into_owned();
        files.insert(path, io::read_to_string(entry)?);
    }
    Ok(files)
}

fn checksums(files: &Files) -> String {
    files.iter().map(|(path, text)| format!("{}  {path}\n", checksum(text))).collect()
}

pub(crate) fn checksum(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(crate) fn mode(path: &str) -> u32 {
    if path == KEY || path == RESTORE { 0o600 } else { 0o644 }
}
