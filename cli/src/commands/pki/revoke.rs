//! `trine pki revoke` and `trine pki revoked`: shutting certificates out.

mod names;

use std::path::PathBuf;

use admin::certificates::{self, Filed};
use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::Args;
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;
use pki::{Fingerprint, Role};
use serde::Serialize;
use trine_client::Endpoint;
use wire::v1;

use self::names::Name;
use crate::commands::{Call, seats_at_stake};

/// Revoke certificates immediately on all nodes
///
/// The cluster rejects the certificates and closes their open connections. A NAME
/// selects every certificate of that name in the CA's directory. That includes
/// superseded ones and expired ones, which a node with a slow clock would still accept.
/// It also ends earlier ones that the directory lacks, as after a restore.
/// A FILE selects the certificate in it. A revoked application's leases expire at their
/// deadlines, so on a terminal the command asks first if there are any. Revocation cannot be
/// undone; issue a new certificate instead.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki revoke operator-alice
  trine pki revoke application-render-farm --superseded    after `trine pki renew`
  trine pki revoke --again --dir pki                       after `trine cluster restore`
  trine pki revoke found-on-a-laptop.pem --yes")]
pub(super) struct Revoke {
    /// A name, as `trine pki list` shows it, or a certificate file (PEM)
    #[arg(value_name = "NAME|FILE", required_unless_present = "again", conflicts_with = "again")]
    which: Option<PathBuf>,
    /// Repeat all revocations recorded in the directory; a restore loses those made after the
    /// backup
    #[arg(long, conflicts_with = "superseded")]
    again: bool,
    /// Revoke only certificates superseded by a renewal
    #[arg(long)]
    superseded: bool,
    /// The CA's directory
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
    /// Do not ask for confirmation, even if programs lose their seats, or a node or the last
    /// operator may be locked out
    #[arg(long)]
    yes: bool,
}

/// List the certificates revoked in the cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki revoked
  trine --json pki revoked")]
pub(super) struct Revoked {}

/// `trine pki revoke --json` and `trine pki revoked --json`
#[derive(Debug, Serialize)]
struct Report {
    /// By fingerprint, or in the order they were revoked.
    revoked: Vec<Row>,
    /// Subjects whose earlier certificates are all revoked.
    names: Vec<Name>,
}

#[derive(Debug, Serialize)]
struct Row {
    /// Whom it speaks for: app:NAME, op:NAME or node-N.
    subject: String,
    /// RFC 3339.
    expires: String,
    /// The operator, as op:NAME.
    revoked_by: String,
    /// SHA-256 of the certificate (DER).
    fingerprint: String,
}

impl From<v1::RevokedCertificate> for Row {
    fn from(revoked: v1::RevokedCertificate) -> Self {
        Self {
            subject: revoked.subject,
            expires: show_date(WallTime(revoked.expires_ms)),
            revoked_by: revoked.revoked_by,
            fingerprint: revoked.fingerprint,
        }
    }
}

impl Revoked {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            let listed = connection.operator().list_revoked().await;
            let listed = listed.map_err(|error| connection.unread(&error))?;
            let revoked = listed.certificates.into_iter().map(Row::from).collect();
            show(
                call,
                Report { revoked, names: names::list(&connection).await? },
                "No certificate is revoked.",
            )
        })
    }
}

impl Revoke {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let name = self.which.as_ref().filter(|it| !it.is_file() && !self.superseded);
        let identity = name.and_then(|it| names::identity(&it.to_string_lossy()));
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await;
            let mut chosen = match (self.chosen(), &identity, &connection) {
                // A restore forgets the certificates that were issued after its backup.
                (Err(_), Some(identity), Ok(connection))
                    if names::was_restored(connection).await =>
                {
                    let dir = self.dir.display();
                    let doubt =
                        format!("{dir} has no certificate of {identity}, so check the spelling");
                    if !self.yes {
                        confirm(call, &[doubt])?;
                    }
                    Vec::new()
                }
                (chosen, ..) => chosen?,
            };
            let connection = connection?;
            let own = certificates::own(&connection.target).map(|own| own.fingerprint);
            // One's own last: nothing can be revoked with it afterwards.
            chosen.sort_by_key(|filed| Some(filed.certificate.fingerprint) == own);
            if self.again {
                self.tell_missing(call, &chosen)?;
            }
            if !self.yes {
                let mut consequences = Vec::new();
                for filed in &chosen {
                    consequences.extend(self.consequence(filed, &chosen, own, &connection).await?);
                }
                if !consequences.is_empty() {
                    confirm(call, &consequences)?;
                }
                // The name's leases then belong to its later certificates.
                let is_repeated = !chosen.is_empty() && chosen.iter().all(|filed| filed.revoked);
                let has_successor = is_repeated || self.superseded;
                let first = chosen.first().and_then(|it| it.certificate.identity.as_ref().ok());
                if let Some(holder) = first.or(identity.as_ref()).filter(|_| !has_successor) {
                    seats_at_stake::confirm(call, &connection, &holder.subject()).await?;
                }
            }
            let mut names = if self.again { names::recorded(&self.dir) } else { Vec::new() };
            // Revoking its own name would end this command's connection too early.
            let caller = certificates::own(&connection.target).and_then(|own| own.identity.ok());
            let other = identity.filter(|it| Some(it) != caller.as_ref());
            names.extend(other.map(|it| Name::of(&it, call.world.wall_time())));
            let names =
                names::revoke(call, &connection, &self.dir, names, chosen.is_empty()).await?;
            let mut revoked = Vec::new();
            for filed in chosen {
                let der = filed.certificate.der.to_vec();
                let reply = connection.operator().revoke_certificate(der).await;
                let reply = reply.map_err(|error| connection.failed(&error))?;
                revoked.extend(reply.revoked.map(Row::from));
                if self.dir.is_dir()
                    && let Err(failure) = certificates::note_revoked(&self.dir, &filed)
                {
                    call.console.note(format_args!("the certificate is revoked, but this could not be recorded locally: {failure}"));
                }
            }
            show(call, Report { revoked, names }, "Nothing was revoked.")
        })
    }

    /// Some were revoked by their file, and that was not in the directory.
    fn tell_missing(&self, call: &Call, chosen: &[Filed]) -> Result<(), Failure> {
        let mut missing = certificates::revoked(&self.dir)?;
        for filed in chosen {
            missing.remove(&filed.certificate.fingerprint.to_string());
        }
        for fingerprint in missing {
            call.console.note(format_args!(
                "{fingerprint} was revoked from a file that is not in this directory; revoke that file again"
            ));
        }
        Ok(())
    }

    fn chosen(&self) -> Result<Vec<Filed>, Failure> {
        let Some(which) = &self.which else {
            let mut filed = certificates::all(&self.dir)?;
            filed.retain(|filed| filed.revoked);
            return Ok(filed);
        };
        if which.is_file() && !self.superseded {
            let name = which.display().to_string();
            return Ok(vec![certificates::read(which, name, false)?]);
        }
        let name = input::escape_name(&which.to_string_lossy());
        let mut filed = certificates::all(&self.dir)?;
        filed.retain(|filed| filed.name == name && (filed.superseded || !self.superseded));
        if filed.is_empty() {
            let what = if self.superseded { "replaced certificate of" } else { "certificate" };
            return Err(Failure::usage(format!(
                "there is no {what} {name} in {}",
                self.dir.display()
            ))
            .next("see `trine pki list --all` for the names, or give the certificate's file"));
        }
        Ok(filed)
    }

    /// What revoking this one would cut off, if that is more than its holder.
    async fn consequence(
        &self,
        filed: &Filed,
        chosen: &[Filed],
        own: Option<Fingerprint>,
        connection: &Connection,
    ) -> Result<Option<String>, Failure> {
        let fingerprint = filed.certificate.fingerprint;
        let Ok(identity) = &filed.certificate.identity else { return Ok(None) };
        match identity.role() {
            Role::Application | Role::Viewer | Role::Backup => Ok(None),
            Role::Operator if own == Some(fingerprint) => Ok(Some(format!(
                "{identity} is the identity this command uses: you will no longer be able to use this certificate"
            ))),
            Role::Operator => {
                let known = self.dir.is_dir() && {
                    let others = certificates::all(&self.dir)?;
                    others.iter().any(|other| {
                        let is_operator = other
                            .certificate
                            .identity
                            .as_ref()
                            .is_ok_and(|identity| identity.role() == Role::Operator);
                        is_operator
                            && !chosen.iter().any(|one| one.certificate == other.certificate)
                    })
                };
                let is_last = own.is_none() && !known;
                Ok(is_last.then(|| {
                    format!(
                        "no other operator's certificate is known here: if {identity} is the last, nobody can run the cluster until another is issued"
                    )
                }))
            }
            Role::Peer => {
                let shows = shown_by(identity, fingerprint, connection).await?;
                let what = match shows {
                    Some(false) => return Ok(None),
                    Some(true) => "currently uses this certificate",
                    None => "is unreachable and may use this certificate",
                };
                Ok(Some(format!(
                    "{} {what}: the other nodes will reject it, and the cluster will run without it (first renew and install its certificate, then revoke with --superseded)",
                    identity.name()
                )))
            }
        }
    }
}

/// Whether that node shows that certificate; `None` if it cannot be asked.
async fn shown_by(
    identity: &pki::Identity,
    fingerprint: Fingerprint,
    connection: &Connection,
) -> Result<Option<bool>, Failure> {
    let status = connection.operator().status_without_licenses().await;
    let status = status.map_err(|error| connection.unread(&error))?;
    let Some(node) = status.nodes.into_iter().find(|node| Some(node.id) == identity.node_id())
    else {
        return Ok(Some(false));
    };
    let Ok(endpoint) = Endpoint::parse(&node.client_address) else { return Ok(None) };
    let said = connection.operator().at(endpoint).node_status().await.ok();
    let fingerprint = fingerprint.to_string();
    Ok(said.map(|said| said.certificates.iter().any(|one| one.fingerprint == fingerprint)))
}

fn confirm(call: &Call, consequences: &[String]) -> Result<(), Failure> {
    let question = format!("{}.\nRevoke anyway?", consequences.join("; "));
    call.console.confirm(&question, "add --yes to confirm")
}

fn show(call: &Call, report: Report, none: &str) -> Result<Exit, Failure> {
    call.console.result(&report, |page| {
        report.names.iter().for_each(|name| page.line(name));
        if report.revoked.is_empty() {
            if report.names.is_empty() {
                page.line(none);
            }
            return;
        }
        let row = |row: &Row| {
            vec![
                row.subject.clone(),
                row.expires.clone(),
                row.revoked_by.clone(),
                row.fingerprint[..row.fingerprint.len().min(16)].to_owned(),
            ]
        };
        page.table(
            &["revoked", "would expire", "revoked by", "fingerprint"],
            report.revoked.iter().map(row),
        );
    })?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pki::{Authority, UnixTime, Validity};

    use super::*;

    /// A node goes by its own clock or the cluster's date, and either may be behind.
    #[test]
    fn a_name_means_its_expired_certificates_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let long_ago = UnixTime::since_unix_epoch(Duration::from_secs(1_000_000));
        let validity = Validity::starting(long_ago, Duration::from_secs(60));
        let authority = Authority::create("Acme", validity).expect("an authority");
        let issued = authority.issue_application("robot", validity).expect("issued");
        let file = dir.path().join("application-robot.pem");
        std::fs::write(file, issued.certificate_pem).expect("written");
        let chosen = |which: &str| {
            let (which, dir) = (Some(which.into()), dir.path().to_owned());
            Revoke { which, superseded: false, again: false, dir, yes: false }.chosen()
        };
        let names = chosen("application-robot").expect("something to revoke").into_iter();
        assert_eq!(names.map(|filed| filed.name).collect::<Vec<_>>(), ["application-robot"]);
        assert!(chosen("application-press").is_err());
    }
}
