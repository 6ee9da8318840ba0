//! The steps in which users activate, sign in, consume and borrow.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use admin::activation;
use admin::installed::Installed;
use serde_json::json;
use tokio::time::sleep;
use trine_client::borrow;

use super::apply::pick;
use super::cluster::Cluster;
use super::model::{ACCOUNTS, BORROW_DAYS, Borrow, Device, REFILL_MAX, SERVERS, Sale};
use super::steps::{Holder, Kind, Step};
use super::vendor::STAFF;
use super::world::{CLONES, World, promise, sale_of};
use crate::portal::Client;

impl World {
    /// What happens to a ticket at a site.
    pub(super) async fn use_ticket(&mut self, index: usize, step: Step) -> Option<()> {
        use Step::*;
        let (sale, ticket) = (self.model.sales[index].clone(), self.tickets[index].clone());
        let (Activate(_, number)
        | Replace(_, number)
        | Deactivate(_, number)
        | Free(_, number)
        | Borrow(_, number)
        | Move(number)
        | Produce(_, number)
        | ByFile(_, number)
        | ConsumeOffline(_, number, _)
        | Consume(_, number, _)) = step
        else {
            unreachable!()
        };
        let site = match step {
            Activate(..) if sale.kind == Kind::Server => SERVERS + number % 2,
            Activate(..) => number,
            Replace(..) => sale.is_local().then_some(number)?,
            _ if sale.is_hosted() => {
                let devices = self.model.devices.iter().filter(|it| !it.is_wiped);
                let entitled = devices.filter(|it| self.model.is_entitled(it, index));
                pick(&entitled.map(|it| it.machine).collect::<Vec<_>>(), number)?
            }
            _ => pick(&self.model.active_sites(index), number)?,
        };
        if let ByFile(..) = step {
            return self.exchange_files(index, site, number).await;
        }
        // A lost machine is freed while it is offline.
        if !(sale.is_hosted() || sale.is_local() && matches!(step, Free(..))) {
            self.bring_online(site).await;
        }
        let place = self.model.places.get(&(index, site)).cloned().unwrap_or_default();
        let has_move = ticket["moves_used"].as_u64() < ticket["terms"]["moves"].as_u64();
        let (code, used) = (ticket["code"].as_str()?, self.model.used.get(&(index, site)));
        let used = json!({"used": {"units": used.copied().min(sale.terms.units)}});
        let portal = trine_activation::Portal::new(&self.seller(index).url, None, None).unwrap();
        match step {
            Consume(.., units) => return self.consume(index, site, units).await,
            ConsumeOffline(.., units) => {
                self.consume(index, site, units).await?;
                self.model.offline.extend((!sale.is_hosted()).then_some(site));
                return Some(());
            }
            Produce(..) => return self.produce(index, site).await,
            Borrow(..) => return self.borrow(index, site).await,
            Activate(..) if sale.is_hosted() => {
                let person = if let Holder::Person(it) = sale.holder { Some(it) } else { None };
                return self.sign_in(site, (sale.customer, person), Some(index)).await;
            }
            Activate(..) => return self.activate(index, site, has_move).await,
            Replace(..) => return self.replace(index, site, has_move).await,
            _ if sale.is_hosted() || place.may_be_missing => return None,
            Deactivate(..) if sale.is_local() => {
                let (store, installed) = (self.store(site, 0), place.held.and(Some(())));
                let mut own = store
                    .status()
                    .into_iter()
                    .filter(|it| it.product == sale.product())
                    .map(|it| it.license);
                let license =
                    installed.and(own.find(|it| self.licenses.get(it) == Some(&index)))?;
                let done = self.attempt(async || store.deactivate(&license, None).await).await;
                self.check_change((index, site), &done, !has_move && place.was_reinstalled);
                done.ok()?;
                self.model.places.get_mut(&(index, site))?.held = None;
            }
            Deactivate(..) => {
                let connection = &self.servers[&site].connection;
                let deactivate = async || {
                    activation::deactivate(&self.call, connection, &portal, code.into()).await
                };
                let done = self.attempt(deactivate).await;
                let must = has_move && sale.terms.units.is_none() && !sale.has_quota;
                promise!(P1, done.is_ok() || !must, "a server cannot give up its ticket: {done:?}");
                done.ok()?;
            }
            Move(_) => {
                _ = self
                    .seller(index)
                    .call(STAFF, &format!("POST tickets/{}/move", ticket["id"]), used)
                    .await
                    .ok()?
            }
            _ => {
                let route =
                    format!("POST activations/{}/free", self.activations(index).await[&site]["id"]);
                let (caller, body) =
                    if sale.is_local() { (sale.customer, json!({})) } else { (STAFF, used) };
                self.seller(index).call(caller, &route, body).await.ok()?;
                let own =
                    self.model.borrows.iter_mut().filter(|it| (it.sale, it.site) == (index, site));
                own.for_each(|it| it.is_written_off = true);
            }
        }
        self.model.places.get_mut(&(index, site))?.is_active = false;
        Some(())
    }

    pub(super) async fn bring_online(&mut self, site: usize) {
        self.clones.remove(&site).inspect(|_| self.remove_clones(site));
        if self.model.offline.remove(&site) {
            self.sync(site).await;
        }
    }

    pub(super) async fn activate(
        &mut self,
        index: usize,
        site: usize,
        has_move: bool,
    ) -> Option<()> {
        if site >= SERVERS && !self.servers.contains_key(&site) {
            self.servers.insert(site, Cluster::form(&self.time).await);
        }
        let (code, address) = (self.tickets[index]["code"].as_str()?, self.address(index));
        let portal = trine_activation::Portal::new(&self.seller(index).url, None, None).unwrap();
        let done = match self.servers.get(&site) {
            None => self
                .attempt(async || self.store(site, 0).activate(code, &address).await)
                .await
                .map(drop),
            Some(Cluster { connection, .. }) => {
                let activate = async || {
                    let (root, operator) =
                        (activation::root(connection, &portal, None).await?, connection.operator());
                    let redeemed =
                        activation::redeem(connection, &operator, &portal, code.into(), root)
                            .await?;
                    let revisions: Vec<_> =
                        redeemed.into_iter().map(|it| (it.license, it.serial)).collect();
                    Installed::await_all(&self.call, connection, &revisions).await.map(drop)
                };
                self.attempt(activate).await
            }
        };
        let must = self.model.must_activate(index, site, has_move);
        promise!(P1, done.is_ok() || !must, "a paid ticket cannot be activated: {done:?}");
        done.ok()?;
        let before = self.model.active_sites(index).len();
        self.model.activated(index, site);
        let most = before.max(self.model.sales[index].machines);
        promise!(
            P2,
            self.model.active_sites(index).len() <= most,
            "one site too many is activated"
        );
        Some(())
    }

    /// Signs in with a ticket's code, or else by approval.
    pub(super) async fn sign_in(
        &mut self,
        machine: usize,
        user: (usize, Option<usize>),
        code: Option<usize>,
    ) -> Option<()> {
        let (customer, person) = user;
        let (is_approved, codes) = (code.is_none(), BTreeSet::from_iter(code));
        let mut devices = self.model.signed_in(Device {
            machine,
            customer,
            person,
            is_approved,
            codes,
            is_wiped: false,
            uid: String::new(),
            is_adopted: false,
        });
        let (store, vendor, is_done) = (self.sign_ins(machine), self.vendor(), Cell::new(false));
        let address = trine_client::local::Portal::new(&vendor.url);
        let sign_in = async || -> Result<_, Box<dyn std::error::Error>> {
            if let Some(index) = code {
                return Ok(store
                    .with_ticket(&address, self.tickets[index]["code"].as_str().unwrap())
                    .await?);
            }
            let (pending, portal) = (store.begin(&address).await?, vendor.portal());
            let actor = portal.actor(self.user_ids[&(customer, person.unwrap())]).await?;
            let mut tx = portal.write(&actor).await?;
            let applicant = portal
                .applicant(&mut tx, Client(Ipv4Addr::LOCALHOST.into()), &pending.user_code)
                .await?;
            tx.approve_sign_in(&applicant).await?;
            tx.commit().await?;
            Ok(pending.wait().await?)
        };
        let background = async {
            while !is_done.get() {
                sleep(Duration::from_millis(20)).await;
                self.work(false).await;
            }
        };
        let (done, ()) =
            tokio::join!(async { (self.attempt(sign_in).await, is_done.set(true)).0 }, background);
        let must = self.model.must_sign_in(&devices, code);
        promise!(P1, done.is_ok() || !must, "a paying user cannot sign in: {done:?}");
        done.ok()?;
        let entry = vendor.list(STAFF, "audit-log?q=device.sign_in&limit=1").await.pop()?;
        devices.last_mut()?.uid = entry["detail"]["uid"].as_str()?.into();
        self.model.devices = devices;
        Some(())
    }

    /// The units used of each license at a site.
    async fn counters(&self, index: usize, site: usize) -> BTreeMap<String, i64> {
        let mut counters = BTreeMap::new();
        if self.model.sales[index].is_local() {
            let licenses = self.store(site, 0).status().into_iter();
            return licenses.map(|it| (it.license, -(it.units_left.unwrap_or(0) as i64))).collect();
        }
        for cluster in self.hosting.values().chain(self.servers.values()) {
            for license in cluster.operator().list_terms().await.unwrap().licenses {
                *counters.entry(license.license).or_default() += license.units_used as i64;
            }
        }
        counters
    }

    async fn consume(&mut self, index: usize, site: usize, units: u64) -> Option<()> {
        let (sale, before) = (self.model.sales[index].clone(), self.counters(index, site).await);
        let left = sale.terms.units?.saturating_sub(self.model.units_used(index, site));
        let mut done = self
            .client(index, site)
            .await
            .consume(sale.product(), units)
            .send()
            .await
            .map_err(|it| it.to_string());
        let is_certain = match self.model.places.get(&(index, site)) {
            Some(place) => !place.is_successor && *self.model.seats_at(index, site).start() > 0,
            None => sale.kind == Kind::Team && *self.model.hosted_seats(index).start() > 0,
        };
        let must = is_certain && units + sale.forgotten + sale.single_refills <= left;
        promise!(P1, done.is_ok() || !must, "{units} of {left} units left are refused: {done:?}");
        if done.is_err() {
            self.model.refused = self.model.refused.max(units);
            let room =
                REFILL_MAX.saturating_sub(sale.terms.units? + sale.forgotten + sale.single_refills);
            let is_alone =
                self.model.sales.iter().filter(|it| it.terms.units.is_some()).count() == 1;
            (sale.refills
                && sale.is_running(self.model.today)
                && is_certain
                && is_alone
                && room > 0
                && units <= left + room)
                .then_some(())?;
            // A machine fetches its refill within the request. A server needs a moment.
            self.settle(true).await;
            self.syncs_by_itself = true;
            let client = self.client(index, site).await;
            self.syncs_by_itself = false;
            done = self.attempt(async || client.consume(sale.product(), units).send().await).await;
            promise!(P1, done.is_ok(), "a request gets no refill: {done:?}");
            self.model.consumed(index, if sale.is_hosted() { ACCOUNTS } else { site }, units);
            self.settle(true).await;
            return Some(());
        }
        for cluster in self.hosting.values().chain(self.servers.values()) {
            for license in cluster.operator().list_licenses().await.unwrap().licenses {
                self.licenses.insert(license.id, sale_of(&json!(license.feature_map)));
            }
        }
        let mut total = 0;
        for (license, after) in self.counters(index, site).await {
            let Ok(units @ 1..) = u64::try_from(after - before[&license]) else { continue };
            let (index, today) = (self.licenses[&license], self.model.today);
            let (sale, site) =
                (self.model.sales[index].clone(), if sale.is_hosted() { ACCOUNTS } else { site });
            self.model.consumed(index, site, units);
            total += units;
            if sale.is_hosted() {
                self.model.sales[index].first_use.get_or_insert(today);
            }
            // Each machine has the units that were sold, but only one has an automatic refill.
            let each = sale.terms.units? - sale.single_refills;
            let sites = if sale.single_refills > 0 { (0..SERVERS).collect() } else { vec![site] };
            let beyond: u64 =
                sites.iter().map(|it| self.model.units_used(index, *it).saturating_sub(each)).sum();
            let fits = beyond <= sale.single_refills + sale.forgotten;
            promise!(P2, fits || sale.is_lost, "more units are used than were sold");
            promise!(P4, sale.is_valid(today) || sale.is_lost, "an ended ticket gives units");
        }
        promise!(P3, total == units, "{units} units were taken, and {total} counted");
        Some(())
    }

    async fn borrow(&mut self, sale: usize, site: usize) -> Option<()> {
        let (kind, customer) = (self.model.sales[sale].kind, self.model.sales[sale].customer);
        (matches!(kind, Kind::Server | Kind::Team) && self.model.sales[sale].product() == "cad")
            .then_some(())?;
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        let (client, store) =
            (self.client(sale, site).await, borrow::Store::at(dir).clock(self.time.clone()));
        let request = borrow::Borrow::new("cad", Duration::from_hours(24 * BORROW_DAYS as u64));
        client.borrow(&request.features(1 << sale), &store).await.ok()?;
        let site = if kind == Kind::Team { ACCOUNTS + customer } else { site };
        // A borrow never outlasts its license.
        let Sale { terms, first_use, .. } = &self.model.sales[sale];
        let trial_end = terms.trial_days.map(|days| first_use.unwrap_or(self.model.today) + days);
        let end = terms
            .end
            .filter(|_| !terms.falls_back)
            .into_iter()
            .chain(trial_end)
            .fold(self.model.today + BORROW_DAYS, i64::min);
        self.model.borrows.push(Borrow {
            sale,
            site,
            end,
            is_returned: false,
            is_written_off: false,
            was_transferred: false,
        });
        self.borrowed.push((client, store));
        Some(())
    }

    /// Returns the borrows that `is_due` selects by their position and state.
    pub(super) async fn give_back(&mut self, is_due: impl Fn(usize, &Borrow) -> bool) {
        let live = self.model.borrows.iter_mut().filter(|it| !it.is_returned).enumerate();
        for ((number, borrow), (client, store)) in live.zip(std::mem::take(&mut self.borrowed)) {
            if is_due(number, borrow) && client.return_borrowed("cad", &store).await.is_ok() {
                borrow.is_returned = true;
            } else {
                self.borrowed.push((client, store));
            }
        }
    }

    pub(super) fn remove_clones(&self, machine: usize) {
        (1..=CLONES).for_each(|copy| _ = std::fs::remove_dir_all(self.home(machine, copy)));
    }
}
