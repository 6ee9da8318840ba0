//! `trine vendor`: the vendor's side, offline.

mod bundle;
mod clock_reset;
mod convert;
mod header;
mod inspect;
mod issue;
mod protect;
mod recover;
mod replace_key;
pub(super) mod verify_report;

use std::path::PathBuf;

use admin::terminal::Tone;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use common::files::Existing;
use license::keyfile::Cost;
use license::product::FirmCode;
use serde::Serialize;
use vendor::directory::VendorDir;
use vendor::passphrase::{self, Typing};

use super::Call;

/// Offline vendor tools: create keys, issue licenses, inspect files
///
/// A vendor has two keys, both encrypted under a passphrase: the root key, which
/// certifies the firm key and can then be stored offline, and the firm key, which signs
/// licenses. Customers trust vendor.root, name it in their nodes' configuration, and
/// send a request made by `trine license request` or `trine local request`; the answer
/// works only where the request was made. Nothing here uses the network.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine vendor init --dir acme --name \"ACME Corp\"
  trine vendor issue --dir acme --request customer.request --product cad-pro --seats 50 -o cad-pro.license
  trine vendor inspect cad-pro.license")]
pub struct Vendor {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Init(Init),
    Issue(Box<issue::Issue>),
    Bundle(bundle::Bundle),
    Recover(recover::Recover),
    ReplaceKey(replace_key::ReplaceKey),
    Protect(protect::Protect),
    Inspect(inspect::Inspect),
    Convert(convert::Convert),
    Header(header::Header),
    ClockReset(clock_reset::ClockReset),
    VerifyReport(verify_report::VerifyReport),
}

/// Create a vendor's keys and the trust root for its customers
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine vendor init --dir acme --name \"ACME Corp\"
  TRINE_VENDOR_PASSPHRASE=... trine vendor init --name \"ACME Corp\"")]
struct Init {
    #[command(flatten)]
    place: Place,
    /// The vendor's name, shown to customers: up to 64 bytes
    #[arg(long)]
    name: String,
    /// The vendor's number, part of every license id; give it only to keep an earlier one [default: a
    /// random one]
    #[arg(long, value_name = "CODE")]
    firm: Option<u32>,
    /// Overwrite an existing vendor; its licenses can never be updated again
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Place {
    /// The vendor's directory
    #[arg(long, default_value = "vendor", value_name = "DIR")]
    dir: PathBuf,
    /// File with the passphrase of the keys; else TRINE_VENDOR_PASSPHRASE, else a prompt
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// `trine vendor init --json`
#[derive(Debug, Serialize)]
struct Made {
    /// The vendor's name.
    name: String,
    /// The firm code.
    firm: u32,
    /// Fingerprint of the root key, for customers to compare.
    root_fingerprint: String,
    /// The trust root, for customers.
    root: PathBuf,
    /// The root key, for a safe.
    root_key: PathBuf,
    /// The root's certificate of the firm key.
    firm_certificate: PathBuf,
    /// The firm key.
    firm_key: PathBuf,
}

impl Vendor {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        match self.action {
            Action::Init(init) => init.run(call),
            Action::Issue(issue) => issue.run(call),
            Action::Bundle(bundle) => bundle.run(call),
            Action::Recover(recover) => recover.run(call),
            Action::ReplaceKey(replace) => replace.run(call),
            Action::Protect(protect) => protect.run(call),
            Action::Inspect(inspect) => inspect.run(call),
            Action::Convert(convert) => convert.run(call),
            Action::Header(header) => header.run(call),
            Action::ClockReset(reset) => reset.run(call),
            Action::VerifyReport(verify) => verify.run(call),
        }
    }
}

/// A server cannot have two vendors with one code. This has nine or ten digits, and fits a signed 32-bit
/// integer.
fn random_firm() -> Result<u32, Failure> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(Failure::failed)?;
    Ok(100_000_000 + u32::from_be_bytes(random.expose()) % 1_900_000_000)
}

impl Init {
    fn run(self, call: &Call) -> Result<Exit, Failure> {
        let existing = Existing::forced(self.force);
        let dir = VendorDir::new(&self.place.dir);
        common::files::must_be_new("trust root", &dir.root_file(), existing)?;
        let passphrase = passphrase::find(self.place.passphrase_file.as_deref(), Typing::Twice)?;
        let firm = self.firm.map_or_else(random_firm, Ok)?;
        let vendor =
            dir.create(Cost::Recommended, &self.name, FirmCode(firm), &passphrase, existing)?;
        let made = Made {
            name: self.name,
            firm,
            root_fingerprint: license::key::fingerprint(vendor.certificate().issuer()),
            root: dir.root_file(),
            root_key: dir.root_key(),
            firm_certificate: dir.firm_certificate(),
            firm_key: dir.firm_key(),
        };
        call.console.result(&made, |page| {
            let title = format!("Vendor {} with firm code {}", made.name, made.firm);
            let title = page.tone(Tone::Strong, &title);
            page.line(title);
            page.facts(&[
                ("trust root", format!("{}  (give it to customers)", made.root.display())),
                (
                    "root fingerprint",
                    format!("{}  (give it to them over a separate channel)", made.root_fingerprint),
                ),
                (
                    "root key",
                    format!(
                        "{}  (store it offline; issuing does not need it)",
                        made.root_key.display()
                    ),
                ),
                ("firm key", format!("{}  (signs licenses)", made.firm_key.display())),
                ("firm certificate", made.firm_certificate.display().to_string()),
            ]);
        })?;
        Ok(Exit::Done)
    }
}
