//! The firm key and operator keys. The database holds them encrypted, and never the passphrase.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use argon2::Argon2;
use clap::Args;
use common::failure::Failure;
use futures_util::future::OptionFuture;
use license::package::Package;
use license::request::ClusterRequest;
use license::trust::{FirmCertificate, VendorRoot};
use license::vendor::Vendor;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use trine_activation::File;
use vendor::directory::system_randomness;
use vendor::passphrase::{self, Typing};
use zeroize::Zeroizing;

use crate::db::Tx;
use crate::domain::{Activation, Actor};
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
    pub encrypted_key: String,
}

impl StoredKey {
    pub(super) fn root(&self) -> Result<VendorRoot> {
        VendorRoot::decode(&self.root.0).map_err(Error::internal)
    }
}

/// Decrypts stored keys, also one that is imported while the portal runs.
#[derive(Default)]
pub(crate) struct Signer {
    passphrase: Zeroizing<String>,
    /// The result for each key's id. Decryption is slow by design.
    opened: Mutex<BTreeMap<i64, Option<Arc<Vendor>>>>,
}

impl Signer {
    pub(super) fn new(passphrase: Zeroizing<String>) -> Self {
        Self { passphrase, ..Self::default() }
    }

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
            self.signer = Arc::new(Signer::new(passphrase.read()?));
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

    /// The key that signs for each root, newest root last. Replaced keys are left out.
    pub(super) async fn current_keys(&mut self) -> Result<Vec<StoredKey>> {
        let mut keys = self.firm_keys().await?;
        keys.reverse();
        keys.dedup_by(|older, newer| older.root == newer.root);
        keys.reverse();
        Ok(keys)
    }

    /// The root of a firm key; by default the newest.
    pub(crate) async fn root_of(&mut self, key: Option<i64>) -> Result<File> {
        let named = self.firm_keys().await?.into_iter().find(|it| Some(it.id) == key);
        Ok(match named {
            Some(key) => key.root,
            None => self.firm_key().await?.root,
        })
    }

    /// A key under the root with this fingerprint, or else under the newest. A machine names none.
    pub(super) async fn key_under(&mut self, fingerprint: Option<&str>) -> Result<Option<i64>> {
        let keys = self.current_keys().await?;
        let is_named =
            |key: &&StoredKey| key.root().is_ok_and(|it| Some(&*it.fingerprint()) == fingerprint);
        Ok(keys.iter().rfind(is_named).or(keys.last()).map(|key| key.id))
    }

    /// The key under the root that a site has or asks for. A new site gets the newest root.
    pub(super) async fn firm_key_for(
        &mut self,
        site: &Activation,
        request: &ClusterRequest,
    ) -> Result<StoredKey> {
        let mut keys = self.current_keys().await?;
        let sql = "SELECT firm_key_id FROM revisions WHERE cluster = $1 AND firm_key_id IS NOT NULL \
                   AND (SELECT owner_id FROM activations WHERE id = activation_id) = $2 \
                   ORDER BY id DESC LIMIT 1";
        let known = match site.root_key {
            None if keys.len() > 1 => {
                self.number(sql, json!([site.cluster, site.owner_id])).await?
            }
            asked => asked,
        };
        let root = self.root_of(known).await?;
        let fits = |key: &StoredKey| match request.machine() {
            Some(machine) => {
                FirmCertificate::decode(&key.certificate.0).is_ok_and(|it| machine.id.is_for(&it))
            }
            None => key.root == root,
        };
        if let Some(key) = keys.extract_if(.., |key| fits(key)).last()
            // An earlier root's passphrase may be lost.
            && (request.machine().is_some() || self.signer.open(&key).await.is_ok())
        {
            return Ok(key);
        }
        self.firm_key().await
    }

    /// The key that signed a package, unless it was replaced. A thief may have a replaced key.
    pub(super) async fn current_key_of(&mut self, package: &Package) -> Result<Option<StoredKey>> {
        let (certificate, keys) =
            (package.claimed_certificate().encode(), self.current_keys().await?);
        Ok(keys.into_iter().rfind(|key| key.certificate.0 == certificate))
    }

    /// Newest last.
    pub(crate) async fn vendor_roots(&mut self) -> Result<Vec<VendorRoot>> {
        self.current_keys().await?.iter().map(StoredKey::root).collect()
    }

    /// The files of the same.
    pub(crate) async fn root_files(&mut self) -> Result<Vec<File>> {
        Ok(self.current_keys().await?.into_iter().map(|key| key.root).collect())
    }

    /// Moves the keys that stay in use from the `old` passphrase to the `new` one. Returns a
    /// warning for each that neither opens.
    pub(super) async fn change_passphrase(
        &mut self,
        old: Option<&Signer>,
        new: &Signer,
    ) -> Result<Vec<String>> {
        let mut locked = Vec::new();
        for key in self.current_keys().await? {
            if new.open(&key).await.is_ok() {
                continue;
            }
            let Some(Ok(vendor)) = OptionFuture::from(old.map(|old| old.open(&key))).await else {
                locked.push(format!("the firm key under the root {}", key.root()?.fingerprint()));
                continue;
            };
            let pem = vendor.export(new.passphrase.as_bytes(), &mut system_randomness());
            let fields = json!({"encrypted_key": pem.map_err(Error::internal)?.as_str()});
            self.update("firm_keys", key.id, fields).await?;
        }
        let sql = "SELECT id, name, encrypted_key FROM clusters";
        for OperatorKey { id, name, encrypted_key } in self.all(sql, json!([])).await? {
            if let Some(key) = old.and_then(|old| old.decrypt(&encrypted_key)) {
                self.update("clusters", id, json!({"encrypted_key": new.encrypt(&key)?})).await?;
            } else if new.decrypt(&encrypted_key).is_none() {
                locked.push(format!("the operator key of the cluster {name}"));
            }
        }
        let warn = |key| {
            format!("this passphrase does not open {key}; import again with --old-passphrase-file")
        };
        Ok(locked.into_iter().map(warn).collect())
    }
}

#[derive(Deserialize)]
struct OperatorKey {
    id: i64,
    name: String,
    encrypted_key: File,
}
