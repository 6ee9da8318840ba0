//! The credentials file: servers, certificate, key and cluster CA in one PEM file.
//!
//! A client tries the servers of the files in `TRINE_CREDENTIALS` first. It then tries those of
//! each `*.credentials` file in `~/.config/trine/servers` and `/etc/trine/servers`. On Windows,
//! these directories are `%APPDATA%\trine\servers` and `%ProgramData%\Trine\servers`.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use license::sort::sort_by_key;

use super::identity::FILE_BYTES_MAX;
use super::join::{Record, is_record};
use super::offline::path_in;
use crate::types::endpoints::Endpoint;

const HOSTS: &str = "Trine-Hosts:";
/// The line has the form of a comment.
const FALLBACK_HOSTS: &str = "# Trine-Fallback-Hosts:";
const HIDDEN: &str =
    "(hidden, because it looks like a secret. Save it in a file, and name that file)";
/// The maximum number of additional credentials files. Further ones are ignored.
const FILES_MAX: usize = 32;

/// Splits a path list such as `TRINE_CREDENTIALS`. If the whole value names an existing file, it
/// is not split, even if it contains a separator.
#[doc(hidden)]
pub fn split(list: &OsStr) -> Vec<PathBuf> {
    let list = &*hide_secret(list.into());
    if Path::new(list).exists() {
        return vec![list.into()];
    }
    std::env::split_paths(list).filter(|path| !path.as_os_str().is_empty()).collect()
}

/// Redacts the value of a variable that should name a file, if it looks like the file's secret
/// contents. Error messages would otherwise print it as the name of an unreadable file.
#[doc(hidden)]
pub fn hide_secret(value: OsString) -> OsString {
    // PEM with or without its line breaks, and in base64 as in a Kubernetes secret.
    const MARKS: [&str; 5] =
        ["-----BEGIN", "PRIVATE KEY", "LS0tLS1CRUdJTi", "IyBTZXQgVFJJTkV", "\n"];
    let lossy = value.to_string_lossy();
    let text = lossy.trim();
    let is_word = |text: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    let is_token =
        text.strip_prefix("trine_").is_some_and(|rest| rest.len() >= 32 && is_word(rest));
    // A key without its first line, or a JSON Web Token.
    let is_encoded =
        text.len() > 100 && ["MI", "MH", "eyJ"].iter().any(|start| text.starts_with(start));
    let is_secret = is_token || is_encoded || MARKS.iter().any(|mark| text.contains(mark));
    if is_secret && !Path::new(&value).exists() { HIDDEN.into() } else { value }
}

/// Puts `CODEMETER_HOST` before a file's hosts. The hosts stay in the list, because the variable
/// may be meant for other software.
#[doc(hidden)]
pub fn with_codemeter(codemeter: Option<&str>, hosts: &str) -> String {
    let joined = codemeter.map(|first| format!("{},{hosts}", first.trim()));
    joined.filter(|it| Endpoint::parse_list(it).is_ok()).unwrap_or_else(|| hosts.to_owned())
}

/// Returns the fallback addresses in a credentials file, if all of its hosts are in `asked`.
pub(crate) fn fallbacks(file: &[u8], asked: &[Endpoint]) -> Vec<Endpoint> {
    let [hosts, fallbacks] = listed_addresses(file);
    let applies = !hosts.is_empty() && hosts.iter().all(|host| asked.contains(host));
    if applies { fallbacks } else { Vec::new() }
}

fn listed_addresses(file: &[u8]) -> [Vec<Endpoint>; 2] {
    let text = input::to_pem(file);
    [HOSTS, FALLBACK_HOSTS].map(|name| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| Endpoint::parse_list(line).ok()).unwrap_or_default()
    })
}

/// Returns the usual and the fallback addresses of a credentials file or a joined server's file.
pub(crate) fn addresses(file: &Path) -> [Vec<Endpoint>; 2] {
    match Record::read(file) {
        Some(record) => [record.hosts, record.fallback_hosts]
            .map(|list| Endpoint::parse_list(&list).unwrap_or_default()),
        None => listed_addresses(&input::read(file, FILE_BYTES_MAX).unwrap_or_default()),
    }
}

/// Returns whether a credentials file or a joined server's file has this address.
#[doc(hidden)]
pub fn has_address(file: &Path, host: &Endpoint) -> bool {
    addresses(file).iter().flatten().any(|it| it.is_same(host))
}

/// Returns the per-user and the machine-wide directory of server files.
pub(crate) fn dirs(var: impl Fn(&str) -> Option<String>) -> [Option<PathBuf>; 2] {
    let path = |name: &str| path_in(&var, name);
    let user = trine_os::dirs::user(trine_os::UserDir::Config, path);
    let machine = trine_os::dirs::machine_config(path);
    let chosen = || path_in(&var, "TRINE_SERVERS_DIR");
    [user, machine].map(|base| chosen().or_else(|| Some(base?.join("servers"))))
}

/// Lists the files of joined servers, and all credentials files except the first in
/// `TRINE_CREDENTIALS`. The list is in order of use and has no duplicates. Files with an address in
/// `TRINE_HOST` come first.
#[doc(hidden)]
pub fn further_files(var: impl Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let mut dirs: Vec<_> = dirs(&var).into_iter().flatten().collect();
    dirs.dedup();
    let files_in = |dir: PathBuf| {
        let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
        let mut files: Vec<_> = paths
            .filter(|it| {
                is_record(it)
                    || it.extension().is_some_and(|it| it.eq_ignore_ascii_case("credentials"))
            })
            .collect();
        for file in files.extract_if(.., |it| trine_os::dirs::is_planted(it)) {
            tracing::warn!(?file, "ignoring a server whose file the administrators do not own");
        }
        sort_by_key(&mut files, Clone::clone);
        files
    };
    let listed = split(var("TRINE_CREDENTIALS").unwrap_or_default().as_ref());
    let (first, mut seen) = (listed.len().min(1), std::collections::BTreeSet::new());
    let is_new =
        |path: &PathBuf| input::read(path, FILE_BYTES_MAX).map_or(true, |it| seen.insert(it));
    let all = listed.into_iter().chain(dirs.into_iter().flat_map(files_in));
    let mut files: Vec<_> = all.filter(is_new).skip(first).take(FILES_MAX).collect();
    let named = bare_hosts(&var);
    sort_by_key(&mut files, |file| {
        named.iter().position(|host| has_address(file, host)).unwrap_or(usize::MAX)
    });
    files
}

/// Returns the servers in `TRINE_HOST`, if no CA or credential variable is set.
#[doc(hidden)]
pub fn bare_hosts(var: impl Fn(&str) -> Option<String>) -> Vec<Endpoint> {
    let var = |name: &str| var(name).filter(|value| !value.trim().is_empty());
    let others = ["TRINE_CREDENTIALS", "TRINE_CA", "TRINE_CERT", "TRINE_KEY", "TRINE_TOKEN_FILE"];
    let hosts = var("TRINE_HOST").filter(|_| others.into_iter().all(|name| var(name).is_none()));
    let mut hosts = hosts.and_then(|list| Endpoint::parse_list(&list).ok()).unwrap_or_default();
    hosts.retain(|host| host.socket().is_none());
    hosts
}

/// Returns the files in the server directories that have one of the [`bare_hosts`].
#[doc(hidden)]
pub fn named_files(var: impl Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let named = bare_hosts(&var);
    let mut files = if named.is_empty() { Vec::new() } else { further_files(var) };
    files.retain(|file| named.iter().any(|host| has_address(file, host)));
    files
}

/// Returns the [`bare_hosts`] if this machine has joined a server. They may be that server's new
/// addresses.
#[doc(hidden)]
pub fn hosts_for_joined(var: impl Fn(&str) -> Option<String>) -> Vec<Endpoint> {
    let has_joined = || further_files(&var).iter().any(|it| is_record(it));
    Some(bare_hosts(&var)).filter(|hosts| !hosts.is_empty() && has_joined()).unwrap_or_default()
}

/// The parts of a credentials file, in file order.
#[derive(Clone, Default)]
pub struct CredentialsFile {
    /// The servers, as in `TRINE_HOST`.
    pub hosts: String,
    /// The client's certificate and any intermediates, in PEM format.
    pub certificate: String,
    /// The client's private key, in PEM format.
    pub key: String,
    /// The cluster CA's certificate, in PEM format.
    pub ca: String,
}

impl CredentialsFile {
    /// The error message to show when [`parse`](Self::parse) returns `None`.
    pub const INVALID: &str = "it is not a complete credentials file (a Trine-Hosts line, certificate, \
        key and CA); copy it again, or ask an operator for a new one";

    /// Splits a file into its parts without validating them. Returns `None` if a part is missing.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let text = input::to_pem(bytes);
        let mut file = Self::default();
        let mut in_key = false;
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some(hosts) = line.strip_prefix(HOSTS) {
                hosts.trim().clone_into(&mut file.hosts);
                continue;
            }
            if line.starts_with("-----BEGIN ") {
                in_key = line.contains("PRIVATE KEY");
            }
            let part = match (in_key, file.key.is_empty()) {
                (true, _) => &mut file.key,
                (false, true) => &mut file.certificate,
                (false, false) => &mut file.ca,
            };
            part.extend([line, "\n"]);
        }
        let parts = [&file.hosts, &file.certificate, &file.key, &file.ca];
        parts.iter().all(|part| !part.is_empty()).then_some(file)
    }

    /// Returns the file's text, which contains the private key.
    pub fn encode(&self) -> String {
        self.encode_with_fallbacks(&[])
    }

    /// Like [`encode`](Self::encode), and also lists fallback addresses.
    #[doc(hidden)]
    pub fn encode_with_fallbacks(&self, addresses: &[String]) -> String {
        let fallbacks = match addresses {
            [] => String::new(),
            _ => format!("{FALLBACK_HOSTS} {}\n", addresses.join(",")),
        };
        let blocks = [&self.certificate, &self.key, &self.ca].map(|pem| pem.trim()).join("\n");
        format!(
            "# Set TRINE_CREDENTIALS to this file. It holds a private key.\n{HOSTS} {}\n{fallbacks}{blocks}\n",
            self.hosts
        )
    }

    /// Returns the CA part of a credentials file. Any other input is returned unchanged.
    pub fn ca_of(bytes: Vec<u8>) -> Vec<u8> {
        Self::parse(&bytes).map_or(bytes, |file| file.ca.into_bytes())
    }

    /// Returns the certificate and key of a credentials file. Other input is returned unchanged.
    pub fn identity_of(bytes: Vec<u8>) -> Vec<u8> {
        Self::parse(&bytes).map_or(bytes, |file| (file.certificate + &file.key).into_bytes())
    }
}
