//! The bench's clients, and the seats that they take before and give back after.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::terminal::Console;
use common::failure::Failure;
use devcluster::PRODUCT;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use ledger::limits::SUBJECT_SEATS_MAX;
use tokio_util::sync::CancellationToken;
use trine_client::proof::VendorRoot;
use trine_client::{AcquireError, CallError, Client, Options, Reason, Ticket};

use super::plan::{Need, Step, product_name};
use super::rest::RestClient;
use super::worker::{Users, Worker};
use super::workstations::Workstations;

/// How long a seat lives that is not given back: longer than any lease of `renew`
/// waits for its turn.
pub(super) const TTL: Duration = Duration::from_secs(120);

/// What the clients call themselves to operators.
pub(super) const HOLDER: &str = "trine bench";

/// How long a client of `contended` waits for a seat.
pub(super) const QUEUE_MAX: Duration = Duration::from_secs(60);

/// Seats taken or given back at a time, where that is not what is measured.
const AT_ONCE: usize = 256;

/// Connections for that.
const HELPERS: usize = 4;

/// How long seats that the library gives back in the background may take.
const SETTLE_MAX: Duration = Duration::from_secs(10);

/// Connections to one cluster, shared out among the clients.
pub(super) struct Crowd {
    connections: Vec<Connection>,
    stop: CancellationToken,
    /// Seats that could not be given back.
    left: Cell<usize>,
    users: Arc<Users>,
    /// One for each connection, if a step uses REST.
    rest: Vec<Arc<RestClient>>,
}

impl Crowd {
    pub(super) async fn gather(
        target: &Target,
        workstations: Option<Workstations>,
        count: u32,
        alone: bool,
        root: Option<VendorRoot>,
        stop: &CancellationToken,
    ) -> Result<Self, Failure> {
        let mut connections: Vec<Connection> = Vec::new();
        for number in 0..count {
            // A seat may be released over another connection than it was acquired on.
            let secret = connections.first().and_then(|first| first.client.release_secret());
            let configure = |options: Options| {
                let options = workstations.as_ref().map_or(options, |all| all.options(number));
                let options = root.clone().into_iter().fold(options, Options::vendor_root);
                let options = secret.into_iter().fold(options, Options::release_secret);
                if alone { options.without_sessions() } else { options }
            };
            connections.push(Connection::configured(target.clone(), configure).await?);
        }
        Ok(Self {
            connections,
            stop: stop.clone(),
            left: Cell::new(0),
            users: Arc::default(),
            rest: Vec::new(),
        })
    }

    pub(super) fn with_users(self, count: Option<u32>) -> Self {
        Self { users: Arc::new(Users::new(count)), ..self }
    }

    pub(super) fn with_rest(self) -> Result<Self, Failure> {
        let rest = self.connections.iter().map(|grpc| RestClient::new(&grpc.target).map(Arc::new));
        Ok(Self { rest: rest.collect::<Result<_, _>>()?, ..self })
    }

    fn client(&self, number: usize) -> &Client {
        &self.connections[number % self.connections.len()].client
    }

    /// Whoever does what is not measured: few, because calls that share a connection cost less.
    fn helper(&self, number: usize) -> &Client {
        self.client(number % HELPERS)
    }

    /// Takes what the steps will need and gives it back, so that nothing that has
    /// been measured is lost to a step that cannot be.
    pub(super) async fn see_that_seats_suffice(&self, steps: &[Step]) -> Result<(), Failure> {
        let products: BTreeSet<&str> = steps.iter().map(|step| step.product.as_str()).collect();
        for product in products {
            let of_it = || steps.iter().filter(|step| step.product == product);
            let asked = of_it().map(|step| match step.need() {
                Need::AtLeast(seats) => one_identity_may_have(seats),
                // One more shows whether anybody would wait.
                Need::Exactly(seats) => seats + 1,
            });
            let asked = asked.max().unwrap_or(0);
            let taken = self.take_what_is_free(product, asked, |_| TTL).await?;
            let came_out = taken.len();
            self.give_back(taken).await;
            if !self.stop.is_cancelled() {
                let development = self.connections[0].target.development.is_some();
                of_it().try_for_each(|step| suffices(step, came_out, development))?;
            }
        }
        Ok(())
    }

    /// Takes `count` seats.
    pub(super) async fn take(&self, product: &str, count: u32) -> Result<Vec<Ticket>, Failure> {
        let taken = self.take_what_is_free(product, count, |_| TTL).await?;
        if taken.len() < count as usize && !self.stop.is_cancelled() {
            let came_out = taken.len();
            self.give_back(taken).await;
            return Err(Failure::refused(
                Reason::NoSeatFree.as_str(),
                format!("only {came_out} of {count} seats of {product} were still free"),
            )
            .next(
                "another client has taken seats since the benchmark started: see `trine seats`",
            ));
        }
        Ok(taken)
    }

    /// Takes seats until there are `count`, none is free, or Ctrl-C came. `ttl` is
    /// asked for each when its turn has come.
    pub(super) async fn take_what_is_free(
        &self,
        product: &str,
        count: u32,
        ttl: impl Fn(usize) -> Duration,
    ) -> Result<Vec<Ticket>, Failure> {
        let over = Cell::new(false);
        let asked = (0..count as usize)
            .take_while(|_| !over.get() && !self.stop.is_cancelled())
            .map(|number| self.users.acquire(self.helper(number), product).ttl(ttl(number)).send());
        let mut asked = stream::iter(asked).buffer_unordered(AT_ONCE);
        let mut taken = Vec::new();
        let mut refused = None;
        // Those that were asked for before the first refusal may still be granted.
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(seat) => taken.push(seat.detach()),
                Err(error) => {
                    over.set(true);
                    if error.reason() != Reason::NoSeatFree {
                        refused.get_or_insert(error);
                    }
                }
            }
        }
        match refused {
            None => Ok(taken),
            Some(error) => {
                self.give_back(taken).await;
                Err(self.not_taken(&error))
            }
        }
    }

    fn not_taken(&self, error: &AcquireError) -> Failure {
        self.connections[0].not_acquired(error)
    }

    /// Gives seats back; what cannot be told so ends by its TTL.
    pub(super) async fn give_back(&self, seats: Vec<Ticket>) {
        let released = seats.into_iter().enumerate().map(|(number, seat)| async move {
            let released = self.helper(number).release(seat).await;
            if let Err(CallError::NotDone(_) | CallError::Unknown(_)) = released {
                self.left.update(|left| left + 1);
            }
        });
        stream::iter(released).buffer_unordered(AT_ONCE).collect::<()>().await;
    }

    /// The clients of a step, with these leases shared out among them.
    pub(super) fn workers(&self, step: &Step, held: Vec<Ticket>) -> Vec<Worker> {
        let mut workers: Vec<Worker> = (0..step.clients as usize)
            .map(|number| Worker {
                client: self.client(number).clone(),
                users: Arc::clone(&self.users),
                rest: self.rest.get(number % self.connections.len()).cloned(),
                mode: step.mode,
                product: product_name(&step.product, number as u32 % step.products),
                held: Default::default(),
                renewals: 0,
            })
            .collect();
        for (number, ticket) in held.into_iter().enumerate() {
            workers[number % step.clients as usize].held.push_back(ticket);
        }
        workers
    }

    /// Waits for what the library gives back in the background, and says if not all is back.
    pub(super) async fn settle(&self, console: Console) {
        let settling = self.connections.iter().map(|one| one.client.settle(SETTLE_MAX));
        let settled = join_all(settling).await.into_iter().all(|settled| settled);
        if !settled || self.left.get() > 0 {
            console
                .note("Some releases were not confirmed; those seats will expire within minutes");
        }
    }
}

fn suffices(step: &Step, came_out: usize, development: bool) -> Result<(), Failure> {
    let product = &step.product;
    match step.need() {
        Need::AtLeast(seats) if came_out < one_identity_may_have(seats) as usize => {
            let few = Failure::refused(
                Reason::NoSeatFree.as_str(),
                format!("\"{step}\" needs {seats} free seats of {product}, and {came_out} are free"),
            );
            let few = few.next("lower --clients and --leases, choose another --product, or use --spawn");
            Err(match development && product == PRODUCT {
                true => few.or(&format!(
                    "stop the development cluster and start it with `trine up --seats {seats}`"
                )),
                false => few,
            })
        }
        Need::Exactly(seats) if came_out != seats as usize => Err(Failure::usage(format!(
            "\"{step}\" needs a product with exactly that many free seats, so that the others wait; \
             {product} has {}",
            if came_out < seats as usize { "fewer" } else { "more" }
        ))
        .next("choose such a product with --product, set --clients to twice its seats, or use --spawn")),
        Need::AtLeast(_) | Need::Exactly(_) => Ok(()),
    }
}

/// `expire` needs more than that for two, and this is asked as one.
fn one_identity_may_have(seats: u32) -> u32 {
    seats.min(SUBJECT_SEATS_MAX)
}
