//! `trine pki check`: whether signed certificates have the profile that Trine needs.

use std::path::PathBuf;

use admin::certificates::PemFile;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::key::fingerprint;
use pki::{Ca, UnixTime};
use serde::Serialize;

use super::request::profile;
use super::{Call, unix_time};

/// Check signed certificates before installing them
///
/// Checks each NAME.pem against NAME.key and ca.pem: names, usages, algorithms, dates
/// and chain. All must be under one cluster CA. Exit code 2 if any would fail.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki check --dir pki
  trine pki check node-1 enroller")]
pub(super) struct Check {
    /// File names without the ending [default: every certificate whose key is there]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// The directory with ca.pem, the certificates and their keys
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
}

/// `trine pki check --json`
#[derive(Debug, Serialize)]
struct Checked {
    /// The names that were checked.
    valid: Vec<String>,
    /// Of the cluster CA, as the vendor compares it.
    ca_fingerprint: String,
}

impl Check {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let ca = PemFile::read("CA certificate", &self.dir.join("ca.pem"))
            .map_err(|failure| failure.next("save the issuing CA's certificate there"))?;
        let names = if self.names.is_empty() { self.all()? } else { self.names.clone() };
        let (mut problems, mut first) = (Vec::new(), None);
        for name in &names {
            match (self.check(&ca, name, unix_time(&call.world)), &first) {
                (Err(failure), _) => problems.push(failure.message().to_owned()),
                (Ok(issuer), None) => first = Some((name.clone(), issuer)),
                (Ok(issuer), Some((other, expected))) if issuer != *expected => {
                    problems.push(format!(
                        "{name} and {other} are from different CAs; have one CA sign both"
                    ));
                }
                (Ok(_), Some(_)) => {}
            }
        }
        problems.dedup();
        if !problems.is_empty() {
            return Err(Failure::usage(problems.join("\n")));
        }
        let (_, issuer) = first.ok_or_else(|| {
            Failure::usage(format!("{} has no keys to check", self.dir.display()))
                .next("make them with `trine pki request`")
        })?;
        let checked = Checked { valid: names, ca_fingerprint: fingerprint(&issuer.digest()) };
        call.console.result(&checked, |page| {
            page.facts(&[
                ("valid", checked.valid.join(", ")),
                ("cluster CA", issuer.name().unwrap_or_default()),
                ("CA fingerprint", checked.ca_fingerprint.clone()),
            ]);
        })?;
        Ok(Exit::Done)
    }

    /// Returns the certificate's cluster CA.
    fn check(&self, ca: &PemFile, name: &str, now: UnixTime) -> Result<Ca, Failure> {
        let profile = profile(name, &[])?;
        let certificate = PemFile::read("certificate", &self.dir.join(format!("{name}.pem")))?;
        let key = PemFile::read("key", &self.dir.join(format!("{name}.key")))?;
        profile.check(ca.pem(), certificate.pem(), key.pem(), now).map_err(Failure::usage)?;
        Ca::nearest(ca.pem(), certificate.pem()).map_err(Failure::usage)
    }

    fn all(&self) -> Result<Vec<String>, Failure> {
        let unreadable = |error| Failure::reading("directory", &self.dir, &error);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.file_name();
            let stem = file.to_str().and_then(|file| file.strip_suffix(".key"));
            names.extend(stem.filter(|stem| profile(stem, &[]).is_ok()).map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }
}
