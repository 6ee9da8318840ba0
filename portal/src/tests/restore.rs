//! Restores of the portal and of a server. The model forgets only what no surviving part knows.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::exemptions::Exemption;
use super::model::{ACCOUNTS, SERVERS, Sale, Terms};
use super::steps::{Extra, Kind, Plan, Step};
use super::time::{self, parse_day};
use super::vendor::STAFF;
use super::world::{FIRM, World, promise};

impl World {
    pub(super) async fn back_up(&mut self) {
        self.vendors.get_mut(&0).unwrap().backup().await;
        self.books.values_mut().for_each(|it| it.has_changed = false);
        self.saved_use.insert(None, self.model.used.clone());
        self.saved_customers =
            self.model.places.iter().map(|(key, it)| (*key, it.customer)).collect();
        self.backup = Some(self.tickets.len());
    }

    pub(super) async fn restore(&mut self, changed: usize, seats: u64) -> Option<()> {
        let sold = self.backup?;
        self.model.offline.clear();
        self.clones.keys().for_each(|machine| self.remove_clones(*machine));
        self.clones.clear();
        self.settle(false).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let named = self.vendors.get_mut(&0)?.restore().await;
        for key in &self.shop_keys {
            let is_named = named.iter().any(|id| key["id"] == *id);
            promise!(
                C6,
                is_named || !self.accepts(key).await,
                "a restore brings back a key without naming it"
            );
        }
        let notes = self.vendor().must("GET reports/invoice", json!({})).await["notes"].to_string();
        promise!(C6, notes.contains("A restore lost"), "the reports do not name a restore");
        let clusters = self.vendor().list(STAFF, "clusters").await;
        let last = clusters.iter().filter_map(|it| it["id"].as_i64()).max().unwrap_or(0);
        let lost = self.hosting.split_off(&(last + 1));
        let ids = self.vendor().repeat_changes().await;
        self.user_ids.values_mut().for_each(|id| *id = *ids.get(id).unwrap_or(id));
        for cluster in lost.into_values() {
            self.register(cluster).await;
        }
        self.past = None;
        self.model.was_restored = true;
        self.model.places.values_mut().for_each(|it| it.deactivated = None);
        self.model.sales[sold..].iter_mut().for_each(|it| it.is_lost |= it.vendor() == 0);
        let is_ours =
            |it: &usize| self.model.sales[*it].vendor() == 0 && !self.model.sales[*it].is_lost;
        let kept: Vec<_> = (0..sold).filter(is_ours).collect();
        // Before the next change, because only the lost portal's licenses show the lost state.
        let unlicensed =
            Vec::from_iter(kept.iter().copied().filter(|it| self.model.is_borrowed_elsewhere(*it)));
        let is_signed = |it: &usize| {
            let sale = &self.model.sales[*it];
            sale.is_hosted() && !sale.is_stop_unsigned && !unlicensed.contains(it)
        };
        let hosted: Vec<_> = kept.iter().copied().filter(is_signed).collect();

        if let Some(&sale) = changed.checked_rem(kept.len()).map(|it| &kept[it]) {
            let stored = self
                .vendor()
                .must(&format!("GET tickets/{}", self.tickets[sale]["id"]), json!({}))
                .await;
            if stored["terms"]["seats"] != seats {
                self.change(sale, Step::Seats(sale, seats)).await;
            }
        }
        // As the manual says.
        for cluster in self.hosting.keys() {
            self.vendor().must(&format!("POST clusters/{cluster}/sync"), json!({})).await;
        }
        // What one site tells the portal reaches the others in the second round.
        self.settle(true).await;
        self.settle(false).await;
        let accounts = self.vendor().list(STAFF, "accounts").await;
        self.model
            .devices
            .retain(|it| accounts.iter().any(|own| own["customer_id"] == it.customer + 1));
        let mut witnessed = Vec::new();
        for &sale in &kept {
            witnessed.push(self.reread(sale, hosted.contains(&sale)).await);
        }
        self.keep_books().await;
        for (sale, is_witnessed) in kept.into_iter().zip(witnessed) {
            self.compare_restored_books(sale, is_witnessed).await;
        }
        (0..ACCOUNTS).for_each(|site| self.model.synced(site));
        self.reread_devices(&unlicensed).await;
        Some(())
    }

    /// The use of a ticket at a site since a backup.
    fn use_since(&self, backup: Option<usize>, key: (usize, usize)) -> u64 {
        self.model.used.get(&key).unwrap_or(&0) - self.saved_use[&backup].get(&key).unwrap_or(&0)
    }

    /// Returns whether a site has a license that shows the ticket's state.
    async fn reread(&mut self, index: usize, has_hosted_license: bool) -> bool {
        let (before, today) = (self.model.sales[index].clone(), self.model.today);
        let mut after = read(&before, &self.tickets[index], today);
        let is_witnessed = has_hosted_license
            || self
                .model
                .places_of(index)
                .any(|(_, it)| it.is_active && it.held.is_some() && !it.may_be_missing);
        // A cancellation that leaves the end as it is reaches no site.
        let may_be_later = before.plan == Plan::Auto && before.is_canceled;
        if is_witnessed && before.is_valid(today) {
            let end = if may_be_later { after.terms.end } else { before.terms.end };
            promise!(P1, after.kind == before.kind, "a restore changes the place of a ticket");
            let kept = Terms { end, ..before.terms };
            promise!(P1, after.terms == kept, "a restore changes {kept:?} to {:?}", after.terms);
        } else if is_witnessed
            && before.terms.is_stopped
            && before.terms.end.is_none_or(|end| today < end)
        {
            promise!(P4, !after.is_valid(today), "a restore lifts a suspension or revocation");
        }
        for site in 0..=ACCOUNTS {
            let (used, place) =
                (self.use_since(None, (index, site)), self.model.places.get(&(index, site)));
            let has_left = place.map_or(!before.is_hosted(), |it| {
                !it.is_active || it.held.is_none() || it.was_reinstalled
            });
            if site < SERVERS || before.forgotten > 0 || before.has_places && has_left {
                *self.model.doubtful.entry(index).or_default() += used;
                after.forgotten += if has_left { used } else { 0 };
            }
        }
        if !before.is_hosted() || before.has_places {
            let listed = self.activations(index).await;
            for (&(_, site), place) in self.model.places.range_mut((index, 0)..(index + 1, 0)) {
                let (was, is) = (place.is_active, listed.contains_key(&site));
                if place.held.is_some() && !place.may_be_missing {
                    promise!(
                        P1,
                        is || !was,
                        "a restore takes the place of a site that has the license"
                    );
                    promise!(
                        P4,
                        was || !is || before.is_revoked,
                        "a restore gives a place back to a site that has left"
                    );
                }
                // The portal has not heard that the license is gone from there.
                place.was_reinstalled |= place.held.is_none();
                place.is_active = is;
                let saved = self.saved_customers.get(&(index, site));
                let has_changed_owner = saved.is_some_and(|it| *it != place.customer);
                if Exemption::LostOwner.covers(place.held.is_none() && has_changed_owner) {
                    place.customer = STAFF;
                }
            }
        }
        self.model.sales[index] = after;
        is_witnessed && before.is_running(today) && !before.is_canceled
    }

    /// A cluster does not know how a device signed in, so it keeps just the licenses that it has.
    async fn reread_devices(&mut self, unlicensed: &[usize]) {
        for index in 0..self.model.devices.len() {
            let listed = self.listed(&self.model.devices[index]).await;
            self.model.devices[index].is_adopted = listed["address"] == "";
            let device = &self.model.devices[index];
            if listed["approved"] == false {
                let sales = (0..self.tickets.len())
                    .filter(|it| self.model.is_entitled(device, *it))
                    .filter(|it| !(device.is_adopted && unlicensed.contains(it)));
                let elsewhere = device
                    .codes
                    .iter()
                    .filter(|it| !self.model.sales[**it].is_hosted() && !device.is_adopted);
                let codes = BTreeSet::from_iter(sales.chain(elsewhere.copied()));
                (self.model.devices[index].codes, self.model.devices[index].is_approved) =
                    (codes, false);
            } else if listed.is_null()
                && self.model.sales.iter().any(|it| it.has_places && !it.is_hosted())
            {
                // Its ticket is in another place, so the cluster has no token for it.
                let is_idle = (0..self.tickets.len()).all(|it| !self.model.is_entitled(device, it));
                self.model.devices[index].is_wiped |= is_idle;
            }
        }
    }

    pub(super) async fn restore_server(&mut self, site: usize) -> Option<()> {
        let backup = self.server_backups.get(&site)?;
        let restored = self.servers.remove(&site)?.restore(backup).await;
        self.servers.insert(site, restored);
        self.model.offline.remove(&site);
        let here: Vec<_> =
            self.model.places.keys().filter(|it| it.1 == site).map(|it| it.0).collect();
        for &sale in &here {
            let used = self.use_since(Some(site), (sale, site));
            self.model.sales[sale].forgotten += used;
            *self.model.doubtful.entry(sale).or_default() += used;
            self.model.places.get_mut(&(sale, site))?.may_be_missing = true;
        }
        self.sync(site).await;
        // As the manual says, tickets from after the backup are activated again.
        for sale in here {
            if self.model.places[&(sale, site)].is_active && !self.model.sales[sale].is_lost {
                self.activate(sale, site, true).await;
            }
        }
        Some(())
    }
}

/// A sale as the portal has it.
fn read(before: &Sale, ticket: &Value, today: i64) -> Sale {
    let (terms, is_revoked) = (&ticket["terms"], ticket["status"] == "revoked");
    let kind = match terms["hosting"].as_str() {
        _ if !before.has_places => before.kind,
        _ if terms["hosted"].is_string() => Kind::Team,
        Some("server") => Kind::Server,
        _ => Kind::Machine,
    };
    let mut sale = Sale {
        kind,
        terms: Terms {
            seats: terms["seats"].as_u64().unwrap(),
            units: terms["units"].as_u64(),
            end: parse_day(&terms["expiration"]),
            trial_days: terms["trial_days"].as_i64(),
            is_stopped: is_revoked || !ticket["suspended_on"].is_null(),
            falls_back: terms["perpetual_fallback"] == true,
        },
        item: ticket["product_id"].as_u64().filter(|it| *it != 3).map_or(0, |it| it as usize - 1),
        plan: match (terms["subscription"].is_string(), terms["renew_on_payment"] == true) {
            (false, _) => before.plan,
            (true, true) => Plan::Paid,
            (true, false) => Plan::Auto,
        },
        is_monthly: terms["subscription"] == "monthly",
        first: parse_day(&ticket["starts_on"]).unwrap(),
        machines: terms["machines"].as_u64().unwrap_or(1) as usize,
        is_canceled: !ticket["canceled_on"].is_null(),
        paid: parse_day(&ticket["ends_on"]).unwrap_or(0),
        is_revoked,
        ..before.clone()
    };
    sale.schedule(today);
    sale.renewal = parse_day(&ticket["due_on"]).unwrap_or(sale.renewal);
    sale
}

/// The portal cannot adopt such a license, and must not replace it by the backup's terms either.
#[test]
fn a_site_that_missed_a_new_root_keeps_its_lost_terms() {
    let life = async |kind, site| {
        let mut world = World::new().await;
        let sell = Step::Sell(kind, Plan::Forever, 0, [Extra::Plain; 2]);
        for step in [sell, Step::Activate(0, 0), Step::Backup, Step::Seats(0, 3)] {
            world.apply(step).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let vendor = world.vendors.get_mut(&0).unwrap();
        vendor.new_root(FIRM).await;
        vendor.restore().await;
        vendor.repeat_changes().await;
        for _ in 0..3 {
            let Some(server) = world.servers.get(&site) else {
                world.sync(site).await;
                continue;
            };
            let synced = admin::sync::sync_all(&world.call, &server.connection, &world.reports);
            let failure = synced.await.unwrap().unwrap().failure.unwrap().to_string();
            assert!(failure.contains("does not know the installed serial 2"), "{failure}");
        }
        let client = world.client(0, site).await;
        world.count(&client, 0, 4, None).await
    };
    let run = move |(kind, site)| {
        let runtime = time::runtime();
        let seats = runtime.block_on(Box::pin(life(kind, site)));
        time::release();
        seats
    };
    let seats =
        super::thread().spawn(move || [(Kind::Machine, 0), (Kind::Server, SERVERS)].map(run));
    assert_eq!(seats.unwrap().join().map_err(|it| it.downcast::<String>().ok()), Ok([3, 3]));
}
