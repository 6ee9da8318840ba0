//! `trine license install`: one license or many, and whether they serve.

use std::path::PathBuf;

use admin::connection::Connection;
use admin::installed::Installed;
use admin::summary;
use admin::terminal::Page;
use clap::Args;
use common::detail::Detail;
use common::exit::Exit;
use common::failure::Failure;
use license::bundle;
use license::package::Package;
use serde_json::json;
use trine_client::CallError;

use super::{Call, batch};

/// Install or update licenses
///
/// A license that is refused does not hold up the others in the file. After an interruption,
/// run the command again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license install cad-pro.license")]
pub(super) struct Install {
    /// The vendor's file, with one license or up to 100,000
    file: PathBuf,
}

impl Install {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let file = vendor::file::read("license package", &self.file)?;
        let packages = bundle::split(&file)
            .map_err(|why| Failure::usage(format!("{}: {why}", self.file.display())))?;
        let numbered: Vec<_> = (1..).zip(packages).collect();
        let install = async |&(number, package): &(usize, &[u8])| match connection
            .operator()
            .install_license(package.to_vec())
            .await
        {
            Ok(reply) => Ok((reply.license, reply.serial)),
            Err(error) => Err((not_installed(connection, &error), name(number, package))),
        };
        let batch = batch::run(call, "Installing", &numbered, install).await;
        batch.check("installed")?;
        let is_bundle = file.starts_with(bundle::MAGIC);
        let done = match &batch.done[..] {
            [(id, serial)] if !is_bundle => format!("License {id} serial {serial} is installed"),
            all => format!("{0} of {0} licenses are installed", all.len()),
        };
        let licenses = Installed::await_all(call, connection, &batch.done).await;
        let licenses = licenses.map_err(|it| it.after(&done.replace("License", "license")))?;
        if is_bundle {
            call.console.result(&json!({ "licenses": licenses }), |page| {
                page.line(&done);
                show(&licenses, page);
            })?;
        } else {
            call.console.result(&licenses[0], |page| {
                page.line(&done);
                page.line(match &licenses[0].reason {
                    None => "and serves".to_owned(),
                    Some(reason) => format!("and does not serve: {reason}"),
                });
            })?;
        }
        Ok(Exit::Done)
    }
}

fn name(number: usize, package: &[u8]) -> String {
    match Package::decode(package).as_ref().map(Package::claimed_terms) {
        Ok(terms) => format!("{} ({})", terms.display_name(), terms.license),
        Err(_) => format!("license {number} in the file"),
    }
}

fn not_installed(connection: &Connection, error: &CallError) -> Failure {
    let failure = connection.failed(error);
    // A vendor who simply issues again would get past this refusal, with outdated terms.
    if failure.has(Detail::SerialNotNewer) {
        return failure.next(
            "if this file is new, the vendor's records lack your license; send them the file from `trine license receipt` for `trine vendor recover`",
        );
    }
    failure
}

fn show(licenses: &[Installed], page: &mut Page) {
    if licenses.len() <= summary::ROWS_MAX {
        let rows = licenses.iter().map(|it| {
            let status = it.reason.clone().unwrap_or_else(|| "serves".to_owned());
            vec![it.product.clone(), it.license.clone(), it.serial.to_string(), status]
        });
        return page.table(&["product", "license", "serial", "status"], rows);
    }
    let serving = licenses.iter().filter(|it| it.serving).count();
    page.line(format_args!("{serving} serve; see `trine license list`"));
    let others = licenses.iter().filter_map(|it| Some((it.reason.clone()?, it.product.clone())));
    summary::lines(others).iter().for_each(|line| page.line(line));
}
