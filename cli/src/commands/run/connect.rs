//! The client of `trine run`, which needs no credentials while its seats are borrowed.

use admin::connection::{self, Connection};
use admin::context::{Credential, Purpose, Target};
use common::failure::Failure;
use trine_client::borrow::Store;
use trine_client::{Client, Options};

use super::{Call, Wish};

pub(super) async fn connect(call: &Call, wish: &Wish) -> Result<Connection, Failure> {
    let store = Store::from_env().ok();
    let configured = wish.pinned.configured(call, |options| options.borrowed_seats(store.clone()));
    let failure = match configured.await {
        Ok(connection) => return Ok(connection),
        Err(failure) => failure,
    };
    let is_borrowed = |name| store.as_ref().is_some_and(|store| store.status(name).is_ok());
    if !wish.products.iter().all(|product| is_borrowed(&product.name)) {
        return Err(failure);
    }
    // The credentials may be back when the borrow ends.
    let global = call.global.clone();
    let load = move || connection::options(&Target::resolve(&global, Purpose::Application)?);
    let options = Options::deferred(move || load().map_err(|failure| failure.to_string()));
    let mut options = wish.pinned.roots()?.into_iter().fold(options, Options::vendor_root);
    let named = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    options = named("TRINE_USER").into_iter().fold(options, Options::user);
    options = named("TRINE_MACHINE").into_iter().fold(options, Options::machine);
    let client = Client::connect(options.borrowed_seats(store)).await.map_err(Failure::usage)?;
    let target = Target::resolve(&call.global, Purpose::Application).unwrap_or_else(|_| {
        let (hosts, nodes, ca, token, development) = Default::default();
        Target { hosts, nodes, ca, credential: Credential::TokenFile(token), development }
    });
    Ok(Connection { target, client })
}
