//! The simulation's sources of time and randomness.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chacha20::ChaCha20Rng;
use node::base::entropy::Entropy;
use rand::{Rng as _, SeedableRng as _};
use trine_client::random::Seeded;

/// The seed of a simulation, from which all its randomness derives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seed(u64);

impl Seed {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn number(self) -> u64 {
        self.0
    }

    /// Returns the independent random stream for `name` and `number`. Only the first 16 bytes of
    /// `name` count.
    pub(crate) fn stream(&self, name: &str, number: u64) -> ChaCha20Rng {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.0.to_le_bytes());
        seed[8..16].copy_from_slice(&number.to_le_bytes());
        for (byte, letter) in seed[16..].iter_mut().zip(name.bytes()) {
            *byte = letter;
        }
        ChaCha20Rng::from_seed(seed)
    }

    /// Returns the generator for one client's jitter and request ids.
    pub(crate) fn random(&self, name: &str, number: u64) -> Seeded {
        Seeded::from_seed(self.stream(name, number).next_u64())
    }
}

/// The seeded entropy source of one node.
pub(crate) struct SeededEntropy(Mutex<ChaCha20Rng>);

impl SeededEntropy {
    pub(crate) fn new(stream: ChaCha20Rng) -> Self {
        Self(Mutex::new(stream))
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill_bytes(bytes);
    }
}

/// True time, which no fault affects. Inside a host it is that host's simulated time. Between
/// two steps it is the end of the last step, in whole microseconds.
#[derive(Clone, Default)]
pub(crate) struct Now(Arc<AtomicU64>);

impl Now {
    /// Returns the time since the simulation started.
    pub(crate) fn get(&self) -> Duration {
        let stepped = || Duration::from_micros(self.0.load(Ordering::Relaxed));
        turmoil::sim_elapsed().unwrap_or_else(stepped)
    }

    /// Records the end of a step.
    pub(crate) fn stepped(&self, elapsed: Duration) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.0.store(micros, Ordering::Relaxed);
    }
}
