//! `trine pki`: a small cluster CA and the certificates it signs.

mod autorenew;
mod check;
mod enroll;
mod list;
mod renew;
mod request;
mod revoke;

use std::path::{Path, PathBuf};

use admin::authority::{
    DAYS_MAX, create_authority, days_parser, issue, open_authority, unix_time, validity, write_pair,
};
use admin::certificates;
use admin::terminal::Tone;
use admin::world::World;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use common::files::Existing;
use pki::{Authority, Identity, Profile, Role};
use plan::PlanDir;
use serde::Serialize;

use super::Call;

/// Create a cluster CA and issue, renew and revoke certificates
///
/// Nodes, operators and applications authenticate with certificates from one cluster
/// CA. These commands keep a small CA in a directory; keys are readable by their owner
/// only. With your company's CA, use `trine pki request` and `trine pki check` instead;
/// Trine does not need that CA's key.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki init --dir pki --name \"ACME Trine CA\"
  trine pki issue node 1 --dir pki --san node1.acme.example --san 10.0.0.11
  trine pki issue application render-farm --dir pki
  trine pki issue operator alice --dir pki --days 90
  trine pki list --dir pki --expiring-within 30d
  trine pki renew --dir pki --expiring-within 30d
  trine pki revoke operator-alice --dir pki")]
pub struct Pki {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Init(Init),
    Issue(Issue),
    Request(request::Request),
    Check(check::Check),
    Enroll(enroll::Enroll),
    List(list::List),
    Renew(renew::Renew),
    Autorenew(autorenew::Autorenew),
    Revoke(revoke::Revoke),
    Revoked(revoke::Revoked),
}

/// Create the cluster CA: ca.pem (public) and ca.key (secret)
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki init
  trine pki init --dir /secure/pki --name \"ACME Trine CA\" --days 3650")]
struct Init {
    #[command(flatten)]
    place: Place,
    /// The CA's name, shown in its certificate
    #[arg(long, default_value = "Trine cluster CA")]
    name: String,
    /// How long the CA is valid
    #[arg(long, default_value_t = DAYS_MAX, value_parser = days_parser())]
    days: u32,
}

/// Issue one certificate and its key
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki issue node 1 --san node1.acme.example --san 10.0.0.11
  trine pki issue application render-farm
  trine pki issue operator alice --days 90")]
struct Issue {
    #[command(subcommand)]
    whom: Whom,
}

#[derive(Debug, Subcommand)]
enum Whom {
    /// For a server of the cluster: writes node-ID.pem and node-ID.key
    #[command(after_help = "\
Examples:
  trine pki issue node 1 --san node1.acme.example --san 10.0.0.11")]
    Node {
        /// The node's id, as in its configuration
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// A DNS name or IP address of the node; may be repeated
        #[arg(long, value_name = "HOST")]
        san: Vec<String>,
        #[command(flatten)]
        terms: IssueTerms,
    },
    /// For a program that takes seats: writes application-NAME.pem and .key
    #[command(after_help = "\
Examples:
  trine pki issue application render-farm --days 365")]
    Application {
        /// Its name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
        name: String,
        #[command(flatten)]
        terms: IssueTerms,
    },
    /// For a person or tool that runs the cluster: writes operator-NAME.pem and .key
    #[command(after_help = "\
Examples:
  trine pki issue operator alice --days 90")]
    Operator {
        /// Its name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
        name: String,
        #[command(flatten)]
        terms: IssueTerms,
    },
    /// For a monitor that only reads: writes viewer-NAME.pem and .key
    #[command(after_help = "\
Examples:
  trine pki issue viewer grafana")]
    Viewer {
        /// Its name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
        name: String,
        #[command(flatten)]
        terms: IssueTerms,
    },
    /// For a job that only takes backups: writes backup-NAME.pem and .key
    #[command(after_help = "\
Examples:
  trine pki issue backup nightly")]
    Backup {
        /// Its name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
        name: String,
        #[command(flatten)]
        terms: IssueTerms,
    },
    /// For enrolling nodes without ca.key: writes enroller.pem and .key
    #[command(after_help = "\
Examples:
  trine pki issue enroller")]
    Enroller(Place),
}

#[derive(Debug, Args)]
struct IssueTerms {
    /// How long it is valid [default: as long as the CA, or the --days of its plan]
    #[arg(long, value_parser = days_parser())]
    days: Option<u32>,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, Args)]
struct Place {
    /// The CA's directory
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

/// `trine pki … --json`
#[derive(Debug, Serialize)]
struct Written {
    /// `authority`, or whom it speaks for: `trine://ROLE/NAME`.
    identity: String,
    /// Path of the certificate, PEM.
    certificate: PathBuf,
    /// Path of the private key, PEM.
    key: PathBuf,
    /// Its last second, RFC 3339.
    expires: String,
    /// Of the CA, as people compare it everywhere.
    ca_fingerprint: String,
}

impl Pki {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let written = match self.action {
            Action::Init(init) => init.run(&call.world)?,
            Action::Issue(issue) => issue.run(&call.world)?,
            Action::Request(request) => return request.run(call),
            Action::Check(check) => return check.run(call),
            Action::Enroll(enroll) => return enroll.run(call),
            Action::List(list) => return list.run(call),
            Action::Renew(renew) => return renew.run(call),
            Action::Autorenew(renew) => {
                return admin::connection::block_on(renew.run(call));
            }
            Action::Revoke(revoke) => return revoke.run(call),
            Action::Revoked(revoked) => return revoked.run(call),
        };
        call.console.result(&written, |page| {
            let title = format!("Issued {} until {}", written.identity, written.expires);
            let title = page.tone(Tone::Strong, &title);
            page.line(title);
            page.facts(&[
                ("certificate", written.certificate.display().to_string()),
                ("key", format!("{}  (keep secret)", written.key.display())),
                ("CA fingerprint", written.ca_fingerprint.clone()),
            ]);
        })?;
        Ok(Exit::Done)
    }
}

impl Init {
    fn run(self, world: &World) -> Result<Written, Failure> {
        let authority = create_authority(
            &self.place.dir,
            &self.name,
            self.days,
            Existing::forced(self.place.force),
            world,
        )?;
        written(&self.place.dir, "ca", "authority".to_owned(), &authority)
    }
}

impl Issue {
    fn run(self, world: &World) -> Result<Written, Failure> {
        let mut hosts = Vec::new();
        let (identity, terms) = match self.whom {
            Whom::Node { id, san, terms } => {
                hosts = san;
                (Identity::node(id), terms)
            }
            Whom::Application { name, terms } => (Identity::new(Role::Application, &name), terms),
            Whom::Operator { name, terms } => (Identity::new(Role::Operator, &name), terms),
            Whom::Viewer { name, terms } => (Identity::new(Role::Viewer, &name), terms),
            Whom::Backup { name, terms } => (Identity::new(Role::Backup, &name), terms),
            Whom::Enroller(place) => return place.issue_enroller(world),
        };
        let (dir, existing) = (&terms.place.dir, Existing::forced(terms.place.force));
        let identity = identity.map_err(Failure::usage)?;
        let authority = terms.place.open_to_issue(&identity.file_stem())?;
        let validity = validity(&authority, terms.days.unwrap_or(default_days(dir)?), world);
        let files = issue(&authority, dir, &identity, &hosts, validity, existing)?;
        written(dir, &files, identity.to_string(), &authority)
    }
}

impl Place {
    /// Opens the CA, and keeps a certificate that is replaced so that it can be revoked by name.
    fn open_to_issue(&self, stem: &str) -> Result<Authority, Failure> {
        let authority = open_authority(&self.dir)?;
        let replaced = self.dir.join(format!("{stem}.pem"));
        if self.force
            && let Ok(old) = certificates::read(&replaced, stem.to_owned(), false)
        {
            certificates::keep(&self.dir, &old)?;
        }
        Ok(authority)
    }

    fn issue_enroller(&self, world: &World) -> Result<Written, Failure> {
        let (profile, authority) = (Profile::enroller(), self.open_to_issue("enroller")?);
        let validity = validity(&authority, DAYS_MAX, world);
        let issued = authority.issue_for(&profile, validity).map_err(Failure::usage)?;
        write_pair(&self.dir, "enroller", &issued, Existing::forced(self.force))?;
        written(&self.dir, "enroller", profile.uri(), &authority)
    }
}

/// The lifetime of certificates from the CA in `dir`, unless a command names one.
fn default_days(dir: &Path) -> Result<u32, Failure> {
    PlanDir::owning(dir).map_or(Ok(DAYS_MAX), PlanDir::days)
}

fn written(
    dir: &Path,
    stem: &str,
    identity: String,
    authority: &Authority,
) -> Result<Written, Failure> {
    let filed = certificates::read(&dir.join(format!("{stem}.pem")), stem.to_owned(), false)?;
    Ok(Written {
        identity,
        key: dir.join(format!("{stem}.key")),
        expires: show_date(filed.expires()),
        certificate: filed.path,
        ca_fingerprint: license::key::fingerprint(&authority.ca().digest()),
    })
}
