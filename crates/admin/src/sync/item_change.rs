//! A ticket's change of item: installs the new products, and lets jobs on the old ones finish.

use common::dates::show_date;
use common::failure::Failure;
use license::terms::Terms;
use trine_activation::{File, Offer};

use super::Round;
use crate::installed::Installed;

/// How long after its revocation was signed a replaced license stays in use: seven days.
const OVERLAP_MILLIS_MAX: i64 = 7 * 86_400_000;

impl Round<'_> {
    /// Installs licenses that the cluster lacks. A refusal does not hold up the others.
    pub(super) async fn add(&mut self, offers: &[&Offer]) -> Result<(), Failure> {
        let mut revisions = Vec::new();
        for offer in offers {
            let Some(File(file)) = &offer.package else { continue };
            let terms = self.verify(offer, file)?;
            match self.connection.operator().install_license(file.clone()).await {
                Ok(_) => revisions.push((offer.license.clone(), terms.serial.0)),
                Err(error) => {
                    self.not_added =
                        Some(self.connection.failed(&error).during(&terms.name.to_string()));
                }
            }
        }
        Installed::await_all(self.call, self.connection, &revisions).await.map(drop)
    }

    /// Whether a replaced license stays for now: it is in use, or its successor is not installed.
    pub(super) async fn postpones(&self, revocation: &Terms) -> Result<bool, Failure> {
        let end = revocation.issued.plus_millis(OVERLAP_MILLIS_MAX);
        if end <= self.now || !self.replaced.contains(&revocation.license.to_string()) {
            return Ok(false);
        }
        let name = revocation.name.to_string();
        let products = self.connection.client.products().await;
        let products = products.map_err(|error| self.connection.unread(&error))?;
        let is_needed =
            self.not_added.is_some() || products.iter().any(|it| it.name == name && it.used > 0);
        if is_needed {
            self.call.console.progress(format_args!(
                "the ticket of {name} has another item; a later sync revokes {name} once it is not needed, or after {}",
                show_date(end)
            ));
        }
        Ok(is_needed)
    }
}
