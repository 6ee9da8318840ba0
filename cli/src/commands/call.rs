//! `trine call`: runs a remote function under a seat.

use std::io::Read;
use std::path::PathBuf;

use admin::connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files;
use launcher::checkout::Product;
use launcher::connect::{Pinned, connect};
use serde::Serialize;
use trine_activation::{FUNCTION_BYTES_MAX, File};
use trine_client::Reason;

use super::{Call, local};

/// Run a function of a product at the vendor's portal
///
/// Takes a seat, sends the input, writes the output to stdout, and releases the seat.
/// Input and output have at most 1 MiB each.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  echo hello | trine call cad-pro reverse --input - --vendor-root vendor.root
  trine call cad-pro mesh --input part.step --vendor-root vendor.root --portal portal.example.com")]
#[command(mut_arg("vendor_root", |arg| arg.required(true)))]
pub struct CallFunction {
    /// The product, as NAME[@VERSION][:COUNT]
    product: Product,
    /// The function's name
    function: String,
    /// File with the input; - is stdin [default: no input]
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// The vendor's portal [default: the one that you signed in to]
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL")]
    portal: Option<String>,
    /// PEM file with the portal's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TRINE_PORTAL_CA")]
    portal_ca: Option<PathBuf>,
    #[command(flatten)]
    pinned: Pinned,
}

/// `trine call --json`
#[derive(Serialize)]
struct Called {
    /// In base64.
    output: File,
}

impl CallFunction {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let portal =
            self.portal.as_ref().map(|it| local::open_portal(it, self.portal_ca.as_deref()));
        let (portal, input) = (portal.transpose()?, self.input()?);
        let output = connection::block_on(async {
            let products = std::slice::from_ref(&self.product);
            let connection = connect(call, &self.pinned, products, &[]).await?;
            let Product { name, version, count } = &self.product;
            let mut request = connection.client.acquire(name).count(count.unwrap_or(1));
            if let Some(version) = version {
                request = request.version(version);
            }
            let seat = request.send().await.map_err(|error| connection.not_acquired(&error))?;
            let output = tokio::select! {
                output = seat.call(portal.as_ref(), &self.function, &input) => {
                    output.map_err(|error| match error.reason() {
                        Reason::PortalUnavailable => local::failed(error),
                        _ => connection.unread(&error),
                    })
                }
                signal = connection::interrupted() => {
                    signal.and_then(|signal| Err(Failure::signalled(signal, "canceled")))
                }
            };
            // If this fails, the seat ends with its TTL.
            let _ = seat.release().await;
            output
        })?;
        if call.console.json() {
            call.console.result(&Called { output: File(output) }, |_| ())?;
        } else {
            call.console.raw(&output)?;
        }
        Ok(Exit::Done)
    }

    fn input(&self) -> Result<Vec<u8>, Failure> {
        let (mut input, limit) = (Vec::new(), FUNCTION_BYTES_MAX as u64);
        match &self.input {
            Some(path) if path.as_os_str() == "-" => {
                let read = std::io::stdin().take(limit + 1).read_to_end(&mut input);
                read.map_err(|error| Failure::reading("input", path, &error))?;
            }
            Some(path) => input = files::read_raw("input", path, limit)?,
            None => {}
        }
        Ok(input)
    }
}
