//! A client with its own background thread.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use trine_client::borrow::{Borrow, Store};
use trine_client::proof::VendorRoot;
use trine_client::{Consumed, LeaseId, Options, local};

use crate::executor::Executor;
use crate::{Borrowed, Error, Holder, ProcessLocal, Product, Request, Result, Seat, Task, log};

/// Each setting replaces the variable with its name in upper case after `TRINE_`.
const SETTINGS: [&str; 13] = [
    "credentials",
    "host",
    "ca",
    "cert",
    "key",
    "token_file",
    "user",
    "machine",
    "project",
    "proxy",
    "auto_sync",
    "discover",
    "drives",
];
const CLUSTER: [&str; 3] = ["TRINE_HOST", "CODEMETER_HOST", "TRINE_CA"];
const IDENTITY: [&str; 3] = ["TRINE_CERT", "TRINE_KEY", "TRINE_TOKEN_FILE"];

/// Client settings. The environment supplies those that are not set.
#[derive(Clone, Default)]
pub struct Settings {
    variables: BTreeMap<String, String>,
    /// With any root, each grant and renewal needs a proof under one of them.
    pub vendor_roots: Vec<VendorRoot>,
    /// How long to retry without a definite answer.
    pub timeout: Option<Duration>,
}

impl Settings {
    /// Sets a text setting such as `host`.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        if !SETTINGS.contains(&name) {
            let known = SETTINGS.join(", ");
            return Err(Error::invalid(format!(
                "unknown option \"{name:.80}\"; use one of {known}"
            )));
        }
        self.variables.insert(format!("TRINE_{}", name.to_ascii_uppercase()), value.to_owned());
        Ok(())
    }

    fn options(&self) -> Result<Options> {
        // An explicit token must not conflict with a certificate in the environment.
        let has_identity = IDENTITY.iter().any(|name| self.variables.contains_key(*name));
        let has_file = self.variables.contains_key("TRINE_CREDENTIALS");
        let var = |name: &str| match self.variables.get(name) {
            Some(value) => Some(value.clone()),
            None if (has_identity || has_file) && IDENTITY.contains(&name) => None,
            None if has_file && CLUSTER.contains(&name) => None,
            None => std::env::var(name).ok(),
        };
        let mut options =
            Options::pinned(self.vendor_roots.clone(), var, local::Store::from_vars(var))?;
        if let Some(timeout) = self.timeout {
            if timeout.is_zero() || timeout > Duration::from_hours(24) {
                return Err(Error::invalid("the timeout must be above zero and at most 24 h"));
            }
            options = options.patience(timeout);
        }
        Ok(options)
    }
}

/// A client of one cluster. Dropping it [closes](Self::close) it.
pub struct Client(ProcessLocal<Started>);

struct Started {
    client: trine_client::Client,
    executor: Executor,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Client {
    /// Reads the credentials and starts the thread. The first call connects.
    pub fn new(settings: &Settings) -> Result<Self> {
        let _capture = log::capture();
        Self::start(settings.options()?)
    }

    pub(crate) fn start(options: Options) -> Result<Self> {
        let (executor, client, thread) = Executor::start(options)?;
        Ok(Self(ProcessLocal::new(Started { client, executor, thread: Mutex::new(Some(thread)) })))
    }

    /// Closes the client before SIGTERM ends a program that does not handle it.
    #[cfg(unix)]
    pub fn close_at_sigterm(&self) {
        if let Some((started, delay)) = self.0.get().ok().zip(trine_os::sigterm::Delay::new()) {
            started.executor.close_at(delay);
        }
    }

    /// Acquires one [`Seat`] for each item, in order.
    pub fn acquire(&self, request: &Request) -> Result<Task<Vec<Seat>>> {
        let (client, executor) = self.open()?;
        let (mut acquire, others) = request.prepare(&client)?;
        let (report, places) = mpsc::unbounded_channel();
        if request.report_queue {
            acquire = acquire.on_place(move |place| _ = report.send(place));
        }
        let task = executor.clone().call(async move {
            let seats = acquire.and_all(others).send().await?;
            Ok(seats.into_iter().map(|seat| Seat::new(seat, &executor)).collect())
        });
        Ok(task.with_places(places))
    }

    /// Consumes units exactly once, also across calls with the same `id`. The result is the
    /// number left.
    pub fn consume(&self, product: &str, units: u64, id: Option<&str>) -> Result<Task<u64>> {
        self.charge(product, units, id, None, |consumed| consumed.remaining)
    }

    /// The same. The result also says whether the charge was proved under a pinned root. Unless
    /// that `is_required`, a server that cannot prove a charge makes it anyway.
    pub fn consume_with_proof(
        &self,
        product: &str,
        units: u64,
        id: Option<&str>,
        is_required: bool,
    ) -> Result<Task<(u64, bool)>> {
        self.charge(product, units, id, Some(is_required), |it| (it.remaining, it.proved))
    }

    fn charge<T: Send + 'static>(
        &self,
        product: &str,
        units: u64,
        id: Option<&str>,
        requires_proof: Option<bool>,
        result: fn(Consumed) -> T,
    ) -> Result<Task<T>> {
        let (client, executor) = self.open()?;
        let mut consume = client.consume(product, units);
        if let Some(id) = id {
            consume = consume.id(request_id(id)?);
        }
        let consume = match requires_proof {
            Some(true) => consume.require_proof(),
            Some(false) => consume.allow_unproved(),
            None => consume,
        };
        Ok(executor.call(async move { Ok(result(consume.send().await?)) }))
    }

    /// Lists the licensed products.
    pub fn products(&self) -> Result<Task<Vec<Product>>> {
        let (client, executor) = self.open()?;
        Ok(executor.call(async move { Ok(client.products().await?) }))
    }

    /// Lists who holds seats of a product, if the site policy allows that.
    pub fn holders(&self, product: &str) -> Result<Task<Vec<Holder>>> {
        let ((client, executor), product) = (self.open()?, product.to_owned());
        Ok(executor.call(async move { Ok(client.holders(&product).await?) }))
    }

    /// Borrows the request's one product and stores the proof on this machine.
    pub fn borrow(&self, request: &Request, period: Duration) -> Result<Task<Borrowed>> {
        let (client, executor) = self.open()?;
        let ([item], []) = (&request.items[..], &request.alternatives[..]) else {
            return Err(Error::invalid("borrow one product at a time, without alternatives"));
        };
        let borrow = Borrow::new(&item.product, period).count(item.count);
        let mut borrow = borrow.version(&item.version).features(item.features);
        if let Some(user) = &request.user {
            borrow = borrow.user(user);
        }
        if let Some(project) = &request.project {
            borrow = borrow.project(project);
        }
        let store = Store::from_env()?;
        Ok(executor.call(async move { Ok(client.borrow(&borrow, &store).await?) }))
    }

    /// Makes a borrow last at least `period` from now.
    pub fn extend_borrowed(&self, product: &str, period: Duration) -> Result<Task<Borrowed>> {
        let (client, executor) = self.open()?;
        let (product, store) = (product.to_owned(), Store::from_env()?);
        Ok(executor
            .call(async move { Ok(client.extend_borrowed(&product, period, &store).await?) }))
    }

    /// Returns a borrowed seat early.
    pub fn return_borrowed(&self, product: &str) -> Result<Task<()>> {
        let (client, executor) = self.open()?;
        let (product, store) = (product.to_owned(), Store::from_env()?);
        Ok(executor.call(async move { Ok(client.return_borrowed(&product, &store).await?) }))
    }

    /// Cancels all calls, releases all seats and joins the thread. Does nothing in a forked child.
    pub fn close(&self) {
        let Ok(started) = self.0.get() else { return };
        started.executor.closing.cancel();
        // The lock makes a second caller wait too.
        let mut thread = started.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = thread.take() {
            let _ = thread.join();
        }
    }

    pub(crate) fn open(&self) -> Result<(trine_client::Client, Executor)> {
        let Started { client, executor, .. } = self.0.get()?;
        if executor.closing.is_cancelled() {
            return Err(Error::canceled("the client is closed; create a new one"));
        }
        Ok((client.clone(), executor.clone()))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close();
    }
}

/// As in `trine units consume --id`, 32 hexadecimal digits are the id, and other text is hashed.
fn request_id(text: &str) -> Result<LeaseId> {
    if !(1..=255).contains(&text.len()) {
        return Err(Error::invalid("the id must have 1 to 255 bytes"));
    }
    let hash = Sha256::digest(text);
    Ok(text.parse().unwrap_or(LeaseId(u128::from_be_bytes(std::array::from_fn(|at| hash[at])))))
}
