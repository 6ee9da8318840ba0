//! `trine license install` for a file with several licenses.

use admin::connection::Connection;
use common::exit::Exit;
use common::failure::Failure;
use license::package::Package;
use serde_json::json;

use super::{Call, Installed, not_installed, warn_of_surplus};

/// Installs each package. One that is refused does not hold up the others.
pub(super) async fn install(
    call: &Call,
    connection: &Connection,
    packages: &[Package],
) -> Result<Exit, Failure> {
    let (mut accepted, mut failed) = (Vec::new(), None);
    for package in packages {
        let product = package.claimed_terms().display_name();
        match connection.operator().install_license(package.encode()).await {
            Ok(reply) => accepted.push((product, reply)),
            Err(error) => {
                let failure = not_installed(connection, &error);
                call.console.progress(format_args!("{product}: {}", failure.message()));
                if failed.insert(failure).exit() != Exit::Refused {
                    break;
                }
            }
        }
    }
    let done = format!("{} of {} licenses are installed", accepted.len(), packages.len());
    if let Some(failure) = failed {
        return Err(failure.after(&done));
    }
    let (mut licenses, mut rows) = (Vec::new(), Vec::new());
    for (product, reply) in accepted {
        let outcome = Installed::await_outcome(connection, reply.license, reply.serial).await;
        let installed = outcome.map_err(|failure| failure.after(&done))?;
        warn_of_surplus(call, connection, &installed.license).await;
        let status = installed.reason.clone().unwrap_or_else(|| "serves".to_owned());
        rows.push(vec![product, installed.license.clone(), installed.serial.to_string(), status]);
        licenses.push(installed);
    }
    call.console.result(&json!({ "licenses": licenses }), |page| {
        page.line(&done);
        page.table(&["product", "license", "serial", "status"], rows);
    })?;
    Ok(Exit::Done)
}
