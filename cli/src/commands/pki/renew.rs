//! `trine pki renew`: the same identity and names, a new key, a later end.

use std::path::PathBuf;
use std::time::Duration;

use admin::authority::{days_parser, issue, open_authority, period, validity};
use admin::certificates::{self, Filed};
use admin::renewal::MIN_DAYS;
use admin::terminal::Tone;
use clap::Args;
use common::dates::parse_duration;
use common::exit::Exit;
use common::failure::Failure;
use common::files::Existing;
use pki::{Identity, Summary};
use serde::Serialize;

use super::list::ends_within;
use super::{Written, default_days, written};
use crate::commands::Call;

/// Renew certificates, keeping their identities and names
///
/// Runs offline, on the machine with the CA key. Each certificate gets a new key;
/// nothing is pinned to the old one. Copy NAME.pem and NAME.key to where they are used.
/// Nodes load them within seconds and applications at their next connection, without a
/// restart. The old certificate stays valid until it expires or you run `trine pki
/// revoke NAME --superseded`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki renew node-1 operator-alice
  trine pki renew --expiring-within 30d --dir /secure/pki
  trine pki renew application-render-farm --days 90")]
pub(super) struct Renew {
    /// Names of certificates, as `trine pki list` shows them
    #[arg(value_name = "NAME", required_unless_present = "expiring_within")]
    names: Vec<String>,
    /// Renew all certificates that expire within this time, such as 30d, except revoked ones
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "names")]
    expiring_within: Option<Duration>,
    /// How long they are valid, from now [default: as long as the CA, or the --days of its plan; a
    /// year at most for a certificate that was issued for less]
    #[arg(long, value_parser = days_parser())]
    days: Option<u32>,
    /// The CA's directory
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
}

/// `trine pki renew --json`
#[derive(Debug, Serialize)]
struct Renewed {
    /// In the order they were renewed.
    renewed: Vec<Written>,
}

impl Renew {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let authority = open_authority(&self.dir)?;
        // All are looked at before the first is touched.
        let chosen: Vec<(Identity, Filed)> = self
            .chosen(call)?
            .into_iter()
            .map(|old| Ok((identity_of(&old.certificate, &old.name)?, old)))
            .collect::<Result<_, Failure>>()?;
        let usual_days = default_days(&self.dir)?;
        let mut renewed = Vec::new();
        for (identity, old) in chosen {
            certificates::keep(&self.dir, &old)?;
            // One that was issued for a short time must not become permanent.
            let is_short = old.certificate.lifetime() < period(MIN_DAYS);
            let days = if is_short { usual_days.min(MIN_DAYS) } else { usual_days };
            let validity = validity(&authority, self.days.unwrap_or(days), &call.world);
            let hosts = &old.certificate.hosts;
            let stem = issue(&authority, &self.dir, &identity, hosts, validity, Existing::Replace)?;
            renewed.push(written(&self.dir, &stem, identity.to_string(), &authority)?);
        }
        let renewed = Renewed { renewed };
        call.console.result(&renewed, |page| {
            if renewed.renewed.is_empty() {
                return page.line("No certificate expires within that time.");
            }
            for one in &renewed.renewed {
                let title = format!("Renewed {} until {}", one.identity, one.expires);
                let title = page.tone(Tone::Strong, &title);
                page.line(title);
                page.facts(&[
                    ("certificate", one.certificate.display().to_string()),
                    ("key", format!("{}  (new; keep secret)", one.key.display())),
                ]);
            }
            page.line("Copy both files to where they are used; no restart is needed.");
        })?;
        Ok(Exit::Done)
    }

    fn chosen(&self, call: &Call) -> Result<Vec<Filed>, Failure> {
        let mut filed = certificates::all(&self.dir)?;
        filed.retain(|filed| !filed.superseded);
        if let Some(span) = self.expiring_within {
            let now = call.world.wall_time();
            if let Some(ca) = filed
                .iter()
                .find(|filed| filed.certificate.is_authority && ends_within(filed, now, span))
            {
                call.console.note(format_args!(
                    "The CA {} itself expires within that time; it is not renewed here: see \
                     docs/operate/certificates.md.",
                    ca.path.display()
                ));
            }
            // A container's is answered anew by `trine pki enroll`.
            filed.retain(|one| one.certificate.identity.is_ok() && ends_within(one, now, span));
            filed.retain(|one| !one.revoked);
            return Ok(filed);
        }
        let find = |name: &String| {
            filed.iter().find(|filed| filed.name == *name).cloned().ok_or_else(|| {
                Failure::usage(format!(
                    "there is no certificate {name}.pem in {}",
                    self.dir.display()
                ))
                .next("see `trine pki list` for the names, or issue one with `trine pki issue`")
            })
        };
        self.names.iter().map(find).collect()
    }
}

/// The identity in the file `name`, which must be named after it.
fn identity_of(old: &Summary, name: &str) -> Result<Identity, Failure> {
    let identity = match &old.identity {
        Ok(identity) => identity,
        Err(_) if old.is_authority => {
            return Err(Failure::usage(format!("{name} is the CA itself, which is not renewed"))
                .next("see docs/operate/certificates.md"));
        }
        Err(error) => return Err(Failure::usage(format!("{name}: {error}"))),
    };
    if identity.file_stem() != name {
        return Err(Failure::usage(format!("{name}.pem holds the certificate of {identity}"))
            .next(format!("rename the file to {}.pem, its original name", identity.file_stem())));
    }
    Ok(identity.clone())
}
