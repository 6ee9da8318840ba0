//! The tokens that were ended before their expiry. They are stored, because a token
//! survives a restart of the agent.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use axum::http::StatusCode;
use common::failure::Failure;
use common::files::{self, Access, Existing};

use super::Problem;
use crate::lock;

const WHAT: &str = "list of ended tokens";
const FILE_BYTES_MAX: u64 = 1 << 30;
const PER_ACCOUNT_MAX: usize = 10_000;

pub(super) struct Logouts {
    file: PathBuf,
    /// Each account's ended tokens: the nonce, and the expiry in seconds since 1970.
    ended: Mutex<BTreeMap<String, BTreeMap<String, i64>>>,
    /// Orders the writes, so that readers of `ended` need not wait for the disk.
    writing: Mutex<()>,
}

impl Logouts {
    pub(super) fn open(state_dir: &Path) -> Result<Self, Failure> {
        let file = state_dir.join("ended-tokens.json");
        let ended = match input::read(&file, FILE_BYTES_MAX) {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| {
                Failure::failed(format!("{} is damaged: {error}", file.display()))
                    .next("remove it; ended tokens then work again until they expire")
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(Failure::reading(WHAT, &file, &error)),
        };
        Ok(Self { file, ended: Mutex::new(ended), writing: Mutex::default() })
    }

    pub(super) fn contains(&self, account: &str, nonce: &str) -> bool {
        lock(&self.ended).get(account).is_some_and(|tokens| tokens.contains_key(nonce))
    }

    /// Blocks until the list is on disk. Times are seconds since 1970.
    pub(super) fn add(
        &self,
        account: String,
        nonce: String,
        expiry: i64,
        now: i64,
    ) -> Result<(), Problem> {
        let _writing = lock(&self.writing);
        let mut ended = lock(&self.ended).clone();
        ended.values_mut().for_each(|tokens| tokens.retain(|_, expiry| now < *expiry));
        let tokens = ended.entry(account).or_default();
        if tokens.len() >= PER_ACCOUNT_MAX {
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many logouts; this token stays valid, so use it for further calls",
            ));
        }
        tokens.insert(nonce, expiry);
        let json = serde_json::to_vec(&ended).map_err(Problem::internal)?;
        files::write(WHAT, &self.file, &json, Access::Secret, Existing::Replace)
            .map_err(Problem::internal)?;
        *lock(&self.ended) = ended;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_refuses_only_its_account_and_only_until_entries_expire() {
        let directory = tempfile::tempdir().unwrap();
        let logouts = Logouts::open(directory.path()).unwrap();
        let full = (0..PER_ACCOUNT_MAX).map(|nonce| (nonce.to_string(), 10)).collect();
        lock(&logouts.ended).insert("app".into(), full);
        let add = |account: &str, now| logouts.add(account.into(), "n".into(), 20, now).is_ok();
        assert!(!add("app", 9) && add("other", 9) && logouts.contains("app", "0"));
        assert!(add("app", 10) && logouts.contains("app", "n") && !logouts.contains("app", "0"));
    }
}
