//! `trine local`: node-locked licenses, which need no server.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use admin::roots::read_root;
use admin::{connection, hints};
use clap::{Args, Subcommand};
use common::dates::{show_date, show_end};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use common::text::visible;
use license::addendum::show_pairs;
use license::local::ANSWER_BYTES_MAX;
use license::product::WallTime;
use serde_json::{Value, json};
use trine_client::local::{License, Portal, Store};
use trine_client::{CallError, Reason};
use vendor::directory::FILE_BYTES_MAX;

use super::Call;

/// Manage node-locked licenses, which need no server
///
/// `trine run` and programs that use a Trine library find them before they ask a server.
/// They are saved in TRINE_LOCAL_DIR; by default in /var/lib/trine-local if that exists,
/// else in ~/.local/share/trine/local.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine local activate 7K3QM-X9D2B-4HT8N-WC5RA-PF6ZE --portal https://portal.example.com
  trine local status
  trine local request --vendor-root vendor.root -o laptop.request    # without a network")]
pub struct Local {
    #[command(subcommand)]
    action: Action,
    /// Use the removable drive that is mounted here, instead of this machine
    #[arg(long, value_name = "DIR", global = true)]
    drive: Option<PathBuf>,
    /// Use the directory that all users read, and create it; for an installer that runs as root
    #[arg(long, global = true, conflicts_with = "drive")]
    all_users: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Redeem a ticket at the vendor's portal
    ///
    /// Repeating it on the same machine uses no further activation, even after a reinstallation.
    #[command(after_help = "\
Examples:
  trine local activate 7K3QM-X9D2B-4HT8N-WC5RA-PF6ZE --portal https://portal.example.com
  trine local activate \"$TICKET\" --portal https://portal.example.com --drive /media/stick")]
    Activate {
        /// The ticket's code
        #[arg(env = "TRINE_TICKET", hide_env_values = true)]
        ticket: String,
        /// If the ticket has no place left, free this lost machine; that uses one of its moves
        #[arg(long, value_name = "MACHINE", num_args = 0..=1, require_equals = true, default_missing_value = "")]
        replace: Option<String>,
        #[command(flatten)]
        portal: FirstPortal,
    },
    /// Start a product's public trial, which needs no ticket
    ///
    /// A machine gets one trial. Repeating the command continues it.
    #[command(
        after_help = "Examples:\n  trine local trial cad-pro --portal https://portal.example.com"
    )]
    Trial {
        /// The product
        product: String,
        /// Your email address, for the vendor
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        #[command(flatten)]
        portal: FirstPortal,
    },
    /// List the licenses, and why any does not serve
    #[command(after_help = "Examples:\n  trine local status")]
    Status,
    /// Fetch renewals and revocations, and start the next contact interval
    ///
    /// It also repairs the effect of a clock that was set forward by mistake.
    #[command(after_help = "Examples:\n  trine local sync\n  trine local sync cad-pro")]
    Sync {
        /// Contact only this product's vendor
        product: Option<String>,
        #[command(flatten)]
        portal: OtherPortal,
    },
    /// End a license here, and free its activation for another machine
    #[command(after_help = "\
Examples:
  trine local deactivate cad-pro
  trine local deactivate cad-pro --receipt laptop.receipt    # without a network")]
    Deactivate {
        /// The product, or a license id
        product: String,
        /// Write a receipt for the vendor instead of contacting the portal
        #[arg(long, value_name = "FILE", conflicts_with = "portal")]
        receipt: Option<PathBuf>,
        #[command(flatten)]
        portal: OtherPortal,
        #[command(flatten)]
        output: Output,
    },
    /// Write a request for the vendor, on a machine without a network
    ///
    /// The answer activates or updates this machine's licenses, and counts as a contact.
    #[command(after_help = "\
Examples:
  trine local request --vendor-root vendor.root -o laptop.request")]
    Request {
        /// The vendor's root file
        #[arg(long, value_name = "FILE")]
        vendor_root: PathBuf,
        /// Where to write the request
        #[arg(short, long, value_name = "FILE", default_value = "machine.request")]
        out: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Start ten days of emergency mode, if the vendor allows it
    ///
    /// Lifts the license's seat limit, end date, usage period and contact interval. It needs no
    /// network and cannot be stopped. Repeating the command meanwhile changes nothing.
    #[command(after_help = "Examples:\n  trine local emergency cad-pro --yes")]
    Emergency {
        /// The product, or a license id
        product: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Install the vendor's answer to a request
    #[command(after_help = "Examples:\n  trine local install cad-pro.license")]
    Install {
        /// The file from the vendor or its portal
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct FirstPortal {
    /// The vendor's portal; HTTPS, except on loopback
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL")]
    portal: String,
    /// PEM file with the portal's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TRINE_PORTAL_CA")]
    portal_ca: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct OtherPortal {
    /// The vendor's portal [default: the one that was last used]
    #[arg(long, value_name = "URL")]
    portal: Option<String>,
    /// PEM file with that portal's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "portal")]
    portal_ca: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Output {
    /// Write the file as text, for pasting into mail
    #[arg(long)]
    armor: bool,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

impl Local {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let store = match &self.drive {
            Some(mount) => Store::on_drive(mount),
            None if self.all_users => Store::for_all_users(),
            None => Store::from_env().map_err(failed)?,
        };
        let licenses = match self.action {
            Action::Trial { product, email, portal: FirstPortal { portal, portal_ca } } => {
                let portal = open_portal(&portal, portal_ca.as_deref())?;
                connection::runtime()?.block_on(store.start_trial(
                    &product,
                    email.as_deref(),
                    &portal,
                ))
            }
            Action::Activate { ticket, replace, portal: FirstPortal { portal, portal_ca } } => {
                let portal = open_portal(&portal, portal_ca.as_deref())?;
                connection::runtime()?.block_on(async {
                    match replace.as_deref() {
                        None => store.activate(&ticket, &portal).await,
                        lost => store.replace_machine(&ticket, lost, &portal).await,
                    }
                })
            }
            Action::Emergency { product, yes } => {
                if !yes {
                    let question = "Emergency mode lasts ten days and cannot be stopped. Start it?";
                    call.console.confirm(question, "add --yes to confirm")?;
                }
                store.start_emergency(&product)
            }
            Action::Status => Ok(store.status()),
            Action::Sync { product, portal } => {
                let portal = portal.open()?;
                connection::runtime()?.block_on(store.sync(product.as_deref(), portal.as_ref()))
            }
            Action::Install { file } => {
                store.install(&files::read_raw("license file", &file, 2 * ANSWER_BYTES_MAX)?)
            }
            Action::Deactivate { product, receipt, portal, output } => {
                if let Some(path) = &receipt {
                    output.write("receipt", path, || store.deactivate_offline(&product))?;
                } else {
                    let portal = portal.open()?;
                    let deactivated = store.deactivate(&product, portal.as_ref());
                    connection::runtime()?.block_on(deactivated).map_err(failed)?;
                }
                let result = json!({ "product": product, "deactivated": true, "receipt": receipt.as_deref().map(Path::to_string_lossy) });
                call.console.result(&result, |page| {
                    page.line(format_args!("Deactivated {product}"));
                    if let Some(path) = &receipt {
                        page.line(format_args!("Send {} to the vendor.", path.display()));
                    }
                })?;
                return Ok(Exit::Done);
            }
            Action::Request { vendor_root, out, output } => {
                let root = read_root(&vendor_root)?;
                output.write("request", &out, || store.request(&root))?;
                call.console.result(&json!({ "request": out.to_string_lossy() }), |page| {
                    page.line(format_args!(
                        "Send {} to {}, then run `trine local install` with the answer.",
                        out.display(),
                        visible(&root.name)
                    ));
                })?;
                return Ok(Exit::Done);
            }
        };
        show(call, &licenses.map_err(failed)?)?;
        Ok(Exit::Done)
    }
}

impl OtherPortal {
    fn open(&self) -> Result<Option<Portal>, Failure> {
        self.portal.as_ref().map(|url| open_portal(url, self.portal_ca.as_deref())).transpose()
    }
}

pub(super) fn open_portal(url: &str, ca: Option<&Path>) -> Result<Portal, Failure> {
    let Some(path) = ca else { return Ok(Portal::new(url)) };
    Ok(Portal::new(url).ca(&input::to_pem(&files::read_raw("CA file", path, FILE_BYTES_MAX)?)))
}

impl Output {
    /// Checks the path first, because `make` may end a license.
    fn write(
        &self,
        what: &str,
        path: &Path,
        make: impl FnOnce() -> Result<Vec<u8>, CallError>,
    ) -> Result<(), Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new(what, path, existing)?;
        tempfile::tempfile_in(files::parent(path))
            .map_err(|error| Failure::writing(what, path, &error))?;
        let file = files::armored_if(self.armor, &make().map_err(failed)?);
        files::write(what, path, &file, Access::Shared, existing)
            .map_err(|failure| failure.or("repeat the command with another path"))
    }
}

fn show(call: &Call, licenses: &[License]) -> Result<(), Failure> {
    let listed: Vec<_> = licenses.iter().map(to_json).collect();
    call.console.result(&json!({ "licenses": listed }), |page| {
        if licenses.is_empty() {
            return page.line("No node-locked license. To get one: trine local activate");
        }
        let readable = licenses.iter().filter(|license| !license.product.is_empty());
        let columns = ["product", "vendor", "license", "in use", "ends", "sync by", "notes"];
        page.table(&columns, readable.map(row));
        let mut problems: Vec<_> = licenses.iter().filter_map(|it| it.problem.as_ref()).collect();
        problems.dedup();
        for problem in problems {
            page.line(visible(&problem.text()));
            let command =
                hints::command(&Failure::refused(problem.reason.as_str(), &problem.message));
            if let Some(command) = command.filter(|it| !it.contains("local status")) {
                page.line(format_args!("  {command}"));
            }
        }
    })
}

fn row(license: &License) -> Vec<String> {
    let seats = license.seats.map_or("unlimited".to_owned(), |seats| seats.to_string());
    let date = |time: Option<SystemTime>| time.map(wall).map_or("never".to_owned(), show_end);
    let notes = [
        license.problem.as_ref().map(|problem| problem.code().to_owned()),
        (!license.licensee.is_empty())
            .then(|| format!("licensed to {}", visible(&license.licensee))),
        (!license.fields.is_empty()).then(|| visible(&show_pairs(&license.fields))),
        license.trial.then(|| "trial".to_owned()),
        license.emergency_end.map(|end| format!("emergency mode until {}", show_end(wall(end)))),
        license.units_left.map(|left| format!("{left} units left")),
        license.on_drive.then(|| "on a drive".to_owned()),
        license.tpm.then(|| "TPM".to_owned()),
    ];
    let is_unstarted = license.trial && license.end.is_none();
    vec![
        visible(&license.product),
        visible(&license.vendor),
        license.license.clone(),
        format!("{} of {seats}", license.seats_used),
        if is_unstarted { "not started".to_owned() } else { date(license.end) },
        license.contact_due.map(wall).map_or("-".to_owned(), show_end),
        notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
    ]
}

fn to_json(license: &License) -> Value {
    json!({
        "product": license.product,
        "license": license.license,
        "vendor": license.vendor,
        "licensee": license.licensee,
        "fields": license.fields,
        "valid_through": license.valid_through(),
        "seats": license.seats,
        "seats_used": license.seats_used,
        "units_left": license.units_left,
        "ends": license.end.map(wall).map(show_date),
        "contact_due": license.contact_due.map(wall).map(show_date),
        "trial": license.trial,
        "emergency_end": license.emergency_end.map(wall).map(show_date),
        "emergencies_left": license.emergencies_left,
        "on_drive": license.on_drive,
        "tpm": license.tpm,
        "file": license.file.to_string_lossy(),
        "reason": license.problem.as_ref().map(|problem| problem.reason.as_str()),
        "code": license.problem.as_ref().map(|problem| problem.code()),
        "problem": license.problem.as_ref().map(|problem| problem.text()),
    })
}

fn wall(time: SystemTime) -> WallTime {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(since_epoch.as_millis().try_into().unwrap_or(i64::MAX))
}

pub(super) fn failed(error: CallError) -> Failure {
    let (reason, message) = (error.reason(), &error.failure().message);
    match reason {
        Reason::Invalid => Failure::usage(message),
        _ if reason.is_not_allowed() => Failure::not_allowed(reason.as_str(), message),
        _ if reason.is_outage() => Failure::unreachable(reason.as_str(), message),
        Reason::PortalUnavailable => Failure::unreachable(reason.as_str(), message),
        Reason::LocalStore => Failure::refused(reason.as_str(), message).with_exit(Exit::Failed),
        _ => Failure::refused(reason.as_str(), message),
    }
}
