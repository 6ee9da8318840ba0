//! Lets the calls of a session in one by one. Who opened it is known; whether their
//! proof still counts, and whether there is room, is asked for each.

use std::sync::Arc;

use http::request::Parts;
use service_accounts::{Token, Verifier};
use tonic::Status;

use super::error::{self, No};
use super::roles::Call;
use crate::api::auth::{Counted, Gate};
use crate::api::concurrency::Place;
use crate::net::identity::{Caller, NoCaller, Peer, application_name, shown_token};

/// In the extensions of the call that opens a session. Cloning shares the gate.
#[derive(Clone)]
pub(super) struct Turnstile {
    gate: Arc<Gate>,
    /// The one that opens the session.
    call: &'static Call,
    caller: Caller,
    proof: Proof,
}

/// By what its caller was let in.
#[derive(Clone)]
enum Proof {
    Certificate(Peer),
    /// A token, by its digest.
    Token([u8; 32]),
    ServiceAccount(Arc<Verifier>, Token),
    /// An address from which no credential is needed.
    Address(std::net::IpAddr),
}

/// A call that was let in: its place and its count last as long as their fields.
pub(super) struct Passage {
    pub(super) caller: Caller,
    pub(super) place: Place,
    pub(super) counted: Counted,
}

impl Turnstile {
    /// For the `caller` that `gate` has found in `request`.
    pub(super) fn new(
        gate: &Arc<Gate>,
        call: &'static Call,
        caller: &Caller,
        request: &Parts,
    ) -> Result<Self, NoCaller> {
        let peer = request.extensions.get::<Peer>().ok_or(NoCaller::Nobody)?;
        let proof = match gate.account_token(request) {
            Some((verifier, token)) => Proof::ServiceAccount(verifier.clone(), token),
            None if peer.identity.is_some() => Proof::Certificate(peer.clone()),
            None if caller.is_anonymous() => Proof::Address(peer.address),
            None => Proof::Token(shown_token(&request.headers)?),
        };
        Ok(Self { gate: gate.clone(), call, caller: caller.clone(), proof })
    }

    /// How many calls may be inside at once.
    pub(super) fn calls_at_once(&self) -> usize {
        self.gate.calls_per_session()
    }

    /// Lets one more call in, or says why not.
    pub(super) fn pass(&self, call: &'static str) -> Result<Passage, Status> {
        let mut counted = self.gate.count(call);
        let admit = |caller| self.gate.place(&caller, call).map(|place| (caller, place));
        match self.caller().and_then(admit) {
            Ok((caller, place)) => Ok(Passage { caller, place, counted }),
            Err(no) => {
                let status = self.gate.tell(no);
                counted.code = status.code();
                Err(status)
            }
        }
    }

    /// What tonic says of a request that it cannot read, in this protocol's words.
    pub(super) fn reworded(&self, unreadable: Status) -> Status {
        self.gate.reworded(self.call, unreadable)
    }

    /// Whoever opened the session, if that may still be believed.
    pub(super) fn caller(&self) -> Result<Caller, No> {
        let valid = match &self.proof {
            Proof::Certificate(peer) => self.gate.require_unrevoked(peer),
            Proof::Address(address) => Ok(self.gate.require_open_to(*address)?),
            Proof::Token(token) => {
                let bearer = self.gate.bearer(token).filter(|who| *who == self.caller.subject);
                bearer.map(drop).ok_or(NoCaller::UnknownToken)
            }
            Proof::ServiceAccount(verifier, token) => {
                let name =
                    verifier.application(token).map_err(|why| error::account_rejected(&why))?;
                let is_same = *name == *application_name(&self.caller.subject);
                is_same.then_some(()).ok_or(NoCaller::UnknownToken)
            }
        };
        valid.map(|()| self.caller.clone()).map_err(|why| error::no_caller(&why))
    }
}
