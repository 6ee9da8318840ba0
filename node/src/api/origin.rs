//! Where a request comes from, and which of its names are authenticated.
//!
//! A credential's name may contain the comma-separated attributes `user=NAME`,
//! `machine=NAME` and `agent=MACHINE`. Only operators issue credentials, so these
//! override what a request claims. An account's credential has no attributes; it may name
//! its user.

use std::net::IpAddr;

use ledger::command::{Requester, Route};
use ledger::name::Name;
use rest::idle::Activity;
use tonic::Status;
use wire::v2;

use super::ErrorMapper;
use super::concurrency::Place;
use super::error::{self, ApiError};
use crate::net::http::LongCallState;
use crate::net::identity::{Caller, NoCaller, Peer};

/// The caller, address and concurrency permit that authorization established for one call.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) caller: Caller,
    /// The client's address. It comes from the PROXY header if the call came through a balancer.
    pub(super) address: Option<IpAddr>,
    pub(super) route: Route,
    pub(super) permit: Option<Place>,
    pub(super) connection: Activity,
}

impl ErrorMapper {
    pub(super) fn origin(&self, extensions: &http::Extensions) -> Result<Origin, Status> {
        let caller = extensions.get::<Caller>().cloned();
        Ok(Origin {
            caller: caller.ok_or_else(|| self.to_status(error::no_caller(&NoCaller::Nobody)))?,
            address: extensions.get::<Peer>().map(|peer| peer.address),
            route: extensions.get::<Route>().copied().unwrap_or(Route::Usual),
            permit: extensions.get::<Place>().cloned(),
            connection: extensions
                .get::<LongCallState>()
                .map(|it| it.activity.clone())
                .unwrap_or_default(),
        })
    }
}

impl Origin {
    /// Returns the request's user and machine. A name in the credential overrides the one in
    /// `claimed`, and counts as authenticated.
    pub(super) fn requester(&self, claimed: Option<v2::Requester>) -> Result<Requester, ApiError> {
        let claimed = claimed.unwrap_or_default();
        let [user, agent, machine] = ["user=", "agent=", "machine="]
            .map(|prefix| self.attribute(prefix).map(input::unescape_name));
        let user = self.caller.subject.user().or(user.as_deref());
        let machine = machine.as_deref().or(agent.as_deref());
        let is_verified_by_agent =
            agent.is_some() && claimed.user_verified && !claimed.user.is_empty();
        Ok(Requester {
            user: name("user", user.unwrap_or(&claimed.user))?,
            machine: name("machine", machine.unwrap_or(&claimed.machine))?,
            address: self.address.map(|address| address.to_canonical()),
            user_authenticated: user.is_some() || is_verified_by_agent,
            machine_authenticated: machine.is_some(),
        })
    }

    fn attribute(&self, prefix: &str) -> Option<&str> {
        let subject = Some(&self.caller.subject).filter(|it| it.account().is_none())?;
        let (_role, name) = subject.as_str().split_once(':')?;
        name.split(',').find_map(|part| part.strip_prefix(prefix)).filter(|value| !value.is_empty())
    }
}

/// Parses a name without its invisible characters. Returns `None` if it is empty.
pub(super) fn name(field: &str, text: &str) -> Result<Option<Name>, ApiError> {
    let text = &*common::text::without_invisible(text);
    let name = (!text.is_empty()).then(|| Name::parse(text)).transpose();
    name.map_err(|invalid| error::invalid(format!("{field}: {invalid}")))
}
