//! `trine pki request`: a key and a signing request for a company's CA.

use std::path::PathBuf;

use admin::certificates::{self, PemFile};
use clap::{Args, ValueEnum};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use pki::{Identity, Profile, Role};
use serde::Serialize;

use super::Call;

/// Write a key and a certificate signing request for your company's CA
///
/// Writes NAME.key, NAME.csr, and NAME.ext with the same extensions for
/// `openssl x509 -req -extfile`. An existing key is kept and used: repeat the command
/// to renew, or put an RSA key there first if your CA requires one.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki request node 1 --san licenses.acme.example
  trine pki request operator alice
  trine pki request application render-farm
  trine pki request enroller --dir pki")]
pub(super) struct Request {
    /// What the certificate is for
    role: Kind,
    /// The node's id, or the holder's name
    name: Option<String>,
    /// A DNS name or IP address of the node; may be repeated [default: those in node-ID.pem]
    #[arg(long, value_name = "HOST")]
    san: Vec<String>,
    /// Where to write the files
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Node,
    Operator,
    Application,
    Viewer,
    Backup,
    Enroller,
}

/// `trine pki request --json`
#[derive(Debug, Serialize)]
struct Requested {
    /// `trine://ROLE/NAME`.
    identity: String,
    key: PathBuf,
    /// PKCS#10, PEM.
    request: PathBuf,
    /// In OpenSSL's configuration format.
    extensions: PathBuf,
    /// Where the signed certificate belongs.
    certificate: PathBuf,
}

impl Request {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let stem = self.stem()?;
        let [key, request, extensions, certificate] =
            ["key", "csr", "ext", "pem"].map(|ending| self.dir.join(format!("{stem}.{ending}")));
        let hosts = match certificates::read(&certificate, stem.clone(), false) {
            Ok(old) if self.san.is_empty() => old.certificate.hosts,
            _ => self.san,
        };
        let profile = profile(&stem, &hosts)?;
        let old_key = key.exists().then(|| PemFile::read("key", &key)).transpose()?;
        let made = profile.request(old_key.as_ref().map(PemFile::pem)).map_err(Failure::usage)?;
        if old_key.is_none() {
            files::private_dir("directory", &self.dir)?;
            files::ignore_keys_in_git(&self.dir)?;
            files::write(
                "key",
                &key,
                made.key_pem.as_bytes(),
                Access::Secret,
                Existing::forced(false),
            )?;
        }
        for (path, text) in [(&request, made.request_pem), (&extensions, made.openssl_extensions)] {
            files::write("request", path, text.as_bytes(), Access::Shared, Existing::Replace)?;
        }
        let done = Requested { identity: profile.uri(), key, request, extensions, certificate };
        call.console.result(&done, |page| {
            let age = if old_key.is_some() { "unchanged" } else { "new" };
            page.line(format_args!("Signing request for {}", done.identity));
            page.facts(&[
                ("request", done.request.display().to_string()),
                ("extensions", done.extensions.display().to_string()),
                ("key", format!("{}  ({age}; keep secret)", done.key.display())),
            ]);
            page.line(format_args!(
                "Have your CA sign it, save the certificate as {}, and run `trine pki check`.",
                done.certificate.display()
            ));
        })?;
        Ok(Exit::Done)
    }

    /// The name of the files, without their ending.
    fn stem(&self) -> Result<String, Failure> {
        if self.role != Kind::Node && !self.san.is_empty() {
            return Err(Failure::usage("--san is only for nodes"));
        }
        match (self.role, &self.name) {
            (Kind::Node, Some(id)) => Ok(format!("node-{id}")),
            (Kind::Operator, Some(name)) => Ok(format!("operator-{name}")),
            (Kind::Application, Some(name)) => Ok(format!("application-{name}")),
            (Kind::Viewer, Some(name)) => Ok(format!("viewer-{name}")),
            (Kind::Backup, Some(name)) => Ok(format!("backup-{name}")),
            (Kind::Enroller, None) => Ok("enroller".to_owned()),
            (Kind::Enroller, Some(_)) => Err(Failure::usage("an enroller takes no name")),
            (_, None) => Err(Failure::usage("the id or name is missing").next(
                "for example `trine pki request node 1` or `trine pki request operator alice`",
            )),
        }
    }
}

/// The profile of the certificate whose files are called `stem`.
pub(super) fn profile(stem: &str, hosts: &[String]) -> Result<Profile, Failure> {
    let identity = match stem.split_once('-') {
        Some(("node", _)) => Identity::new(Role::Peer, stem),
        Some(("operator", name)) => Identity::new(Role::Operator, name),
        Some(("application", name)) => Identity::new(Role::Application, name),
        Some(("viewer", name)) => Identity::new(Role::Viewer, name),
        Some(("backup", name)) => Identity::new(Role::Backup, name),
        None if stem == "enroller" => return Ok(Profile::enroller()),
        _ => {
            return Err(Failure::usage(format!(
                "{stem:?} is not one of node-ID, operator-NAME, application-NAME, viewer-NAME, \
                 backup-NAME and enroller"
            )));
        }
    };
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    Profile::new(&identity.map_err(Failure::usage)?, &hosts).map_err(Failure::usage)
}
