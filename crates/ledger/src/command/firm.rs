//! Commands that rotate a vendor root or remove a license (level 2), or record a portal (level 4).

use license::key::fingerprint;
use license::product::{FirmCode, LicenseId};
use serde::{Deserialize, Serialize};

use crate::name::Subject;

/// Lets a new vendor root sign for every firm of an old one, until either is distrusted.
/// Repeating it is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateRoot {
    /// Digest of the old root's key. It need not be trusted any more.
    pub old: [u8; 32],
    /// Digest of the new root's key, which must be trusted.
    pub new: [u8; 32],
    /// The operator.
    pub by: Subject,
}

/// Takes a license out of service. Its seats count until they end or move to another
/// license. Repeating it is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveLicense {
    /// The license.
    pub license: LicenseId,
    /// The operator.
    pub by: Subject,
}

/// Records the portal that updates a firm's licenses. Ignored if the firm never had a license.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPortal {
    /// The firm.
    pub firm: FirmCode,
    /// The address of its portal.
    pub url: String,
    /// The portal's CA certificates in PEM format; empty for the system's CAs.
    pub ca: String,
    /// Whether the licenses were just synced. Otherwise one was activated.
    pub synced: bool,
}

impl RecordPortal {
    /// Returns whether the URL has 1 to 2,048 bytes, and the CA at most 32 KiB.
    pub fn fits(&self) -> bool {
        (1..=2_048).contains(&self.url.len()) && self.ca.len() <= 32 << 10
    }
}

/// Why a vendor root may not act for a firm. Roots are named by the digest of their key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FirmRefusal {
    /// The firm is bound to another root.
    #[error(
        "firm {} is bound to vendor root {}, but the file is signed under root {}; two vendors cannot share a firm code, so serve one of them from a second server, which can run on this host: `trine serve --dir DIR --listen 0.0.0.0:PORT`. Only if your own vendor has announced a new root, see \"Rotate a vendor's root\" in the manual",
        firm.0, fingerprint(bound), fingerprint(offered)
    )]
    OtherRoot {
        /// The firm.
        firm: FirmCode,
        /// A root that may sign for it.
        bound: [u8; 32],
        /// The root of the file.
        offered: [u8; 32],
    },
    /// A clock reset would lower the date of a license signed under another root.
    #[error(
        "license {license} is signed under vendor root {}, so a clock reset under another root cannot lower its date; ask the vendor for a reset under that root, or first remove the license with `trine license remove`",
        fingerprint(root)
    )]
    ResetOfOtherRoot {
        /// The license.
        license: LicenseId,
        /// Its root.
        root: [u8; 32],
    },
    /// The new root of a rotation is not trusted.
    #[error("vendor root {} is not trusted; add it with `trine trust add`", fingerprint(root))]
    Untrusted {
        /// The root.
        root: [u8; 32],
    },
}
