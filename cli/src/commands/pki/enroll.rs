//! `trine pki enroll`: certificates for nodes' containers.

use std::path::{Path, PathBuf};

use admin::authority::{DAYS_MAX, container_file, days_parser};
use admin::enroll::{self, open_enroller};
use admin::terminal::Tone;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::enrollment::EnrollmentRequest;
use serde::Serialize;
use vendor::directory::FILE_BYTES_MAX;

use super::Call;

/// Sign nodes' enrollment requests
///
/// Compare each fingerprint with the one that `trine node enroll` printed on the node:
/// the vendor relies on the CA to identify the nodes' containers. Writes
/// node-ID.container.pem. Install it on the node at the path in tls.container.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine pki enroll --dir pki node-1.enroll node-2.enroll node-3.enroll")]
pub(super) struct Enroll {
    /// Request files from `trine node enroll`
    #[arg(required = true, value_name = "REQUEST")]
    requests: Vec<PathBuf>,
    /// The directory with ca.pem, and ca.key or enroller.pem and enroller.key
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
    /// How long the certificates are valid, at most as long as their signer
    #[arg(long, default_value_t = DAYS_MAX, value_parser = days_parser())]
    days: u32,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

/// `trine pki enroll --json`
#[derive(Debug, Serialize)]
struct Enrolled {
    /// In the order of the requests.
    containers: Vec<Certified>,
}

#[derive(Debug, Serialize)]
struct Certified {
    /// The node.
    node: u64,
    /// Its container, 130-…
    container: String,
    /// Of the container's key, to compare with the node.
    fingerprint: String,
    /// The certificate and the CA's, PEM.
    certificate: PathBuf,
}

impl Enroll {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let now = call.world.wall_time();
        let enroller = open_enroller(&self.dir, now)?;
        let requests = self.requests.iter().map(|path| read(path));
        let requests = requests.collect::<Result<Vec<_>, _>>()?;
        let existing = Existing::forced(self.force);
        // None is written unless all can be.
        for request in &requests {
            files::must_be_new("certificate", &container_file(&self.dir, request), existing)?;
        }
        let certify = |request: &EnrollmentRequest| {
            let chain = enroll::certify(request, self.days, now, &enroller)?;
            let path = container_file(&self.dir, request);
            files::write("certificate", &path, chain.as_bytes(), Access::Shared, existing)?;
            Ok(Certified {
                node: request.node().0,
                container: request.container().serial().to_string(),
                fingerprint: request.container().key().fingerprint(),
                certificate: path,
            })
        };
        let containers = requests.iter().map(certify).collect::<Result<Vec<_>, Failure>>()?;
        let enrolled = Enrolled { containers };
        call.console.result(&enrolled, |page| {
            let title = page.tone(Tone::Strong, "Certified; compare with the nodes:");
            page.line(title);
            let row = |one: &Certified| {
                vec![
                    format!("node-{}", one.node),
                    one.container.clone(),
                    one.fingerprint.clone(),
                    one.certificate.display().to_string(),
                ]
            };
            page.table(
                &["node", "container", "fingerprint", "certificate"],
                enrolled.containers.iter().map(row),
            );
        })?;
        Ok(Exit::Done)
    }
}

fn read(path: &Path) -> Result<EnrollmentRequest, Failure> {
    let bytes = files::read("enrollment request", path, FILE_BYTES_MAX)?;
    EnrollmentRequest::decode(&bytes)
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}
