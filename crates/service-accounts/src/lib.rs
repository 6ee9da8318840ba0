//! Authenticates pods by their projected Kubernetes ServiceAccount tokens.
//!
//! Tokens are verified locally with the issuer's public keys, so no request depends on the
//! API server. The tests are in `deploy/tests/e2e`, against a real one.

#![forbid(unsafe_code)]

mod keys;
mod settings;
mod token;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use settings::Cluster;
pub use settings::Settings;
use token::Verified;
pub use token::{Rejection, Token};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds how long a key is accepted after its issuer has dropped it.
const FETCH_INTERVAL: Duration = Duration::from_secs(60);
/// Anyone can cause a fetch by presenting an unknown key id or issuer.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Shorter than a client's timeout for one attempt.
const KEY_WAIT_MAX: Duration = Duration::from_millis(1_500);
const CACHED_TOKENS_MAX: usize = 65_536;

/// Maps tokens to application names.
pub struct Verifier {
    file: PathBuf,
    key_cache: PathBuf,
    unix_seconds: Box<dyn Fn() -> i64 + Send + Sync>,
    state: watch::Sender<Arc<State>>,
    keys_wanted: Notify,
}

/// Replaced as a whole, so that no cached result outlives the settings or keys behind it.
struct State {
    clusters: Vec<Cluster>,
    verified: Mutex<BTreeMap<[u8; 32], Verified>>,
}

impl State {
    fn new(clusters: Vec<Cluster>) -> Arc<Self> {
        Arc::new(Self { clusters, verified: Mutex::default() })
    }
}

impl Verifier {
    /// Starts with the keys that an earlier run saved in the directory `key_cache`.
    pub fn new(
        settings: Settings,
        key_cache: &Path,
        unix_seconds: impl Fn() -> i64 + Send + Sync + 'static,
    ) -> Self {
        let Settings { file, mut clusters } = settings;
        for cluster in &mut clusters {
            if let Some(source) = &cluster.source {
                cluster.published = source.saved(key_cache).unwrap_or_default();
            }
        }
        Self {
            file,
            key_cache: key_cache.to_owned(),
            unix_seconds: Box::new(unix_seconds),
            state: watch::Sender::new(State::new(clusters)),
            keys_wanted: Notify::new(),
        }
    }

    /// The application that `token` stands for now.
    ///
    /// # Errors
    /// The token is invalid, or its account is not allowed.
    pub fn application(&self, token: &Token) -> Result<Arc<str>, Rejection> {
        let state = self.state.borrow().clone();
        let cache = || state.verified.lock().unwrap_or_else(PoisonError::into_inner);
        let now = (self.unix_seconds)();
        if let Some(verified) = cache().get(&token.digest) {
            return verified.application_at(now);
        }
        let verified = token.verify(&state.clusters)?;
        let mut cache = cache();
        if cache.len() >= CACHED_TOKENS_MAX {
            cache.clear();
        }
        cache.entry(token.digest).or_insert(verified).application_at(now)
    }

    /// Like [`application`](Self::application), but first waits briefly for new keys.
    ///
    /// # Errors
    /// See there.
    pub async fn application_after_fetch(&self, token: &Token) -> Result<Arc<str>, Rejection> {
        let mut changes = self.state.subscribe();
        self.keys_wanted.notify_one();
        let _ = timeout(KEY_WAIT_MAX, changes.changed()).await;
        self.application(token)
    }

    /// Follows changes to the settings file and the issuers' keys. Never returns.
    pub async fn keep_current(self: Arc<Self>) {
        let (mut fetched, mut wanted) = (Instant::now(), true);
        let mut reported = Vec::new();
        loop {
            let mut problems: Vec<_> = self.reload().await.err().into_iter().collect();
            if wanted || fetched.elapsed() >= FETCH_INTERVAL {
                fetched = Instant::now();
                problems.extend(self.fetch_keys().await);
                reported.retain(|problem| problems.contains(problem));
            }
            for problem in problems {
                if !reported.contains(&problem) {
                    tracing::warn!(
                        problem,
                        "keeping the previous ServiceAccount settings and keys"
                    );
                    reported.push(problem);
                }
            }
            sleep_until(fetched + FETCH_INTERVAL_MIN).await;
            wanted = timeout(RELOAD_INTERVAL, self.keys_wanted.notified()).await.is_ok();
        }
    }

    async fn reload(&self) -> Result<(), String> {
        let file = self.file.clone();
        let mut clusters = blocking(move || Settings::load(&file)).await?.clusters;
        let old = self.state.borrow().clone();
        for cluster in clusters.iter_mut().filter(|cluster| cluster.source.is_some()) {
            match old.clusters.iter().find(|old| old.keys_url() == cluster.keys_url()) {
                Some(old) => cluster.published = old.published.clone(),
                None => self.keys_wanted.notify_one(),
            }
        }
        self.publish(clusters);
        Ok(())
    }

    /// Returns what failed.
    async fn fetch_keys(&self) -> Vec<String> {
        let clusters = self.state.borrow().clusters.clone();
        let fetches = clusters.into_iter().enumerate().map(|(index, cluster)| async move {
            let Some(source) = cluster.source else { return Ok(()) };
            let failed = |error| format!("cannot fetch {}: {error:#}", source.url);
            let published = source.fetch(cluster.published.issuers).await.map_err(failed)?;
            // Published at once, because another issuer may be slow.
            let mut clusters = self.state.borrow().clusters.clone();
            clusters[index].published = published.clone();
            self.publish(clusters);
            let directory = self.key_cache.clone();
            blocking(move || source.save(&directory, &published)).await
        });
        join_all(fetches).await.into_iter().filter_map(Result::err).collect()
    }

    fn publish(&self, clusters: Vec<Cluster>) {
        if self.state.borrow().clusters != clusters {
            self.state.send_replace(State::new(clusters));
            tracing::info!("new ServiceAccount settings or keys are in use");
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}
