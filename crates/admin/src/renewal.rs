//! Renews the certificates in a CA's directory for their existing keys.

use std::path::Path;

use common::failure::Failure;
use common::files::{self, Access, Existing};
use pki::{Authority, Identity, UnixTime};

use crate::certificates::{self, Filed, PEM_BYTES_MAX};

/// By default, a certificate that was issued for fewer days is meant to end.
pub const MIN_DAYS: u32 = 365;

/// A renewal that the nodes should have.
#[derive(Debug)]
pub struct Renewal {
    /// The renewed certificate.
    pub filed: Filed,
    /// Whether this run signed it.
    pub is_new: bool,
}

/// Replaces each `wanted` certificate that is due and was issued for at least `min_days`.
///
/// Also returns the renewals of earlier runs, which a node may have missed.
pub fn renew_due(
    authority: &Authority,
    dir: &Path,
    min_days: u32,
    now: UnixTime,
    wanted: impl Fn(&Identity, &Filed) -> bool,
) -> Result<Vec<Renewal>, Failure> {
    let lifetime_min = crate::authority::period(min_days);
    let mut renewals = Vec::new();
    for filed in certificates::all(dir)? {
        let old = &filed.certificate;
        let is_wanted = old.identity.as_ref().is_ok_and(|identity| wanted(identity, &filed));
        if !is_wanted || filed.superseded || filed.revoked || old.expires < now {
            continue;
        }
        if old.is_due(now)
            && old.lifetime() >= lifetime_min
            && let Some(new) = authority.renew(old, now).map_err(Failure::failed)?
        {
            let what = "certificate";
            let text = old.replaced_in(&files::read_raw(what, &filed.path, PEM_BYTES_MAX)?, &new);
            let has_key = text.contains("PRIVATE KEY");
            let access = if has_key { Access::Secret } else { Access::Shared };
            files::write(what, &filed.path, text.as_bytes(), access, Existing::Replace)?;
            renewals.push(Renewal { filed: Filed { certificate: new, ..filed }, is_new: true });
        } else if old.is_renewal() && authority.ca().signed(std::slice::from_ref(&old.der)) {
            renewals.push(Renewal { filed, is_new: false });
        }
    }
    Ok(renewals)
}
