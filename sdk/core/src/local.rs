//! Manages this machine's node-locked licenses and sign-ins. Each call has a background thread of its own.

use std::path::Path;

use trine_client::local::{Portal, Store};
use trine_client::proof::VendorRoot;
use trine_client::sign_in::{self, Pending};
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
    vendor_roots: Vec<VendorRoot>,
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

    /// Pins a root file. The calls then see and change only the licenses of the pinned vendors.
    pub fn add_vendor_root(&mut self, root: &[u8]) -> Result<()> {
        self.vendor_roots.push(vendor_root(root)?);
        Ok(())
    }

    /// Redeems a ticket at the portal.
    pub fn activate(&self, ticket: &str) -> Result<Task<Vec<License>>> {
        let (ticket, portal) = (ticket.to_owned(), self.required_portal()?);
        self.call(|store| async move { store.activate(&ticket, &portal).await })
    }

    /// The same, and frees a lost machine if no place is left. `lost` may be empty.
    pub fn replace_machine(&self, ticket: &str, lost: &str) -> Result<Task<Vec<License>>> {
        let (ticket, lost, portal) = (ticket.to_owned(), lost.to_owned(), self.required_portal()?);
        self.call(|store| async move { store.replace_machine(&ticket, Some(&lost), &portal).await })
    }

    /// Installs a product's public trial. `email` may be empty.
    pub fn start_trial(&self, product: &str, email: &str) -> Result<Task<Vec<License>>> {
        let (product, email, portal) =
            (product.to_owned(), email.to_owned(), self.required_portal()?);
        self.call(|store| async move { store.start_trial(&product, Some(&email), &portal).await })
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

    /// Signs in at the portal with the code of a hosted ticket.
    pub fn sign_in(&self, ticket: &str) -> Result<Task<()>> {
        let (ticket, portal) = (ticket.to_owned(), self.required_portal()?);
        let store = sign_in::Store::from_env()?;
        run(async move { store.with_ticket(&portal, &ticket).await.map(drop) })
    }

    /// Starts a sign-in that the user approves in a browser.
    pub fn request_approval(&self) -> Result<Task<Approval>> {
        let (portal, store) = (self.required_portal()?, sign_in::Store::from_env()?);
        run(async move { store.begin(&portal).await.map(Approval) })
    }

    /// Ends the sign-in at the portal, if there is one.
    pub fn sign_out(&self) -> Result<Task<()>> {
        let url = self.portal.clone().ok_or_else(no_portal)?;
        let store = sign_in::Store::from_env()?;
        run(async move { store.sign_out(&url).await })
    }

    /// Joins a site's server with a code from its administrator.
    pub fn join(&self, code: &str, all_users: bool) -> Result<Task<()>> {
        use trine_client::join::Store;
        let store = if all_users { Store::for_all_users() } else { Store::for_user() }?;
        let code = code.to_owned();
        run(async move { store.join(&code).await.map(drop) })
    }

    fn required_portal(&self) -> Result<Portal> {
        self.portal().ok_or_else(no_portal)
    }

    fn portal(&self) -> Option<Portal> {
        let portal = Portal::new(self.portal.as_ref()?);
        Some(self.ca.iter().fold(portal, |portal, pem| portal.ca(pem)))
    }

    fn call<T: Send + 'static, F>(&self, call: impl FnOnce(Store) -> F) -> Result<Task<T>>
    where
        F: Future<Output = std::result::Result<T, CallError>> + Send + 'static,
    {
        let store =
            self.drive.as_ref().map_or_else(Store::from_env, |it| Ok(Store::on_drive(it)))?;
        run(call(self.vendor_roots.iter().cloned().fold(store, Store::vendor_root)))
    }
}

/// A sign-in that the user has yet to approve.
pub struct Approval(Pending);

impl Approval {
    /// The page to open.
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// The code to enter there.
    pub fn code(&self) -> &str {
        &self.0.user_code
    }

    /// Waits for the approval, and stores the sign-in.
    pub fn finish(&self) -> Result<Task<()>> {
        let pending = self.0.clone();
        run(async move { pending.wait().await.map(drop) })
    }
}

fn run<T: Send + 'static>(
    call: impl Future<Output = std::result::Result<T, CallError>> + Send + 'static,
) -> Result<Task<T>> {
    let client = Client::start(Options::without_server())?;
    let task = client.open()?.1.call(async { Ok(call.await?) });
    // The task owns the thread.
    Ok(task.map(move |value| {
        client.close();
        value
    }))
}

fn no_portal() -> Error {
    Error::invalid("set the portal's address")
}
