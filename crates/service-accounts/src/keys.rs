//! Fetches an issuer's public keys, and saves them for a restart during its outage.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use common::files::{self, Access, Existing};
pub(crate) use openidconnect::core::CoreJsonWebKeySet as Keys;
use reqwest::{Certificate, Client, RequestBuilder, Url, redirect};
use sha2::{Digest as _, Sha256};

use crate::blocking;
use crate::settings::{FILE_BYTES_MAX, read};

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Where keys are fetched from. The files are read for each fetch, because they rotate.
#[derive(Clone, PartialEq)]
pub(crate) struct Source {
    pub(crate) url: Url,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
}

impl Source {
    pub(crate) async fn fetch(&self) -> Result<Keys> {
        let source = self.clone();
        let request = blocking(move || source.request()).await?;
        let mut response = request.send().await?.error_for_status()?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            ensure!(body.len() as u64 <= FILE_BYTES_MAX, "the response is larger than 1 MiB");
        }
        parse(&body)
    }

    fn request(&self) -> Result<RequestBuilder> {
        // An error means that the process already has a provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client =
            Client::builder().redirect(redirect::Policy::none()).timeout(FETCH_TIMEOUT);
        if let Some(ca) = &self.ca {
            client = client.tls_certs_only(read_ca(ca)?);
        }
        let request = client.build()?.get(self.url.clone());
        Ok(match &self.token_file {
            Some(file) => request.bearer_auth(read(file)?.trim()),
            None => request,
        })
    }

    pub(crate) fn saved(&self, directory: &Path) -> Option<Keys> {
        read_keys(&self.file_in(directory)).ok()
    }

    pub(crate) fn save(&self, directory: &Path, keys: &Keys) -> Result<(), String> {
        if self.saved(directory).as_ref() == Some(keys) {
            return Ok(());
        }
        let json = serde_json::to_vec(keys).map_err(|error| error.to_string())?;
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
    Ok(keys)
}
