//! The settings and injected dependencies that every layer of a client uses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::task::AbortOnDropHandle;

use super::clock::{Clock, Moment};
use super::lease::LeaseId;
use super::places::Places;
use super::proof::exchange::Proofs;
use super::proof::{VendorRoot, Verifier};
use super::proxy::Proxy;
use super::random::Random;
use super::task::Boxed;

/// The parts of [`Options`](crate::Options) that do not concern a connection, and the runtime.
pub(crate) struct Context {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    /// The runtime that created the client. Use [`Self::runtime`], because it may have shut down.
    pub(crate) created_on: Handle,
    /// The retry deadline of a call.
    pub(crate) patience: Duration,
    /// How much longer a call may retry while the server is overloaded.
    pub(crate) extension: Duration,
    /// The timeout of one attempt.
    pub(crate) answer_within: Duration,
    pub(crate) holder: String,
    pub(crate) project: String,
    pub(crate) requester: wire::v2::Requester,
    /// Whether the options set the machine name. The machine is then identified by that name, and
    /// not by its host fingerprint.
    pub(crate) is_machine_named: bool,
    pub(crate) proofs: Option<Proofs>,
    pub(crate) roots: Vec<VendorRoot>,
    /// See [`Options::auto_sync`](crate::Options::auto_sync).
    pub(crate) auto_sync: bool,
    /// The proxy of the options, which calls to a portal use too.
    pub(crate) proxy: Option<Proxy>,
    pub(crate) places: Arc<Places>,
}

impl Context {
    pub(crate) fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Returns the digests of the pinned vendor roots, as used in requests and listings.
    pub(crate) fn root_digests(&self) -> Vec<Vec<u8>> {
        self.roots.iter().map(|root| root.key.digest().to_vec()).collect()
    }

    /// Returns `None` unless a vendor root is pinned.
    pub(crate) fn verifier(&self) -> Option<&Mutex<Verifier>> {
        self.proofs.as_ref()?.verifier.as_ref()
    }

    pub(crate) fn bits(&self) -> u64 {
        self.random.bits()
    }

    /// Generates a random request id.
    pub(crate) fn mint(&self) -> LeaseId {
        LeaseId(random_u128(&*self.random))
    }

    /// Generates 32 random bytes.
    pub(crate) fn nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        nonce.as_chunks_mut().0.fill_with(|| self.bits().to_be_bytes());
        nonce
    }

    /// Spawns a task that is aborted when its handle is dropped.
    pub(crate) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(self.runtime().spawn(Box::pin(task) as Boxed<'_, ()>))
    }

    /// Returns the runtime for new connections. If the client's runtime is single-threaded, this is
    /// the caller's, because the client's may not be running while the caller waits.
    pub(crate) fn connection_runtime(&self) -> Handle {
        let client_runtime = self.runtime();
        match (client_runtime.runtime_flavor(), Handle::try_current()) {
            (RuntimeFlavor::CurrentThread, Ok(current)) => current,
            _ => client_runtime,
        }
    }

    /// Returns the runtime that created the client, or the caller's if that one has shut down.
    pub(crate) fn runtime(&self) -> Handle {
        let current =
            Handle::try_current().ok().filter(|current| current.id() != self.created_on.id());
        current
            .filter(|_| has_shut_down(&self.created_on))
            .unwrap_or_else(|| self.created_on.clone())
    }
}

pub(crate) fn random_u128(random: &dyn Random) -> u128 {
    (u128::from(random.bits()) << 64) | u128::from(random.bits())
}

/// Returns whether a runtime has shut down. Such a runtime cancels new tasks immediately.
fn has_shut_down(runtime: &Handle) -> bool {
    let task = runtime.spawn(std::future::pending::<()>());
    let was_canceled = task.is_finished();
    task.abort();
    was_canceled
}
