//! Who holds an account's seats now, as its cluster says.

use std::collections::BTreeMap;

use common::dates::show_date;
use ledger::name::Subject;
use license::product::WallTime;
use serde::Serialize;
use utoipa::ToSchema;
use wire::v2::ListSeatsRequest;

use crate::domain::{Actor, Filter};
use crate::error::{Error, Result};
use crate::portal::Portal;

/// One page, oldest first.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Holders {
    pub items: Vec<Holder>,
    /// The next page's `after`.
    pub next: Option<i64>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Holder {
    product: String,
    user: String,
    /// The name of the signed-in device.
    device: String,
    device_id: Option<i64>,
    seats: u32,
    borrowed: bool,
    since: String,
}

impl Portal {
    pub(crate) async fn holders(&self, actor: &Actor, id: i64, filter: &Filter) -> Result<Holders> {
        let account = self.read(actor).await?.account(id).await?;
        let Some(cluster) = account.cluster_id else { return Ok(Holders::default()) };
        let mut tx = self.read(&Actor::portal()).await?;
        let (cluster, devices) =
            (tx.cluster(cluster).await?, tx.all_devices(account.customer_id).await?);
        drop(tx);
        let cursor = filter.after.unwrap_or(0).max(0).unsigned_abs();
        let request = ListSeatsRequest { cursor, ..ListSeatsRequest::default() };
        let ask = async {
            let operator = self.operator(&cluster).await?.account(&account.name);
            Ok::<_, Error>(operator.list_holders(&request).await?)
        };
        // The cause names the vendor's servers.
        let silent = "The license server does not answer, so the holders are unknown. Try again.";
        let page = ask.await.map_err(|_| Error::Conflict(silent.into()))?;
        let devices: BTreeMap<_, _> = devices.iter().map(|it| (it.uid.as_str(), it)).collect();
        let cluster_time = page.as_of.map_or(0, |it| it.stamp_ms);
        let items = page.holders.into_iter().map(|holder| {
            let (seat, checkout) =
                (holder.seat.unwrap_or_default(), holder.checkout.unwrap_or_default());
            let subject = Subject::parse(&seat.subject).ok();
            let device = subject.as_ref().and_then(|it| devices.get(it.device()?));
            Holder {
                product: seat.product.rsplit('/').next().unwrap_or_default().into(),
                user: device.and_then(|it| it.user.clone()).unwrap_or(checkout.user),
                device: device.map_or(checkout.machine, |it| it.name.clone()),
                device_id: device.map(|it| it.id),
                seats: checkout.count,
                borrowed: checkout.borrowed,
                since: show_date(WallTime(
                    (self.now().0 - cluster_time.saturating_sub(seat.since_ms) as i64) / 1_000
                        * 1_000,
                )),
            }
        });
        Ok(Holders { items: items.collect(), next: page.next.map(|next| next as i64) })
    }
}
