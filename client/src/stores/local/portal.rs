//! Activates, synchronizes and deactivates node-locked licenses at the vendor's portal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::code::Code;
use common::exit::Exit;
use serde::{Deserialize, Serialize};
use trine_activation::{CheckIn, File};

use super::activation::not_installed;
use super::entry::Phase;
use super::store::read;
use super::{License, Store};
use crate::types::error::{CallError, Failure, Outcome, Reason, invalid, refused};
use crate::types::proof::{self, VendorRoot};
use crate::types::proxy::Proxy;
use crate::types::task::blocking;

const TICKET_BYTES_MAX: usize = 512;
const URL_BYTES_MAX: usize = 2_048;
const CA_BYTES_MAX: usize = 1 << 20;

/// The address of a vendor's portal. `HTTPS_PROXY` applies, and redirects are followed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portal {
    pub(crate) url: String,
    pub(crate) ca: Option<String>,
    /// Overrides `TRINE_PROXY`, which overrides `HTTPS_PROXY`.
    #[serde(skip)]
    pub(crate) proxy: Option<Proxy>,
}

impl Portal {
    /// Returns the portal at `url`, which must use HTTPS except on loopback.
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), ca: None, proxy: None }
    }

    /// Trusts these PEM certificates instead of the system's.
    #[must_use]
    pub fn ca(self, pem: &str) -> Self {
        Self { ca: Some(pem.to_owned()), ..self }
    }

    /// Returns the same portal at its new address, if it has one.
    pub(crate) fn at(&self, moved_to: Option<String>) -> Self {
        Self { url: moved_to.unwrap_or_else(|| self.url.clone()), ..self.clone() }
    }

    pub(crate) fn client(&self) -> Result<trine_activation::Portal, Failure> {
        if self.url.len() > URL_BYTES_MAX || self.ca.as_ref().map(String::len) > Some(CA_BYTES_MAX)
        {
            return Err(invalid("a portal's address has at most 2,048 bytes, and its CA 1 MiB"));
        }
        let proxy = self.proxy.clone().map_or_else(proxy_from_env, |proxy| Ok(Some(proxy)))?;
        let proxy = proxy.map(|proxy| proxy.0);
        trine_activation::Portal::new(&self.url, self.ca.as_deref(), proxy).map_err(failed)
    }
}

impl Store {
    /// Redeems a ticket and installs its licenses. Returns that vendor's licenses. Repeating it
    /// on the same machine uses no further activation, even after a reinstallation.
    ///
    /// # Errors
    /// The portal refuses or cannot be reached, or the store cannot be written.
    pub async fn activate(&self, ticket: &str, portal: &Portal) -> Result<Vec<License>, CallError> {
        self.obtain(portal, "activate", &[("ticket", &ticket_code(ticket)?)]).await
    }

    /// Like [`activate`](Self::activate), but frees a lost machine if the ticket allows no further
    /// machine. That uses one of the ticket's moves. `lost` is the lost machine's name. It may be
    /// `None` if the ticket has only one machine.
    ///
    /// # Errors
    /// As for `activate`. If the name is missing or unknown, the message lists the machines.
    pub async fn replace_machine(
        &self,
        ticket: &str,
        lost: Option<&str>,
        portal: &Portal,
    ) -> Result<Vec<License>, CallError> {
        self.obtain(
            portal,
            "activate",
            &[("ticket", &ticket_code(ticket)?), ("replace", lost.unwrap_or(""))],
        )
        .await
    }

    /// Installs a product's public trial, and returns that vendor's licenses. A machine gets one
    /// trial, and repeating the call continues it. The vendor sees `email`.
    ///
    /// # Errors
    /// The product has no public trial, or this machine's trial has ended. The errors of
    /// [`activate`](Self::activate) also apply.
    pub async fn start_trial(
        &self,
        product: &str,
        email: Option<&str>,
        portal: &Portal,
    ) -> Result<Vec<License>, CallError> {
        self.obtain(portal, "trial", &[("product", product), ("email", email.unwrap_or(""))]).await
    }

    async fn obtain(
        &self,
        portal: &Portal,
        route: &str,
        fields: &[(&str, &str)],
    ) -> Result<Vec<License>, CallError> {
        if let Some((name, _)) = fields.iter().find(|it| it.1.len() > TICKET_BYTES_MAX) {
            return Err(invalid(format!("{name} has at most {TICKET_BYTES_MAX} bytes")).into());
        }
        let client = portal.client()?;
        let roots = roots_of(&client).await?;
        let redeem = async |prefers_used_root: bool| {
            let roots = roots.clone();
            let request = self.run(move |store| {
                let path = store.installation(store.root_among(&roots, prefers_used_root))?;
                Ok::<_, Failure>((store.request_of(&path, &roots)?, path))
            });
            let (request, path) = request.await?;
            let answer = client.activate_machine(route, fields, &request).await.map_err(failed)?;
            Ok::<_, Failure>((path, answer.license))
        };
        let (path, answer) = match redeem(true).await {
            Err(failure)
                if Code::find(failure.reason.as_str(), &failure.message)
                    == Some(Code::RootReplaced) =>
            {
                redeem(false).await?
            }
            redeemed => redeemed?,
        };
        Ok(self.receive(&path, answer, &portal.at(client.moved_to())).await?)
    }

    /// Fetches renewals and revocations, reports used units, and starts the next contact
    /// interval. It also repairs the effect of a clock that was set forward by mistake.
    ///
    /// With `product` or `portal`, only its vendor is contacted. `portal` replaces the address
    /// that the activation saved. Returns the licenses of the vendors that were contacted.
    ///
    /// # Errors
    /// A portal refuses or cannot be reached. The other portals are still contacted.
    pub async fn sync(
        &self,
        product: Option<&str>,
        portal: Option<&Portal>,
    ) -> Result<Vec<License>, CallError> {
        let product = product.map(str::to_owned);
        let (mut licenses, mut failure) = (Vec::new(), None);
        let only = match portal {
            Some(portal) => Some((portal.clone(), roots_of(&portal.client()?).await?)),
            None => None,
        };
        for path in self.run(move |store| store.to_sync(product.as_deref(), only)).await? {
            match self.check_in(&path, portal).await {
                Ok(synced) => licenses.extend(synced),
                Err(cause) => failure = failure.or(Some(cause)),
            }
        }
        failure.map_or(Ok(licenses), |failure| Err(failure.into()))
    }

    /// Deactivates the licenses of a product, or the license with this id, and frees the activation
    /// for another machine. `portal` is as for [`sync`](Self::sync).
    ///
    /// # Errors
    /// A program is using the license, the portal cannot be reached, or the portal would not free
    /// the activation. The license then stays usable, except after [`CallError::Unknown`]. The call
    /// can be repeated.
    pub async fn deactivate(
        &self,
        product: &str,
        portal: Option<&Portal>,
    ) -> Result<(), CallError> {
        let name = product.to_owned();
        let path = self.run(move |store| store.only_file_with(&name)).await?;
        // If the portal is unreachable or would free nothing, fail while the license is usable.
        self.check_in_with(&path, portal, Some(product.to_owned()), BTreeMap::new()).await?;
        let (file, name) = (path.clone(), product.to_owned());
        self.run(move |store| store.end(&file, &name)).await?;
        self.check_in(&path, portal).await.map(drop).map_err(|failure| {
            let message = format!("{}; repeat the deactivation", failure.message);
            CallError::Unknown(Failure { outcome: Outcome::Unknown, message, ..failure })
        })
    }

    /// Returns the newest of a vendor's roots that this store accepts. With `prefers_used_root`,
    /// it prefers a root under which the machine has licenses, so that its programs need not know
    /// the newest.
    fn root_among<'a>(&self, roots: &'a [VendorRoot], prefers_used_root: bool) -> &'a VendorRoot {
        let files: Vec<_> = self.files().iter().filter_map(|path| read(path).ok()).collect();
        let is_used = |root: &VendorRoot| {
            let own = files.iter().filter(|it| it.state.root.key == root.key);
            own.flat_map(|it| &it.state.entries).any(|it| it.phase == Phase::Active)
        };
        let best =
            roots.iter().max_by_key(|root| (self.is_for(root), prefers_used_root && is_used(root)));
        best.expect("a portal names at least one root")
    }

    /// Returns the files that can be unsealed here, have licenses, and have a portal to ask.
    fn to_sync(
        &self,
        name: Option<&str>,
        only: Option<(Portal, Vec<VendorRoot>)>,
    ) -> Result<Vec<PathBuf>, Failure> {
        let vendor = if only.is_some() { " of this portal's vendor" } else { "" };
        let mut failure = not_installed(&[name.unwrap_or("any product"), vendor].concat());
        let mut paths = Vec::new();
        for path in self.files() {
            let Ok(file) = read(&path) else { continue };
            let mut listed = file.state.entries.iter().filter(|it| it.phase != Phase::Returned);
            if !listed.any(|entry| name.is_none_or(|name| entry.is_named(name))) {
                continue;
            }
            // A portal must not learn of other vendors' licenses.
            if only.as_ref().is_some_and(|(portal, roots)| {
                roots.iter().all(|root| file.state.root.key != root.key)
                    && file.state.portal.as_ref() != Some(portal)
            }) {
                continue;
            }
            match self.update(&path, |state, _| Ok(state.portal.is_some())) {
                Ok(is_known) if is_known || only.is_some() => paths.push(path),
                Ok(_) => failure = no_portal(),
                Err(cause) => failure = cause,
            }
        }
        if paths.is_empty() { Err(failure) } else { Ok(paths) }
    }

    async fn check_in(
        &self,
        path: &Path,
        portal: Option<&Portal>,
    ) -> Result<Vec<License>, Failure> {
        self.check_in_with(path, portal, None, BTreeMap::new()).await
    }

    /// Checks in, and optionally announces the deactivation of `ending` or requests `wanted` units.
    pub(crate) async fn check_in_with(
        &self,
        path: &Path,
        portal: Option<&Portal>,
        ending: Option<String>,
        wanted: BTreeMap<String, u64>,
    ) -> Result<Vec<License>, Failure> {
        let file = path.to_owned();
        let saved = self.run(move |store| {
            store.update(&file, |state, _| {
                let entries = state.entries.iter().filter(|it| it.phase == Phase::Active);
                let ending =
                    entries.filter(|it| ending.as_ref().is_some_and(|name| it.is_named(name)));
                Ok((state.portal.clone(), ending.map(|it| it.license.to_string()).collect()))
            })
        });
        let (saved, deactivating) = saved.await?;
        let portal = portal.cloned().or(saved).ok_or_else(no_portal)?;
        let (answer, portal) = self.send_check_in(path, &portal, deactivating, wanted).await?;
        self.receive(path, answer, &portal).await
    }

    /// Sends a check-in. Returns the answer, and the portal to save with it.
    async fn send_check_in(
        &self,
        path: &Path,
        portal: &Portal,
        deactivating: Vec<String>,
        wanted: BTreeMap<String, u64>,
    ) -> Result<(File, Portal), Failure> {
        let file = path.to_owned();
        let request = self.run(move |store| store.request_of(&file, &[])).await?;
        let (check_in, client) = (CheckIn { deactivating, wanted, ..request }, portal.client()?);
        let answer = client.check_in(&check_in).await.map_err(failed)?.license;
        Ok((answer, portal.at(client.moved_to())))
    }

    /// Installs an answer, and reports any new revision, so that the portal shows it as delivered.
    async fn receive(
        &self,
        path: &Path,
        answer: File,
        portal: &Portal,
    ) -> Result<Vec<License>, Failure> {
        let accept = |File(answer)| {
            let (path, portal) = (path.to_owned(), portal.clone());
            self.run(move |store| store.accept(&path, &answer, Some(portal)))
        };
        // If this fails, the next sync reports it.
        if accept(answer).await?
            && let Ok((answer, _)) =
                self.send_check_in(path, portal, Vec::new(), BTreeMap::new()).await
        {
            let _ = accept(answer).await;
        }
        let path = path.to_owned();
        Ok(self.run(move |store| store.status_of(&path)).await)
    }

    /// Runs `work` on a thread that may block.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let store = self.clone();
        blocking(move || work(&store)).await
    }
}

pub(crate) fn ticket_code(typed: &str) -> Result<String, Failure> {
    let code = Some(typed.trim()).filter(|code| (1..=TICKET_BYTES_MAX).contains(&code.len()));
    code.map(str::to_owned).ok_or_else(|| invalid("enter the ticket's code, as the vendor sent it"))
}

/// Fetches the vendor's current and former roots. A license stays with the root under which it was
/// activated, even if the vendor replaces that root.
pub(crate) async fn roots_of(
    portal: &trine_activation::Portal,
) -> Result<Vec<VendorRoot>, Failure> {
    portal.vendor_roots().await.map_err(failed)?.iter().map(|file| root_of(portal, file)).collect()
}

fn root_of(portal: &trine_activation::Portal, file: &[u8]) -> Result<VendorRoot, Failure> {
    proof::vendor_root(file).map_err(|why| failed(portal.invalid_reply(why)))
}

pub(crate) fn proxy_from_env() -> Result<Option<Proxy>, Failure> {
    let url = std::env::var("TRINE_PROXY").ok().filter(|it| !it.trim().is_empty());
    url.map(|url| Proxy::parse(&url))
        .transpose()
        .map_err(|why| invalid(format!("TRINE_PROXY: {why}")))
}

fn no_portal() -> Failure {
    invalid(
        "the license was installed from a file; name the vendor's portal, or exchange files with the vendor",
    ).because(Code::NoPortal)
}

pub(crate) fn failed(failure: common::failure::Failure) -> Failure {
    let message = failure.to_string().replace("\n  ", "; ");
    match failure.exit() {
        Exit::Usage => invalid(message),
        Exit::Refused => refused(Reason::PortalRefused, message),
        _ => Failure::new(Outcome::NotDone, Reason::PortalUnavailable, message),
    }
}
