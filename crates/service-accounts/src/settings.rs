//! The file that names the trusted Kubernetes clusters and their allowed accounts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use openidconnect::IssuerUrl;
use reqwest::Url;
use serde::Deserialize;

use crate::keys::{self, Published, Source};
use crate::token;

pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;
const CLUSTERS_MAX: usize = 32;

/// A valid service accounts file.
pub struct Settings {
    pub(crate) file: PathBuf,
    pub(crate) clusters: Vec<Cluster>,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Cluster {
    issuer: IssuerUrl,
    /// The file names no issuer, so those that the API server names count too.
    follows_issuer: bool,
    pub(crate) audience: String,
    /// Application names by `NAMESPACE/NAME` or `NAMESPACE/*`.
    pub(crate) allow: BTreeMap<String, String>,
    pub(crate) published: Published,
    /// `None` if the keys come from a file.
    pub(crate) source: Option<Source>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// Required, so that a file that is empty while it is being written locks nobody out.
    clusters: Vec<Table>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    issuer: Option<IssuerUrl>,
    audience: Option<String>,
    keys_url: Option<String>,
    keys_file: Option<PathBuf>,
    ca: Option<PathBuf>,
    token_file: Option<PathBuf>,
    allow: BTreeMap<String, String>,
}

impl Settings {
    /// Reads `file` and the files that it names, without using the network.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn load(file: &Path) -> Result<Self, String> {
        let clusters = clusters(file).map_err(|error| format!("{error:#}"))?;
        Ok(Self { file: file.to_owned(), clusters })
    }
}

fn clusters(file: &Path) -> Result<Vec<Cluster>> {
    let File { clusters } = toml::from_str(&read(file)?)?;
    ensure!(clusters.len() <= CLUSTERS_MAX, "list at most {CLUSTERS_MAX} clusters");
    let directory = file.parent().unwrap_or(Path::new(""));
    let cluster = |(index, table)| {
        Cluster::new(table, directory).with_context(|| format!("clusters[{index}]"))
    };
    clusters.into_iter().enumerate().map(cluster).collect()
}

impl Cluster {
    fn new(table: Table, directory: &Path) -> Result<Self> {
        let [keys_file, ca, token_file] = [table.keys_file, table.ca, table.token_file]
            .map(|path| path.map(|path| directory.join(path)));
        let own_token = token_file.as_deref().map(read).transpose()?;
        let follows_issuer = table.issuer.is_none();
        let issuer = table.issuer.or_else(|| token::own_issuer(own_token?.trim())).context(
            "set issuer to the value in `kubectl get --raw /.well-known/openid-configuration`",
        )?;
        let audience = table.audience.unwrap_or_else(|| "trine".to_owned());
        ensure!(!audience.is_empty(), "audience is empty; remove it to use \"trine\"");
        for (account, application) in &table.allow {
            ensure!(
                is_account(account),
                "allow: write {account:?} as NAMESPACE/NAME or NAMESPACE/*, in lowercase"
            );
            pki::Identity::new(pki::Role::Application, application)
                .with_context(|| format!("allow.{account:?}"))?;
        }
        let (keys, source) = match (keys_file, table.keys_url) {
            (Some(file), None) => (keys::read_keys(&file)?, None),
            (None, Some(url)) => {
                let url = Url::parse(&url).ok().filter(|url| url.scheme() == "https");
                let url = url.context("keys_url must be an https:// URL")?;
                ca.as_deref().map(keys::read_ca).transpose()?;
                (Default::default(), Some(Source { url, ca, token_file }))
            }
            _ => bail!("set either keys_url or keys_file"),
        };
        let published = Published { keys, issuers: Vec::new() };
        Ok(Self { issuer, follows_issuer, audience, allow: table.allow, published, source })
    }

    /// The issuers whose tokens are accepted.
    pub(crate) fn issuers(&self) -> impl Iterator<Item = &IssuerUrl> {
        let others = self.published.issuers.iter();
        let others = others.filter(|other| self.follows_issuer && **other != self.issuer);
        std::iter::once(&self.issuer).chain(others)
    }

    pub(crate) fn keys_url(&self) -> Option<&Url> {
        self.source.as_ref().map(|source| &source.url)
    }
}

fn is_account(text: &str) -> bool {
    let is_name = |name: &str| {
        (1..=253).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
    };
    text.split_once('/')
        .is_some_and(|(namespace, name)| is_name(namespace) && (name == "*" || is_name(name)))
}

pub(crate) fn read(file: &Path) -> Result<String> {
    input::read_text(file, FILE_BYTES_MAX)
        .with_context(|| format!("cannot read {}", file.display()))
}
