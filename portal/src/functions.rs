//! Remote functions: runs a product's module for a caller who proves a seat.

mod challenge;
mod modules;
mod runtime;
mod scheduler;

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use common::code::Code;
use license::proof::{ProofError, Verified, Verifier};
use serde::Deserialize;
use serde_json::json;
use trine_activation::{
    Challenge, FUNCTION_BYTES_MAX, File, FunctionCall, FunctionName, FunctionResult,
};

use self::modules::Stored;
pub(crate) use self::modules::{MODULE_BYTES_MAX, Module, ModuleInput};
use self::runtime::Program;
use self::scheduler::Scheduler;
use crate::body::read_json;
use crate::db::Tx;
use crate::domain::{ActivationState, Actor, Status, cluster_spelling};
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

/// The input and the proof, in base64.
const CALL_BYTES_MAX: usize = 2 << 20;
const NAME_BYTES_MAX: usize = 4 << 10;
const PROGRAMS_CACHED: usize = 32;

/// What the calls of one process share.
#[derive(Default)]
pub(crate) struct Functions {
    fuel: u64,
    scheduler: Scheduler,
    /// By the digest of their modules, oldest first.
    programs: Mutex<Vec<(String, Arc<Program>)>>,
}

impl Functions {
    pub(crate) fn new(fuel: u64) -> Self {
        Self { fuel, ..Self::default() }
    }
}

pub(crate) fn routes() -> Router<Portal> {
    Router::new()
        .route("/site/v1/functions/challenge", post(challenge))
        .route("/site/v1/functions/call", post(call))
}

async fn challenge(State(portal): State<Portal>, body: Body) -> Result<Json<Challenge>> {
    let FunctionName { product, function } = read_json(body, NAME_BYTES_MAX).await?;
    let mut tx = portal.read(&Actor::portal()).await?;
    let module = tx.module_with(&product, &function).await?;
    Ok(Json(Challenge { challenge: challenge::new(&module.secret, tx.now) }))
}

async fn call(
    State(portal): State<Portal>,
    client: Client,
    body: Body,
) -> Result<Json<FunctionResult>> {
    let call: FunctionCall = read_json(body, CALL_BYTES_MAX).await?;
    if call.input.0.len() > FUNCTION_BYTES_MAX {
        return Err(Error::field("input", "Send at most 1 MiB."));
    }
    let mut tx = portal.read(&Actor::portal()).await?;
    let module = tx.module_with(&call.product, &call.function).await?;
    let ends = challenge::check(&module.secret, &call.challenge, tx.now)?;
    tx.require_unused(&call.challenge).await?;
    // Anyone can send a proof. An ended license does not count: others may share its address.
    let sender = ("proof", client);
    portal.guesses.check(sender)?;
    let proof = tx.verify_proof(&call).await.inspect_err(|_| portal.guesses.fail(sender))?;
    tx.require_serving(&proof).await?;
    let program = portal.functions.program(&mut tx, &module).await?;
    drop(tx);

    let terms = proof.terms();
    let turn = portal.functions.scheduler.turn((terms.cluster, terms.license)).await?;
    let mut tx = portal.write(&Actor::portal()).await?;
    tx.use_challenge(&call.challenge, ends).await?;
    tx.commit().await?;

    let fuel = portal.functions.fuel;
    let result = tokio::task::spawn_blocking(move || {
        // Held until the function ends, even if its caller has gone.
        let _turn = turn;
        program.run(&call.function, &call.input.0, fuel).inspect_err(|why| {
            tracing::warn!(call.product, call.function, why, "a remote function failed");
        })
    });
    let result = result.await.map_err(Error::internal)?;
    Ok(Json(result.map_or_else(FunctionResult::Failure, |it| FunctionResult::Output(File(it)))))
}

impl Functions {
    async fn program(&self, tx: &mut Tx, module: &Stored) -> Result<Arc<Program>> {
        let cache = || self.programs.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache().iter().find(|it| it.0 == module.sha256).map(|it| it.1.clone());
        if let Some(program) = cached {
            return Ok(program);
        }
        let content = tx.module_content(module.id).await?;
        let program = crate::portal::compute(|| Program::compile(&content));
        let program = Arc::new(program.map_err(Error::internal)?);
        let mut cache = cache();
        if cache.len() >= PROGRAMS_CACHED {
            cache.remove(0);
        }
        cache.push((module.sha256.clone(), program.clone()));
        Ok(program)
    }
}

impl Tx {
    async fn verify_proof(&mut self, call: &FunctionCall) -> Result<Verified> {
        let refused = |why| Error::Forbidden(format!("The seat is not accepted: {why}."));
        let proof = Verifier::new(self.vendor_roots().await?).verify(&call.proof.0);
        let proof = proof.map_err(refused)?;
        proof.covers(&call.product, None).map_err(refused)?;
        if proof.claim().nonce != call.nonce() {
            return Err(refused(ProofError::OtherRequest("call")));
        }
        Ok(proof)
    }

    /// Checks that the license still serves by the portal's clock and records.
    async fn require_serving(&mut self, proof: &Verified) -> Result<()> {
        #[derive(Deserialize)]
        struct Sold {
            activation_id: i64,
            product: String,
        }
        let terms = proof.terms();
        let sql = "SELECT activation_id, product FROM revisions WHERE cluster = $1 AND license = $2 LIMIT 1";
        let args = json!([terms.cluster.to_string(), terms.license.to_string()]);
        let checkout = &proof.claim().checkout;
        let in_emergency = checkout.emergency && terms.model().emergencies > 0;
        let (mut end, mut refusal) = (terms.expiration, None);
        // The site may not have heard of a change to its ticket.
        if let Some(Sold { activation_id, product }) = self.first(sql, args).await? {
            let site = self.activation(activation_id).await?;
            let ticket = self.ticket(site.ticket_id).await?;
            let (sold, model) = ticket.sold()?;
            let first_use = site.used.get(&product).and_then(|it| it.first_use);
            let trial = first_use
                .zip(model.usage_period_ms)
                .map(|(start, ms)| start.plus_millis(ms as i64));
            end = [end, sold.expiration_ms, trial].into_iter().flatten().min();
            let (used, _) = proof.claim().granted(terms);
            let has_it = site.state == ActivationState::Active
                && (used == product || ticket.terms.addendum().prices.contains_key(used))
                && ticket.products().any(|name| cluster_spelling(name) == product);
            refusal = match ticket.status {
                Status::Revoked => Some((Code::LicenseRevoked, "is revoked")),
                _ if ticket.is_stopped() => Some((Code::LicenseSuspended, "is suspended")),
                _ if !has_it => Some((Code::LicenseRevoked, "has ended on this server or machine")),
                _ => None,
            };
        }
        let has_ended = [end.filter(|_| !in_emergency), checkout.end]
            .into_iter()
            .flatten()
            .any(|end| end <= self.now);
        let Some((code, state)) =
            refusal.or(has_ended.then_some((Code::LicenseExpired, "has expired")))
        else {
            return Ok(());
        };
        let why = format!("License {} {state}. Contact the vendor.", terms.license);
        Err(Error::Forbidden(why).because(code))
    }
}
