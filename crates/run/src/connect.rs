//! The client of an application, with all of its servers and the seats on this machine.

use std::path::PathBuf;

use admin::call::Call;
use admin::connection::{self, Connection};
use admin::context::{Credential, Purpose, Target, environment};
use admin::roots::read_roots;
use clap::Args;
use common::failure::Failure;
use trine_client::proof::{ReleaseSecret, VendorRoot};
use trine_client::{Client, Options, borrow, local};
use trine_os::marker::Marker;

use crate::checkout::Product;

/// The variables that name a server. `CODEMETER_HOST` may be meant for other software.
const SERVER_VARS: [&str; 3] = ["TRINE_HOST", "TRINE_CREDENTIALS", "TRINE_CONTEXT"];

/// The roots that a command pins.
#[derive(Debug, Clone, Default, Args)]
pub struct Pinned {
    /// Require a 2-of-3 signed proof under this vendor's root; repeat to accept several
    #[arg(long, value_name = "FILE")]
    vendor_root: Vec<PathBuf>,
}

impl Pinned {
    /// A connection as an application that pins these roots.
    pub async fn connect(
        &self,
        call: &Call,
        secret: Option<ReleaseSecret>,
    ) -> Result<Connection, Failure> {
        let with_secret = |options| secret.into_iter().fold(options, Options::release_secret);
        connect_with(call, self, || None, with_secret).await
    }

    /// Reads the roots from their files.
    pub fn roots(&self) -> Result<Vec<VendorRoot>, Failure> {
        read_roots(&self.vendor_root)
    }
}

/// The command takes seats of all `products`, or of one of the `alternatives`.
pub async fn connect(
    call: &Call,
    pinned: &Pinned,
    products: &[Product],
    alternatives: &[Product],
) -> Result<Connection, Failure> {
    connect_job(call, pinned, products, alternatives, None).await
}

/// The same for a job. An agent releases its seats when `marker` ends.
pub(crate) async fn connect_job(
    call: &Call,
    pinned: &Pinned,
    products: &[Product],
    alternatives: &[Product],
    marker: Option<Marker>,
) -> Result<Connection, Failure> {
    let (borrowed, local) = (borrow::Store::from_env().ok(), local::Store::from_env().ok());
    let is_borrowed =
        |it: &Product| borrowed.as_ref().is_some_and(|store| store.status(&it.name).is_ok());
    let fallback = || {
        if (!products.is_empty() && products.iter().all(is_borrowed))
            || alternatives.iter().any(is_borrowed)
        {
            return Some(Fallback::Borrowed);
        }
        local.as_ref().is_some_and(local::Store::has_licenses).then_some(Fallback::Local)
    };
    let with_stores = |options: Options| {
        options.borrowed_seats(borrowed.clone()).local_licenses(local.clone()).release_with(marker)
    };
    connect_with(call, pinned, fallback, with_stores).await
}

/// What the command can use if its first server cannot be.
#[derive(PartialEq)]
pub enum Fallback {
    /// A borrowed seat.
    Borrowed,
    /// A node-locked license.
    Local,
}

/// Connects as an application, with the options that `configure` adds.
pub async fn connect_with(
    call: &Call,
    pinned: &Pinned,
    fallback: impl FnOnce() -> Option<Fallback>,
    configure: impl FnOnce(Options) -> Options,
) -> Result<Connection, Failure> {
    let (roots, global) = (pinned.roots()?, call.global.clone());
    let var = |name: &str| environment(name)?.into_string().ok();
    // A flag selects one server.
    let is_chosen = global.host.is_some() || global.context.is_some();
    let with_others =
        |first: Options| if is_chosen { first } else { first.with_other_servers(var) };
    let target = Target::resolve(&global, Purpose::Application);
    let is_joined = target.as_ref().is_ok_and(Target::is_joined);
    let has_credential = global.context.is_some()
        || var("TRINE_CONTEXT").is_some()
        || target.as_ref().is_ok_and(|it| !it.is_agent() && !it.is_sign_in());
    let named = |name: &str| global.host.clone().filter(|_| name == "TRINE_HOST").or(var(name));
    let anonymous = Options::anonymous(&roots, named).filter(|_| !has_credential);
    let has_record = target.as_ref().is_ok_and(|it| trine_client::join::is_record(&it.ca));
    let anonymous = anonymous.map(|it| if has_record { it.last_resort() } else { it });
    let first = match anonymous {
        Some(anonymous) if !(is_chosen && is_joined) => Ok(anonymous),
        last => target.clone().and_then(|it| Ok(connection::options(&it)?.or_anonymous(last))),
    };
    let options = match first {
        Ok(first) => with_others(match &target {
            Ok(target) if !target.is_sign_in() => first.configured_in(target.hosts_origin()),
            _ => first,
        }),
        Err(failure) => {
            let (others, fallback) = (with_others(Options::without_server()), fallback());
            let is_named =
                target.is_ok() || is_chosen || SERVER_VARS.into_iter().any(|it| var(it).is_some());
            if fallback.is_none() && !others.has_servers() {
                return Err(failure);
            } else if is_named || (fallback == Some(Fallback::Borrowed) && !others.has_servers()) {
                // The credentials may be back when they are needed.
                let load =
                    move || connection::options(&Target::resolve(&global, Purpose::Application)?);
                with_others(Options::deferred(move || {
                    load().map_err(|failure| failure.to_string())
                }))
            } else {
                others
            }
        }
    };
    let options = roots
        .into_iter()
        .fold(options.with_settings(var).map_err(Failure::usage)?, Options::vendor_root);
    // The seats of `trine acquire` outlive it, even with TRINE_RELEASE_ON_EXIT.
    let options = options.release_with(None);
    let client = Client::connect(configure(options)).await.map_err(Failure::usage)?;
    let target = target.unwrap_or_else(|_| {
        let (hosts, nodes, ca, token, development) = Default::default();
        Target { hosts, nodes, ca, credential: Credential::TokenFile(token), development }
    });
    Ok(Connection { target, client })
}
