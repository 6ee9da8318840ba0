//! The client of an application, which needs no credentials while its seats are on this machine.

use admin::connection::{self, Connection};
use admin::context::{Credential, Purpose, Target, environment};
use common::failure::Failure;
use trine_client::{Client, Options, borrow, local};

use crate::commands::Call;
use crate::commands::checkout::Product;
use crate::commands::proof::Pinned;

/// The variables that lead to a server.
const SERVER_VARS: [&str; 4] =
    ["TRINE_HOST", "CODEMETER_HOST", "TRINE_CREDENTIALS", "TRINE_CONTEXT"];

/// The command takes seats of all `products`, or of one of the `alternatives`.
pub(in crate::commands) async fn connect(
    call: &Call,
    pinned: &Pinned,
    products: &[Product],
    alternatives: &[Product],
) -> Result<Connection, Failure> {
    let (borrowed, local) = (borrow::Store::from_env().ok(), local::Store::from_env().ok());
    let with_stores =
        |options: Options| options.borrowed_seats(borrowed.clone()).local_licenses(local.clone());
    let failure = match pinned.configured(call, with_stores).await {
        Ok(connection) => return Ok(connection),
        Err(failure) => failure,
    };
    let is_borrowed =
        |it: &Product| borrowed.as_ref().is_some_and(|store| store.status(&it.name).is_ok());
    let all_borrowed = (!products.is_empty() && products.iter().all(is_borrowed))
        || alternatives.iter().any(is_borrowed);
    if !all_borrowed && !local.as_ref().is_some_and(local::Store::has_licenses) {
        return Err(failure);
    }
    let target = Target::resolve(&call.global, Purpose::Application);
    let names_server = target.is_ok()
        || call.global.host.is_some()
        || call.global.context.is_some()
        || SERVER_VARS.into_iter().any(|name| environment(name).is_some());
    let options = if names_server || all_borrowed {
        // The credentials may be back when they are needed.
        let global = call.global.clone();
        let load = move || connection::options(&Target::resolve(&global, Purpose::Application)?);
        Options::deferred(move || load().map_err(|failure| failure.to_string()))
    } else {
        Options::without_server()
    };
    let mut options = pinned.roots()?.into_iter().fold(with_stores(options), Options::vendor_root);
    let named = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    options = named("TRINE_USER").into_iter().fold(options, Options::user);
    options = named("TRINE_MACHINE").into_iter().fold(options, Options::machine);
    options = named("TRINE_PROJECT").into_iter().fold(options, Options::project);
    let client = Client::connect(options).await.map_err(Failure::usage)?;
    let target = target.unwrap_or_else(|_| {
        let (hosts, nodes, ca, token, development) = Default::default();
        Target { hosts, nodes, ca, credential: Credential::TokenFile(token), development }
    });
    Ok(Connection { target, client })
}
