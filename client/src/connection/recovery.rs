//! What a client remembers while it replaces a connection for short calls.
//!
//! The old connection stays open as a *spare* until the new one stands. A dead server is left
//! as fast as without it. A slow server answers before the handshake has had its turn, and the
//! dial is then given up.

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Connection;
use crate::endpoints::Endpoint;

#[derive(Default)]
pub(super) struct Recovery {
    /// Where a handshake last stalled, unless a dial has succeeded since.
    pub(super) stalled: Option<Endpoint>,
    /// How many have stalled since a dial last succeeded.
    pub(super) stalls: u32,
    /// A dial that is waited for until then. No other server is dialed meanwhile.
    pub(super) awaited: Option<(Endpoint, Instant)>,
    pub(super) spare: Option<Spare>,
}

pub(super) struct Spare {
    pub(super) endpoint: Endpoint,
    pub(super) connection: Connection,
    pub(super) doubt: Doubt,
    /// Notices the recovery where no late reply can come, as after a unary call.
    pub(super) _probe: Option<AbortOnDropHandle<()>>,
}

/// Why a connection is to be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// It went silent after this many answers.
    Silent(u64),
    /// Its node answers, but reports no quorum.
    NoQuorum,
    /// It has served a call since.
    Resolved,
}

impl Spare {
    pub(super) fn has_recovered(&self) -> bool {
        match self.doubt {
            Doubt::Silent(answers) => self.connection.answers() != answers,
            Doubt::NoQuorum => false,
            Doubt::Resolved => true,
        }
    }
}

impl Recovery {
    /// Whether no connection is being replaced or waited for.
    pub(super) fn is_idle(&self) -> bool {
        self.spare.is_none() && self.awaited.is_none()
    }

    /// Whether the server at `endpoint` may be frozen.
    pub(super) fn suspects(&self, endpoint: &Endpoint) -> bool {
        let is_silent =
            |spare: &Spare| spare.endpoint == *endpoint && matches!(spare.doubt, Doubt::Silent(_));
        self.stalled.as_ref() == Some(endpoint) || self.spare.as_ref().is_some_and(is_silent)
    }

    fn awaited(&self) -> Option<&Endpoint> {
        let (endpoint, until) = self.awaited.as_ref()?;
        (Instant::now() < *until).then_some(endpoint)
    }

    /// The spare, if it has recovered, or answers while its replacement is waited for.
    fn working_spare(&self) -> Option<&Spare> {
        let bridges = |spare: &Spare| spare.doubt == Doubt::NoQuorum && self.awaited().is_some();
        let spare = self.spare.as_ref().filter(|spare| !spare.connection.sender.is_closed())?;
        (spare.has_recovered() || bridges(spare)).then_some(spare)
    }

    /// Where a call needs no further dial.
    pub(super) fn cheapest(&self, avoid: Option<&Endpoint>) -> Option<Endpoint> {
        let spare = self.working_spare().map(|spare| &spare.endpoint);
        let spare = spare.filter(|at| self.awaited().is_some() || Some(*at) != avoid);
        spare.or(self.awaited()).cloned()
    }

    /// The spare at `endpoint`, for calls to use until its replacement stands.
    pub(super) fn bridge(&self, endpoint: &Endpoint) -> Option<Connection> {
        let spare = self.working_spare()?;
        (spare.endpoint == *endpoint && !spare.has_recovered()).then(|| spare.connection.clone())
    }

    /// Ends the replacement if the spare at `endpoint` has recovered, and returns it.
    pub(super) fn take_recovered(&mut self, endpoint: &Endpoint) -> Option<Connection> {
        self.working_spare().filter(|it| it.endpoint == *endpoint && it.has_recovered())?;
        self.awaited = None;
        self.spare.take().map(|spare| spare.connection)
    }

    /// The spare, if it is this connection.
    pub(super) fn spare_of(&mut self, connection: &Connection) -> Option<&mut Spare> {
        self.spare.as_mut().filter(|spare| spare.connection.generation == connection.generation)
    }

    pub(super) fn stop_awaiting(&mut self, endpoint: &Endpoint) {
        self.awaited.take_if(|(awaited, _)| awaited == endpoint);
    }
}
