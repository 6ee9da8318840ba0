//! Fetches an issuer's public keys, and saves them for a restart during its outage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use common::files::{self, Access, Existing};
use openidconnect::IssuerUrl;
use openidconnect::core::CoreJsonWebKeySet as Keys;
use reqwest::{Certificate, Client, RequestBuilder, Url, redirect};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::blocking;
use crate::settings::{FILE_BYTES_MAX, read};

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const ISSUERS_MAX: usize = 4;

/// Where keys are fetched from. The files are read for each fetch, because they rotate.
#[derive(Clone, PartialEq)]
pub(crate) struct Source {
    pub(crate) url: Url,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
}

/// What a source has published.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Published {
    #[serde(flatten)]
    pub(crate) keys: Keys,
    /// The issuers that the API server has named, the latest first. After a change, pods
    /// hold tokens of the old and the new one.
    #[serde(default)]
    pub(crate) issuers: Vec<IssuerUrl>,
}

impl Source {
    /// `issuers` are those that earlier fetches found.
    pub(crate) async fn fetch(&self, mut issuers: Vec<IssuerUrl>) -> Result<Published> {
        let (keys, issuer) = tokio::join!(self.get(self.url.clone()), self.issuer());
        if let Some(issuer) = issuer {
            issuers.retain(|earlier| *earlier != issuer);
            issuers.insert(0, issuer);
            issuers.truncate(ISSUERS_MAX);
        }
        Ok(Published { keys: parse(&keys?)?, issuers })
    }

    /// `None` unless the source is an API server that serves its discovery document.
    async fn issuer(&self) -> Option<IssuerUrl> {
        #[derive(Deserialize)]
        struct Discovery {
            issuer: IssuerUrl,
        }
        let server = self.url.as_str().strip_suffix("/openid/v1/jwks")?;
        let url = format!("{server}/.well-known/openid-configuration").parse().ok()?;
        Some(serde_json::from_slice::<Discovery>(&self.get(url).await.ok()?).ok()?.issuer)
    }

    async fn get(&self, url: Url) -> Result<Vec<u8>> {
        let source = self.clone();
        let request = blocking(move || source.request(url)).await?;
        let mut response = request.send().await?.error_for_status()?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            ensure!(body.len() as u64 <= FILE_BYTES_MAX, "the response is larger than 1 MiB");
        }
        Ok(body)
    }

    fn request(&self, url: Url) -> Result<RequestBuilder> {
        // An error means that the process already has a provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client = Client::builder()
            .redirect(redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .timeout(FETCH_TIMEOUT);
        if let Some(ca) = &self.ca {
            client = client.tls_certs_only(read_ca(ca)?);
        }
        let client = client.build().context("install the system's CA certificates, or set `ca`")?;
        Ok(match &self.token_file {
            Some(file) => client.get(url).bearer_auth(read(file)?.trim()),
            None => client.get(url),
        })
    }

    pub(crate) fn saved(&self, directory: &Path) -> Option<Published> {
        let saved: Published = serde_json::from_str(&read(&self.file_in(directory)).ok()?).ok()?;
        Some(Published { keys: distinct(&saved.keys), ..saved })
    }

    pub(crate) fn save(&self, directory: &Path, published: &Published) -> Result<(), String> {
        if self.saved(directory).as_ref() == Some(published) {
            return Ok(());
        }
        let json = serde_json::to_vec(published).map_err(|error| error.to_string())?;
        files::write("key set", &self.file_in(directory), &json, Access::Secret, Existing::Replace)
            .map_err(|failure| failure.message().to_owned())
    }

    fn file_in(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{}.jwks", hex::encode(&Sha256::digest(self.url.as_str())[..16])))
    }
}

pub(crate) fn read_ca(file: &Path) -> Result<Vec<Certificate>> {
    let roots = Certificate::from_pem_bundle(input::to_pem(read(file)?.as_bytes()).as_bytes());
    let roots = roots.ok().filter(|roots| !roots.is_empty());
    roots.with_context(|| format!("{} has no PEM certificate", file.display()))
}

pub(crate) fn read_keys(file: &Path) -> Result<Keys> {
    parse(read(file)?.as_bytes()).with_context(|| file.display().to_string())
}

fn parse(json: &[u8]) -> Result<Keys> {
    let keys: Keys = serde_json::from_slice(json)
        .context("expected a key set, as from `kubectl get --raw /openid/v1/jwks`")?;
    ensure!(!keys.keys().is_empty(), "the key set has no usable key");
    Ok(distinct(&keys))
}

/// kube-apiserver lists a key once for each file that holds it, and openidconnect refuses a
/// token that matches two entries.
fn distinct(keys: &Keys) -> Keys {
    let mut seen = BTreeSet::new();
    let first = keys.keys().iter().filter(|key| seen.insert(serde_json::to_string(key).ok()));
    Keys::new(first.cloned().collect())
}
