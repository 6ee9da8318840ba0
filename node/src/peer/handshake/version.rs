//! Refuses a peer whose release is too old to share a cluster with this one.

use license::build::BuildVersion;
use license::product::NodeId;
use wire::peer::BuildReply;

use super::{HandshakeError, PeerHandshakes};

/// The oldest release from which a rolling upgrade is supported.
pub(super) const OLDEST_PEER: BuildVersion = BuildVersion { major: 0, minor: 1, patch: 5 };

impl PeerHandshakes {
    /// Records whether the release in this reply of `node` is supported, and fails if it is not.
    pub(crate) fn check_build(&self, node: u64, build: BuildReply) -> Result<(), HandshakeError> {
        let checked = require_supported(node, build);
        self.known().entry(node).or_default().too_old = checked.clone().err();
        checked
    }

    /// Fails if this node must not send Raft messages to `node`: this node is fenced, or `node`
    /// last reported a release that is too old.
    pub(crate) fn require_may_send(&self, node: u64) -> Result<(), HandshakeError> {
        self.require_cleared()?;
        self.known().get(&node).and_then(|known| known.too_old.clone()).map_or(Ok(()), Err)
    }
}

/// Fails unless `node`, which sent this reply, runs [`OLDEST_PEER`] or a later release.
fn require_supported(node: u64, build: BuildReply) -> Result<(), HandshakeError> {
    match BuildVersion::parse(&build.version) {
        Ok(version) if version >= OLDEST_PEER => Ok(()),
        _ => Err(HandshakeError::TooOld { node: NodeId(node), version: build.version }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_peers_from_the_oldest_supported_release_are_accepted() {
        let check = |version: &str| {
            require_supported(2, BuildReply { version: version.to_owned(), highest_level: 6 })
        };
        for version in ["0.1.5", "0.1.10", "0.2.0-rc.1", "1.0.0", env!("CARGO_PKG_VERSION")] {
            assert_eq!(check(version), Ok(()), "{version}");
        }
        for version in ["0.1.0", "0.1.4", ""] {
            let message = check(version).expect_err(version).to_string();
            assert!(message.contains("older than 0.1.5; upgrade node-2"), "{message}");
        }
    }
}
