//! Public trials, lost machines, changes of place, tokens, licensees and binding strength.

use license::traits::{Trait, TraitKind};
use serde_json::json;
use trine_client::{Client, Options, local};

use super::apply::SALES_MAX;
use super::model::{SERVERS, Sale};
use super::steps::{Holder, Kind, Plan, Step};
use super::vendor::{STAFF, Vendor};
use super::world::{World, promise};

impl World {
    /// The trial's own customer has no login, so the vendor's staff act for it.
    pub(super) async fn public_trial(&mut self, site: usize) -> Option<usize> {
        let here = self.model.places.keys().filter(|it| it.1 == site).map(|it| it.0);
        let (earlier, new) =
            (here.filter(|it| self.model.sales[*it].is_public_trial), self.tickets.len());
        let index = match Vec::from_iter(earlier)[..] {
            [] if new < SALES_MAX => new,
            [index] if !self.model.sales[index].is_lost => index,
            _ => return None,
        };
        self.bring_online(site).await;
        let mut item = Vendor::item(2, 0);
        item["public_trial"] = true.into();
        item["defaults"] = json!({
            "hosting": "machine", "seats": 1, "moves": 2, "trial_days": 30,
            "feature_map": 1 << new, "fields": {"sale": new.to_string()},
        });
        self.vendor().must("PUT products/3", item).await;
        let sale = Sale::new(Kind::Machine, Plan::Trial, STAFF, &[], self.model.today);
        self.model.sales.push(Sale { is_public_trial: true, ..sale });
        let (store, portal) = (self.store(site, 0), self.address(index));
        let done = self.attempt(async || store.start_trial("cad", None, &portal).await).await;
        let must = self.model.must_activate(index, site, true);
        promise!(P1, done.is_ok() || !must, "a public trial is refused: {done:?}");
        let mut added = self.vendor().list(STAFF, "tickets").await;
        added.retain(|it| it["terms"]["feature_map"] == 1 << new);
        promise!(
            P2,
            added.len() == usize::from(index == new && done.is_ok()),
            "a machine gets a second trial"
        );
        self.tickets.extend(added);
        self.model.sales.truncate(self.tickets.len());
        done.ok()?;
        self.model.activated(index, site);
        Some(index)
    }

    pub(super) async fn replace(
        &mut self,
        index: usize,
        site: usize,
        has_move: bool,
    ) -> Option<()> {
        let (sale, active) = (&self.model.sales[index], self.model.active_sites(index));
        if active.len() != sale.machines || active.contains(&site) {
            return self.activate(index, site, has_move).await;
        }
        let (store, portal) = (self.store(site, 0), self.address(index));
        let (code, name) =
            (self.tickets[index]["code"].as_str()?, format!("machine-{}", active[0]));
        let name = (active.len() > 1).then_some(name.as_str());
        let done = self.attempt(async || store.replace_machine(code, name, &portal).await).await;
        self.model.places.get_mut(&(index, active[0]))?.is_active = false;
        let must =
            has_move && !self.was_transferred && self.model.must_activate(index, site, has_move);
        promise!(P1, done.is_ok() || !must, "a lost machine cannot be replaced: {done:?}");
        promise!(P2, done.is_err() || has_move, "a machine is replaced without a move");
        self.model.places.get_mut(&(index, active[0]))?.is_active = done.is_err();
        done.ok().map(|_| self.model.activated(index, site))
    }

    pub(super) async fn relocate(&mut self, index: usize, kind: Kind) -> Option<usize> {
        let sale = self.model.sales[index].clone();
        (sale.has_places && sale.kind != kind).then_some(())?;
        self.use_ticket(index, Step::Deactivate(index, 0)).await;
        let place = format!("{kind:?}").to_lowercase().replace("team", "hosted");
        let route = format!("POST tickets/{}/place", self.tickets[index]["id"]);
        let done = self.vendor().call(sale.customer, &route, json!({"place": place})).await;
        let is_free = self.model.active_sites(index).is_empty();
        let must = is_free && sale.is_valid(self.model.today) && sale.holder != Holder::Group;
        promise!(P1, done.is_ok() || !must, "a ticket cannot change its place: {done:?}");
        promise!(P2, done.is_err() || is_free, "a ticket is in two places");
        done.ok()?;
        self.model.sales[index].kind = kind;
        Some(index)
    }

    /// After a transfer, the previous customer's sites may have no name.
    pub(super) fn check_licensee(&self, index: usize, customer: usize) {
        let may_be_empty = self.was_transferred || self.model.sales[index].is_public_trial;
        let is_right = self.licensee == format!("customer-{customer}")
            || (may_be_empty && self.licensee.is_empty());
        promise!(P5, is_right, "a license has the wrong name: {:?}", self.licensee);
    }

    /// Tries a copy of a working machine with another disk.
    pub(super) async fn check_binding(&mut self, index: usize, site: usize) {
        let sale = self.model.sales[index].clone();
        if site >= SERVERS || !self.model.sales.iter().any(|it| it.is_tight) {
            return;
        }
        let (copy, mut traits) =
            (tempfile::tempdir_in(self.dir.path()).unwrap(), Self::traits(site));
        self.copy_store(site, copy.path());
        traits[1] = Trait::new(TraitKind::Disk, "serial", "another disk".to_owned());
        let store = local::Store::at(copy.path()).clock(self.time.clone()).host("copy", traits);
        let options = Options::without_server().local_licenses(Some(store));
        let client = self.application(sale.vendor(), options).await;
        let works = self.count(&client, index, 1, None).await == 1;
        let mut here =
            self.model.places.keys().filter(|it| it.1 == site).map(|it| &self.model.sales[it.0]);
        let may_stop = here.any(|it| it.is_tight && it.vendor() == sale.vendor());
        promise!(P1, works || may_stop, "a new disk stops a license: {}", self.refusal);
        promise!(
            P2,
            !works || !sale.is_tight || sale.plan == Plan::Trial,
            "a tight license runs on another disk"
        );
    }
}

/// A license with so many free seats pays for half as many of `solver`.
pub(super) async fn check_tokens(client: &Client, sale: usize, free: u64) {
    let mut seats = Vec::new();
    for _ in 0..=free / 2 {
        seats.extend(client.acquire("solver").features(1 << sale).send().await);
    }
    promise!(P1, seats.len() as u64 >= free / 2, "free tokens are refused");
    promise!(P2, seats.len() as u64 <= free / 2, "more tokens are used than were sold");
    for seat in seats {
        seat.release().await.unwrap();
    }
}
