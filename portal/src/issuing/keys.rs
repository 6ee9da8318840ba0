//! The firm key and operator keys. The database holds them encrypted, and never the passphrase.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use argon2::Argon2;
use clap::Args;
use common::failure::Failure;
use license::request::ClusterRequest;
use license::trust::{FirmCertificate, VendorRoot};
use license::vendor::Vendor;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use trine_activation::File;
use vendor::passphrase::{self, Typing};
use zeroize::Zeroizing;

use crate::db::Tx;
use crate::domain::Actor;
use crate::error::{Error, Result};
use crate::portal::Portal;

const SALT_BYTES: usize = 16;

#[derive(Args)]
pub(crate) struct Passphrase {
    /// File with the firm key's passphrase [default: TRINE_VENDOR_PASSPHRASE, or a prompt]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl Passphrase {
    pub(super) fn read(&self) -> Result<Zeroizing<String>, Failure> {
        passphrase::find(self.passphrase_file.as_deref(), Typing::Once)
    }

    fn is_given(&self) -> bool {
        self.passphrase_file.is_some()
            || std::env::var_os(passphrase::VARIABLE).is_some_and(|it| !it.is_empty())
    }
}

#[derive(Deserialize)]
pub(super) struct StoredKey {
    pub id: i64,
    pub root: File,
    pub certificate: File,
    encrypted_key: String,
}

/// Decrypts stored keys, also one that is imported while the portal runs.
#[derive(Default)]
pub(crate) struct Signer {
    passphrase: Zeroizing<String>,
    /// The result for each key's id. Decryption is slow by design.
    opened: Mutex<BTreeMap<i64, Option<Arc<Vendor>>>>,
}

impl Signer {
    pub(super) async fn open(&self, key: &StoredKey) -> Result<Arc<Vendor>> {
        let mut opened = self.opened.lock().await;
        let certificate = FirmCertificate::decode(&key.certificate.0).map_err(Error::internal)?;
        let decrypt =
            || Vendor::import(certificate, &key.encrypted_key, self.passphrase.as_bytes());
        let vendor = opened
            .entry(key.id)
            .or_insert_with(|| crate::portal::compute(decrypt).ok().map(Arc::new));
        let locked =
            "The firm key is locked. The vendor must restart the portal with its passphrase.";
        vendor.clone().ok_or(Error::Conflict(locked.into()))
    }
}

impl Signer {
    /// Encrypts a secret under the passphrase: a salt, then the ciphertext and its tag.
    pub(crate) fn encrypt(&self, secret: &str) -> Result<File> {
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt).map_err(Error::internal)?;
        let (key, nonce) =
            self.cipher(&salt).ok_or_else(|| Error::internal("cannot derive a key"))?;
        let mut bytes = secret.as_bytes().to_vec();
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).map_err(Error::internal)?;
        Ok(File([&salt[..], &bytes].concat()))
    }

    /// `None` with another passphrase.
    pub(crate) fn decrypt(&self, File(stored): &File) -> Option<Zeroizing<String>> {
        let (salt, bytes) = stored.split_at_checked(SALT_BYTES)?;
        let ((key, nonce), mut bytes) = (self.cipher(salt)?, Zeroizing::new(bytes.to_vec()));
        let secret = key.open_in_place(nonce, Aad::empty(), bytes.as_mut_slice()).ok()?;
        Some(Zeroizing::new(str::from_utf8(secret).ok()?.to_owned()))
    }

    /// Each salt gives a key that encrypts once, so the nonce can be constant.
    fn cipher(&self, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let (mut key, passphrase) = (Zeroizing::new([0; 32]), self.passphrase.as_bytes());
        let derive = || Argon2::default().hash_password_into(passphrase, salt, key.as_mut_slice());
        crate::portal::compute(derive).ok()?;
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_slice()).ok()?;
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
    }
}

impl Portal {
    /// Reads and checks the passphrase. A portal without a key starts without one.
    pub(crate) async fn unlock(&mut self, passphrase: &Passphrase) -> Result<(), Failure> {
        let key = self.read(&Actor::portal()).await?.firm_keys().await?.pop();
        if key.is_some() || passphrase.is_given() {
            self.signer = Arc::new(Signer { passphrase: passphrase.read()?, ..Signer::default() });
        }
        let Some(key) = key else {
            tracing::warn!("tickets cannot be activated before `trine-portal import VENDOR_DIR`");
            return Ok(());
        };
        self.signer.open(&key).await.map(drop).map_err(|_| {
            Failure::usage("the passphrase does not open the firm key")
                .next("give the passphrase of the imported vendor directory")
        })
    }

    pub(crate) async fn vendor_root(&self) -> Result<Vec<u8>> {
        Ok(self.read(&Actor::portal()).await?.firm_key().await?.root.0)
    }
}

impl Tx {
    /// Oldest first.
    pub(super) async fn firm_keys(&mut self) -> Result<Vec<StoredKey>> {
        self.all("SELECT * FROM firm_keys ORDER BY id", json!([])).await
    }

    pub(super) async fn firm_key(&mut self) -> Result<StoredKey> {
        let missing = "The portal has no firm key yet. The vendor must run `trine-portal import`.";
        self.firm_keys().await?.pop().ok_or(Error::Conflict(missing.into()))
    }

    /// Fails unless the portal has a firm key and its passphrase.
    pub(crate) async fn require_unlocked(&mut self) -> Result<()> {
        let key = self.firm_key().await?;
        self.signer.open(&key).await.map(drop)
    }

    /// The latest key. A machine's installation knows only one root, so it stays with that.
    pub(super) async fn firm_key_for(&mut self, request: &ClusterRequest) -> Result<StoredKey> {
        if let Some(machine) = request.machine() {
            let fits = |key: &StoredKey| {
                FirmCertificate::decode(&key.certificate.0).is_ok_and(|it| machine.id.is_for(&it))
            };
            if let Some(key) = self.firm_keys().await?.into_iter().rfind(fits) {
                return Ok(key);
            }
        }
        self.firm_key().await
    }

    pub(crate) async fn vendor_roots(&mut self) -> Result<Vec<VendorRoot>> {
        let keys = self.firm_keys().await?;
        keys.iter().map(|key| VendorRoot::decode(&key.root.0).map_err(Error::internal)).collect()
    }
}
