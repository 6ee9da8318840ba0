//! Manages node-locked licenses. Each call has a background thread of its own.

use std::path::Path;

use trine_client::local::{Portal, Store};
use trine_client::{CallError, Options};

pub use trine_client::local::License;

use crate::{Client, Error, Kind, Result, Task, vendor_root};

const FILE_BYTES_MAX: usize = 16 << 20;
const CA_BYTES_MAX: u64 = 1 << 20;

/// The settings of the calls.
#[derive(Clone, Default)]
pub struct Local {
    portal: Option<String>,
    ca: Option<String>,
    drive: Option<String>,
}

impl Local {
    /// Sets `portal`, `portal_ca` or `drive`.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        match name {
            "portal" => self.portal = Some(value.to_owned()),
            "drive" => self.drive = Some(value.to_owned()),
            "portal_ca" => {
                let file = input::read(Path::new(value), CA_BYTES_MAX).map_err(|error| {
                    let message = format!("portal_ca: cannot read {value}: {error}");
                    Error::new(Kind::Config, "CONFIG", message)
                })?;
                self.ca = Some(input::to_pem(&file));
            }
            _ => {
                return Err(Error::invalid(format!(
                    "unknown option \"{name:.80}\"; use one of portal, portal_ca, drive"
                )));
            }
        }
        Ok(())
    }

    /// Redeems a ticket at the portal.
    pub fn activate(&self, ticket: &str) -> Result<Task<Vec<License>>> {
        let portal = self.portal().ok_or_else(|| Error::invalid("set the portal's address"))?;
        let ticket = ticket.to_owned();
        self.call(|store| async move { store.activate(&ticket, &portal).await })
    }

    /// Lists the licenses.
    pub fn status(&self) -> Result<Task<Vec<License>>> {
        self.call(|store| async move { Ok(store.status()) })
    }

    /// Contacts the vendor of `product`, or all vendors if that is empty.
    pub fn sync(&self, product: &str) -> Result<Task<Vec<License>>> {
        let (product, portal) = ((!product.is_empty()).then(|| product.to_owned()), self.portal());
        self.call(|store| async move { store.sync(product.as_deref(), portal.as_ref()).await })
    }

    /// Ends a license, and tells the portal.
    pub fn deactivate(&self, product: &str) -> Result<Task<()>> {
        let (product, portal) = (product.to_owned(), self.portal());
        self.call(|store| async move { store.deactivate(&product, portal.as_ref()).await })
    }

    /// Makes a request for the vendor of this root file.
    pub fn request(&self, root: &[u8]) -> Result<Task<Vec<u8>>> {
        let root = vendor_root(root)?;
        self.call(|store| async move { store.request(&root) })
    }

    /// Installs the vendor's answer.
    pub fn install(&self, file: &[u8]) -> Result<Task<Vec<License>>> {
        // One byte more than the limit is enough to have it refused.
        let file = file[..file.len().min(FILE_BYTES_MAX + 1)].to_vec();
        self.call(|store| async move { store.install(&file) })
    }

    /// Ends a license, and makes its receipt.
    pub fn deactivate_offline(&self, product: &str) -> Result<Task<Vec<u8>>> {
        let product = product.to_owned();
        self.call(|store| async move { store.deactivate_offline(&product) })
    }

    fn portal(&self) -> Option<Portal> {
        let portal = Portal::new(self.portal.as_ref()?);
        Some(self.ca.iter().fold(portal, |portal, pem| portal.ca(pem)))
    }

    fn call<T: Send + 'static, F>(&self, call: impl FnOnce(Store) -> F) -> Result<Task<T>>
    where
        F: Future<Output = std::result::Result<T, CallError>> + Send + 'static,
    {
        let call =
            call(self.drive.as_ref().map_or_else(Store::from_env, |it| Ok(Store::on_drive(it)))?);
        let client = Client::start(Options::without_server())?;
        let task = client.open()?.1.call(async { Ok(call.await?) });
        // The task owns the thread.
        Ok(task.map(move |value| {
            client.close();
            value
        }))
    }
}
