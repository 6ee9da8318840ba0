//! Takes one step, in the real system and in the model.
//!
//! The model follows each command that reports success, and the checks then show whether it did
//! what it said. A command that a paying user needs must succeed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::cluster::Cluster;
use trine_activation::File;

use super::exemptions::Exemption;
use super::model::{
    ACCOUNTS, CAM, CONTACT_DAYS, Device, GRACE_DAYS, REFILL_BELOW, REFILL_BY, REFILL_MAX, SERVERS,
    Sale,
};
use super::steps::{Extra, Holder, Kind, Plan, Step};
use super::time::{is_leap_free, show_day};
use super::vendor::{STAFF, Vendor};
use super::world::{CLONES, FIRM, World, promise};

pub(super) const SALES_MAX: usize = 5;

impl World {
    /// Returns the sales that it touched, or `None` if it did not apply or was refused.
    pub(super) async fn apply(&mut self, step: Step) -> Option<Vec<usize>> {
        use Step::*;
        // The portal dates a change of price, item or customer to the second.
        let is_dated = matches!(
            step,
            Price(..) | ChangeItem(_) | ChangePlan(_) | BuyOut(_) | Transfer(_) | Restore(..)
        );
        sleep(Duration::from_secs(is_dated.into())).await;
        let loses_units =
            matches!(step, Reinstall(_) | CloneMachine(_) | Free(..) | Replace(..) | Backup);
        if Exemption::UnreportedUnits.covers(loses_units && !self.model.unreported.is_empty()) {
            for (_, site, ..) in self.model.unreported.clone() {
                self.bring_online(site).await;
                self.settle(false).await;
            }
        }
        let known: Vec<_> =
            (0..self.tickets.len()).filter(|it| !self.model.sales[*it].is_lost).collect();
        let touched = match step {
            SendAllReports => {
                self.send_all_reports();
                Vec::new()
            }
            Sell(kind, plan, customer, extras) => {
                vec![self.sell(kind, plan, customer, extras).await?]
            }
            Seats(it, _)
            | Machines(it, _)
            | End(it, _)
            | Refill(it)
            | Renew(it)
            | PayThrough(it, _)
            | Correct(it, _)
            | Cancel(it)
            | Resume(it)
            | Suspend(it)
            | Reinstate(it)
            | Revoke(it)
            | ChangeItem(it)
            | ChangePlan(it)
            | ChangeProduct(it)
            | BuyOut(it)
            | Transfer(it)
            | Extend(it, _)
            | NewCode(it)
            | Assign(it, _) => {
                let sale = pick(&known, it)?;
                self.change(sale, step).await.map(|()| vec![sale])?
            }
            Activate(it, _)
            | Replace(it, _)
            | Deactivate(it, _)
            | Free(it, _)
            | Move(it)
            | Consume(it, ..)
            | ConsumeOffline(it, ..)
            | Produce(it, _)
            | ByFile(it, _)
            | Borrow(it, _) => {
                let sale = pick(&known, it)?;
                self.use_ticket(sale, step).await.map(|()| vec![sale])?
            }
            Repair(it) => vec![self.repair(pick(&known, it)?).await?],
            PublicTrial(site) => vec![self.public_trial(site).await?],
            Relocate(it, kind) => vec![self.relocate(pick(&known, it)?, kind).await?],
            ImportAgain(it) => {
                let sale = pick(&known, it)?;
                let file = File(self.model.sales[sale].file.clone()?.into());
                let outcome = self.seller(sale).must("POST import", json!({"file": file})).await;
                promise!(P2, outcome["tickets"] == 0, "a key is imported twice");
                vec![sale]
            }
            KeepCopy(it, site) => {
                let sale = pick(&known, it)?;
                self.keep_copy(sale, site).await.map(|()| vec![sale])?
            }
            _ => self.other(step).await.map(|()| known)?,
        };
        self.settle(matches!(step, Days(_) | Resync(_) | ReplaceRoot)).await;
        Some(touched)
    }

    async fn sell(
        &mut self,
        kind: Kind,
        plan: Plan,
        customer: usize,
        extras: [Extra; 2],
    ) -> Option<usize> {
        let (index, mut sale) =
            (self.tickets.len(), Sale::new(kind, plan, customer, &extras, self.model.today));
        (index < SALES_MAX).then_some(())?;
        self.start_vendor(sale.vendor()).await;
        if (sale.is_hosted() || sale.has_places) && self.hosting.is_empty() {
            self.add_hosting_cluster().await;
        }
        let moves = if extras.contains(&Extra::NoMoves) { 0 } else { 2 };
        let mut terms = match kind {
            Kind::Server => json!({"hosting": "server", "borrow": "60d", "moves": moves}),
            Kind::Team => json!({"hosted": "enterprise", "borrow": "60d"}),
            Kind::Personal => json!({"hosted": "personal"}),
            _ => json!({"hosting": "machine", "machines": sale.machines, "moves": moves}),
        };
        (terms["seats"], terms["units"]) = (json!(sale.terms.seats), json!(sale.terms.units));
        (terms["feature_map"], terms["trial_days"]) =
            (json!(1 << index), json!(sale.terms.trial_days));
        terms["fields"] = json!({"sale": index.to_string()});
        terms["prices"] = json!(sale.has_prices.then(|| json!({"solver": 2})));
        terms["devices"] = json!(sale.has_quota.then_some(1_000));
        terms["perpetual_fallback"] = json!(sale.terms.falls_back.then_some(true));
        terms["machine_changes"] = json!(self.model.changes.limit);
        terms["binding"] = json!(sale.is_tight.then_some("tight"));
        if sale.has_places {
            terms["places"] = json!(["hosted", "server", "machine"]);
            (terms["borrow"], terms["moves"], terms["machines"]) =
                (json!("60d"), json!(moves), Value::Null);
        }
        terms["borrow_content"] = json!(terms.get("borrow").map(|_| index.is_multiple_of(2)));
        if sale.needs_contact {
            (terms["contact_every"], terms["copies"]) =
                (json!(format!("{CONTACT_DAYS}d")), json!(1));
        }
        if sale.refills {
            (terms["refill_below"], terms["refill_by"]) = (json!(REFILL_BELOW), json!(REFILL_BY));
            terms["refill_max"] = json!(REFILL_MAX);
        }
        match sale.plan {
            Plan::Paid | Plan::Auto => {
                terms["subscription"] =
                    json!(if sale.is_monthly { "monthly" } else { "anniversary" })
            }
            _ => terms["expiration"] = json!(sale.terms.end.map(show_day)),
        }
        if sale.plan == Plan::Paid {
            (terms["renew_on_payment"], terms["grace_days"]) = (json!(true), json!(GRACE_DAYS));
        }
        let user = self.user_ids.get(&(customer, 0)).filter(|_| kind == Kind::Personal);
        sale.holder = user.map_or(Holder::Nobody, |_| Holder::Person(0));
        let body = json!({
            "product_id": sale.item + 1, "customer_id": customer + 1, "user_id": user, "terms": terms,
            "reference": format!("order-of-customer-{customer}"),
            "paid_through": sale.starts_short.then(|| show_day(sale.paid)),
        });
        let vendor = &self.vendors[&sale.vendor()];
        terms["reseller"] =
            json!((sale.vendor() == 0 && self.model.resold.contains(&customer)).then_some("shop"));
        sale.file = extras.contains(&Extra::Imported).then(|| as_csv(index, &sale, terms));
        let ticket = if let Some(file) = sale.file.clone() {
            vendor.must("POST import", json!({"file": File(file.into())})).await;
            vendor.list(STAFF, "tickets").await.remove(0)
        } else {
            vendor.must("POST tickets", body).await
        };
        let mut earlier = self.tickets.iter().zip(&self.model.sales);
        let is_reused =
            earlier.any(|(old, it)| old["id"] == ticket["id"] && it.vendor() == sale.vendor());
        promise!(P5, !is_reused, "a new buyer gets the id of another's ticket");
        self.tickets.push(ticket);
        self.model.sales.push(sale);
        Some(index)
    }

    /// What the vendor's staff do to a ticket.
    pub(super) async fn change(&mut self, index: usize, step: Step) -> Option<()> {
        use Step::*;
        let (today, ticket) = (self.model.today, &self.tickets[index]);
        let (mut sale, none) = (self.model.sales[index].clone(), json!({}));
        let was_valid = sale.is_running(today);
        let (route, body) = match step {
            Seats(_, seats) => {
                sale.terms.seats = seats;
                ("PATCH ", json!({"terms": {"seats": seats}}))
            }
            Machines(_, machines) => {
                sale.machines = machines;
                ("PATCH ", json!({"terms": {"machines": machines}}))
            }
            End(_, days) if sale.plan == Plan::Trial => {
                sale.terms.trial_days = Some(days);
                ("PATCH ", json!({"terms": {"trial_days": days}}))
            }
            End(_, days) => {
                sale.terms.end = Some(today + days);
                ("PATCH ", json!({"terms": {"expiration": show_day(today + days)}}))
            }
            Extend(_, days) => {
                sale.terms.trial_days = Some(sale.terms.trial_days? + days);
                ("POST /extend", json!({"days": days}))
            }
            Refill(_) => {
                sale.terms.units = Some(sale.terms.units? + 400);
                ("POST /refill", json!({"units": 400}))
            }
            Renew(_) => {
                is_leap_free(sale.paid.max(today)).then(|| sale.pay(None, today))?;
                ("POST /renew", none)
            }
            PayThrough(_, days) => {
                sale.pay(Some(today + days), today);
                ("POST /renew", json!({"paid_through": show_day(today + days)}))
            }
            Correct(_, days) => {
                (sale.paid, sale.terms.end > Some(today)).1.then_some(())?;
                sale.paid = today + days;
                sale.schedule(today);
                ("POST /renew", json!({"paid_through": show_day(sale.paid), "correction": "typo"}))
            }
            Cancel(_) | Resume(_) => {
                let is_canceled = matches!(step, Cancel(_));
                if std::mem::replace(&mut sale.is_canceled, is_canceled) != is_canceled {
                    sale.schedule(today);
                    sale.renew_if_due(today);
                }
                (if is_canceled { "POST /cancel" } else { "POST /resume" }, none)
            }
            Suspend(_) | Reinstate(_) => {
                sale.terms.is_stopped = matches!(step, Suspend(_));
                (if sale.terms.is_stopped { "POST /suspend" } else { "POST /reinstate" }, none)
            }
            Revoke(_) => {
                (sale.terms.is_stopped, sale.is_revoked) = (true, true);
                ("POST /revoke", none)
            }
            ChangeProduct(_) => {
                let counts = sale.terms.units.is_some()
                    || sale.has_quota
                    || sale.has_prices
                    || sale.plan == Plan::Trial;
                (!counts && self.model.borrows.is_empty()).then_some(())?;
                sale.item = if sale.item == CAM { 0 } else { CAM };
                sale.had_both_products = true;
                ("POST /item", json!({"product_id": sale.item + 1, "terms": ticket["terms"]}))
            }
            ChangeItem(_) | ChangePlan(_) | BuyOut(_) => {
                let mut terms = Some(ticket["terms"].clone()).filter(|_| sale.item != CAM)?;
                if matches!(step, BuyOut(_)) {
                    sale.is_subscription().then_some(())?;
                    for term in
                        ["subscription", "renew_on_payment", "grace_days", "perpetual_fallback"]
                    {
                        terms[term] = Value::Null;
                    }
                    (sale.plan, sale.terms.end, sale.terms.falls_back) =
                        (Plan::Forever, None, false);
                }
                if matches!(step, ChangePlan(_)) {
                    sale.is_subscription().then_some(())?;
                    (sale.is_monthly, sale.had_both_plans) = (!sale.is_monthly, true);
                    terms["subscription"] =
                        json!(if sale.is_monthly { "monthly" } else { "anniversary" });
                    sale.schedule(today);
                    sale.renew_if_due(today);
                }
                terms["units"] = json!(sale.terms.units.map(|_| 50));
                (sale.item, sale.terms.units) = (1 - sale.item, sale.terms.units.map(|it| it + 50));
                ("POST /item", json!({"product_id": sale.item + 1, "terms": terms}))
            }
            Transfer(_) => {
                (sale.customer, sale.holder) = ((sale.customer == 0).into(), Holder::Nobody);
                ("POST /customer", json!({"customer_id": sale.customer + 1}))
            }
            NewCode(_) => ("POST /code", none),
            Assign(_, holder) => {
                ((sale.is_hosted() || sale.kind == Kind::Machine)
                    && std::mem::replace(&mut sale.holder, holder) != holder)
                    .then_some(())?;
                let body = match holder {
                    Holder::Nobody => none,
                    Holder::Person(person) => {
                        json!({"user_id": self.user_ids.get(&(sale.customer, person))?})
                    }
                    Holder::Group => json!({"group_id": sale.customer + 1}),
                };
                ("PUT /assignment", body)
            }
            _ => unreachable!(),
        };
        let route = route.replace(' ', &format!(" tickets/{}", ticket["id"]));
        let outcome = self.seller(index).call(STAFF, &route, body).await;
        let is_payment = matches!(step, Renew(_) | PayThrough(..)) && sale.plan == Plan::Paid;
        let must = was_valid && (is_payment || matches!(step, Refill(_) | BuyOut(_)));
        promise!(P1, outcome.is_ok() || !must, "a payment is refused: {outcome:?}");
        let days = outcome.ok()?["terms"]["trial_days"].as_i64();
        if let Extend(_, added) = step {
            // An ended trial also gets the days that have passed.
            let least = sale.terms.trial_days.max(sale.first_use.map(|it| today - it + added));
            promise!(P1, days >= least, "an extension is too short: {days:?}");
            promise!(
                P2,
                days <= least.max(Some(today + 1 + added)),
                "an extension is too long: {days:?}"
            );
            sale.terms.trial_days = days;
        }
        sale.is_stop_unsigned = sale.terms.is_stopped
            && (sale.is_stop_unsigned || self.model.is_borrowed_elsewhere(index));
        self.was_transferred |= matches!(step, Transfer(_));
        for borrow in self.model.borrows.iter_mut().filter(|it| it.sale == index) {
            borrow.was_transferred |= matches!(step, Transfer(_));
        }
        let was_personal = matches!(self.model.sales[index].holder, Holder::Person(_));
        if matches!(step, Transfer(_) | NewCode(_))
            || (matches!(step, Assign(..)) && (sale.is_hosted() || was_personal))
        {
            self.model.end_code(index);
        }
        self.model.sales[index] = sale;
        Some(())
    }

    /// The steps that name no ticket.
    async fn other(&mut self, step: Step) -> Option<()> {
        use Step::*;
        let vendor = self.vendor();
        let account = async |customer: usize| {
            vendor.list(STAFF, &format!("accounts?customer_id={}", customer + 1)).await.pop()
        };
        let user = |customer: usize, person: usize, disabled: bool| {
            let email = format!("person-{person}@example.com");
            json!({"email": email, "role": "customer-user", "customer_id": customer + 1, "disabled": disabled})
        };
        match step {
            Price(item, royalty) => {
                vendor
                    .must(&format!("PUT products/{}", item + 1), Vendor::item(item, royalty))
                    .await;
                self.model.prices[0][item] = royalty;
            }
            Resell(customer) => {
                let joins = !self.model.resold.contains(&customer);
                let body = json!({"name": format!("customer-{customer}"), "reseller_id": joins.then_some(1)});
                vendor.must(&format!("PUT customers/{}", customer + 1), body).await;
                _ = self.model.resold.insert(customer) || self.model.resold.remove(&customer);
            }
            LimitChanges(limit) => self.model.changes.limit = Some(limit),
            NewShopKey => {
                // The reply has a secret, and cannot be repeated.
                vendor.replies_until_loss.store(0, Ordering::Relaxed);
                let key = vendor
                    .must("POST keys", json!({"name": "shop", "scopes": ["tickets:write"]}))
                    .await;
                if let Some(old) = self.shop_keys.last() {
                    let _ =
                        vendor.call(STAFF, &format!("DELETE keys/{}", old["id"]), json!({})).await;
                }
                self.shop_keys.push(key);
            }
            Invite(customer, person) => {
                let route = self
                    .user_ids
                    .get(&(customer, person))
                    .map_or("POST users".into(), |id| format!("PUT users/{id}"));
                let added = vendor.call(customer, &route, user(customer, person, false)).await;
                promise!(P5, added.is_ok(), "a customer cannot invite a person: {added:?}");
                self.user_ids.insert((customer, person), added.ok()?["id"].as_i64()?);
                self.model.users.insert((customer, person));
            }
            RemoveUser(customer, person) => {
                let route = format!("PUT users/{}", self.user_ids.get(&(customer, person))?);
                vendor.call(customer, &route, user(customer, person, true)).await.unwrap();
                self.model.users.remove(&(customer, person));
                self.model
                    .devices
                    .retain(|it| (it.customer, it.person) != (customer, Some(person)));
            }
            Erase(customer, person) => self.erase(customer, person).await?,
            JoinOrLeave(customer, person) => {
                let path = format!(
                    "groups/{}/members/{}",
                    customer + 1,
                    self.user_ids.get(&(customer, person))?
                );
                let is_member = self.model.members.contains(&(customer, person));
                let method = if is_member { "DELETE" } else { "PUT" };
                vendor.call(customer, &format!("{method} {path}"), json!({})).await.unwrap();
                _ = self.model.members.insert((customer, person))
                    || self.model.members.remove(&(customer, person));
            }
            Approve(customer, person, machine) => {
                self.user_ids.get(&(customer, person))?;
                return self.sign_in(machine, (customer, Some(person)), None).await;
            }
            SignOut(number) | RemoveDevice(number) => {
                let devices = self.model.devices.iter().filter(|it| !it.is_wiped);
                let machine = pick(&devices.map(|it| it.machine).collect::<Vec<_>>(), number)?;
                if matches!(step, SignOut(_)) {
                    // The portal has acted even if its reply is lost.
                    let _ = self.sign_ins(machine).sign_out(&vendor.url).await;
                } else {
                    let device = self.model.device_on(machine)?;
                    let route = format!("DELETE devices/{}", self.listed(device).await["id"]);
                    vendor.call(device.customer, &route, json!({})).await.unwrap();
                }
                self.model.devices.retain(|it| it.machine != machine || it.is_wiped);
            }
            Reinstall(machine) => {
                std::fs::remove_dir_all(self.home(machine, 0)).ok()?;
                self.clones.remove(&machine).inspect(|_| self.remove_clones(machine));
                for (_, place) in self.model.places.iter_mut().filter(|(key, _)| key.1 == machine) {
                    place.was_reinstalled |= place.held.take().is_some();
                }
                self.model.devices.iter_mut().for_each(|it| it.is_wiped |= it.machine == machine);
            }
            CloneMachine(number) => {
                let places = self
                    .model
                    .places
                    .iter()
                    .filter(|(key, it)| key.1 < SERVERS && it.held.is_some());
                let machine = pick(&places.map(|(key, _)| key.1).collect::<Vec<_>>(), number)?;
                (!self.clones.contains_key(&machine)).then_some(())?;
                for copy in (1..=CLONES).map(|copy| self.home(machine, copy).join("local")) {
                    std::fs::create_dir_all(&copy).unwrap();
                    self.copy_store(machine, &copy);
                }
                self.clones.insert(machine, Vec::new());
            }
            MoveAccount(customer) => {
                let account = account(customer).await?;
                // A move waits for borrowed seats, and leaves lost tickets behind.
                self.give_back(|_, it| it.site == ACCOUNTS + customer).await;
                self.model
                    .borrows
                    .iter()
                    .all(|it| it.is_returned || it.site != ACCOUNTS + customer)
                    .then_some(())?;
                if self.hosting.len() < 2 {
                    self.add_hosting_cluster().await;
                }
                let target = self.hosting.keys().find(|id| account["cluster_id"] != **id)?;
                let route = format!("POST accounts/{}/move", account["id"]);
                self.vendor().must(&route, json!({"cluster_id": target})).await;
            }
            Resync(customer) => {
                let account = account(customer).await?;
                vendor.must(&format!("POST accounts/{}/sync", account["id"]), json!({})).await;
                vendor
                    .must(&format!("POST clusters/{}/sync", account["cluster_id"]), json!({}))
                    .await;
            }
            ReplaceKey => vendor.new_firm_key().await,
            ReplaceRoot => self.vendors.get_mut(&0)?.new_root(FIRM).await,
            ChangeOver(number) => {
                let ((new, file), old) = vendor.roots.split_last().filter(|it| !it.1.is_empty())?;
                if let Some(account) = account(number % 2).await {
                    vendor.must(&format!("POST accounts/{}/root", account["id"]), json!({})).await;
                }
                if let Some(operator) =
                    self.servers.get(&(SERVERS + number % 2)).map(Cluster::operator)
                {
                    operator.add_trust(file.clone()).await.unwrap();
                    for (old, _) in old {
                        operator
                            .rotate_root(&old.fingerprint(), &hex::encode(new.key.digest()))
                            .await
                            .unwrap();
                    }
                }
            }
            Offline(site) => self.model.offline.insert(site).then_some(())?,
            LoseReply(after) => {
                vendor.replies_until_loss.store(i64::from(after) + 1, Ordering::Relaxed)
            }
            Return(number) => {
                let number = number.checked_rem(self.borrowed.len())?;
                self.give_back(|position, _| position == number).await;
            }
            Days(days) => {
                let today = Some(self.model.today + days).filter(|it| is_leap_free(*it + 31))?;
                // Cluster time does not skip, so a return takes the place of a borrow's end.
                self.give_back(|_, it| it.end <= today).await;
                self.model.borrows.retain(|it| !(it.is_returned && it.site >= ACCOUNTS));
                // A running portal extends its devices' tokens long before their year is over.
                if days > 190 && !self.hosting.is_empty() {
                    self.time.skip(190).await;
                    self.work(true).await;
                    self.time.skip(days - 190).await;
                } else {
                    self.time.skip(days).await;
                }
                self.model.today = today;
                self.model.sales.iter_mut().for_each(|it| it.renew_if_due(today));
            }
            Backup => self.back_up().await,
            Restore(sale, seats) => self.restore(sale, seats).await?,
            BackupServer(number) | RestoreServer(number) => {
                let site = pick(&self.servers.keys().copied().collect::<Vec<_>>(), number)?;
                self.give_back(|_, it| it.site == site).await;
                if matches!(step, RestoreServer(_)) {
                    return self.restore_server(site).await;
                }
                self.saved_use.insert(Some(site), self.model.used.clone());
                self.server_backups.insert(site, self.servers[&site].backup().await);
            }
            _ => unreachable!(),
        }
        Some(())
    }

    async fn erase(&mut self, customer: usize, person: usize) -> Option<()> {
        let id = self.user_ids.remove(&(customer, person))?;
        self.vendor().must(&format!("POST users/{id}/erase"), json!({})).await;
        self.model.users.remove(&(customer, person));
        let was_member = self.model.members.remove(&(customer, person));
        for (index, sale) in self.model.sales.clone().into_iter().enumerate() {
            let knew_code = sale.holder == Holder::Person(person)
                || (was_member && sale.holder == Holder::Group);
            if sale.customer == customer && sale.kind == Kind::Machine && knew_code && !sale.is_lost
            {
                let known = &self.tickets[index];
                let now =
                    self.vendor().must(&format!("GET tickets/{}", known["id"]), json!({})).await;
                promise!(
                    P4,
                    sale.is_revoked || now["code"] != known["code"],
                    "an erased person's code works"
                );
                self.model.end_code(index);
            }
        }
        self.model.devices.retain(|it| (it.customer, it.person) != (customer, Some(person)));
        for sale in &mut self.model.sales {
            // The ticket stays with the erased user. A later invitation makes a new one.
            if (sale.customer, sale.holder) == (customer, Holder::Person(person)) {
                sale.holder = Holder::Person(usize::MAX);
            }
        }
        let log = json!(self.vendor().list(STAFF, "audit-log?limit=1000").await).to_string();
        let is_named = log.contains(&format!("person-{person}@"));
        let has_other = self.user_ids.contains_key(&(1 - customer, person));
        promise!(P6, !is_named || has_other, "an erased person is still named");
        Some(())
    }

    /// A device as its customer sees it, or null.
    pub(super) async fn listed(&self, device: &Device) -> Value {
        let devices = self.vendor().list(device.customer, "devices").await;
        devices.into_iter().find(|it| it["uid"] == device.uid).unwrap_or_default()
    }

    /// A ticket's activations that are in use, by site.
    pub(super) async fn activations(&self, sale: usize) -> BTreeMap<usize, Value> {
        let (path, mut found) =
            (format!("tickets/{}/activations", self.tickets[sale]["id"]), BTreeMap::new());
        for activation in self.seller(sale).list(STAFF, &path).await {
            if activation["ended_at"].is_null() && activation["account"].is_null() {
                let mut site =
                    activation["name"].as_str().and_then(|it| it["machine-".len()..].parse().ok());
                for (number, server) in
                    self.servers.iter().filter(|_| site.is_none()).collect::<Vec<_>>()
                {
                    let id = server.operator().status_without_licenses().await.unwrap().cluster_id;
                    site = site.or((activation["cluster"] == id).then_some(*number));
                }
                promise!(
                    P1,
                    found.insert(site.unwrap(), activation).is_none(),
                    "one site takes two places"
                );
            }
        }
        found
    }
}

fn as_csv(index: usize, sale: &Sale, mut row: Value) -> String {
    row["key"] = format!("old.key/{index}").into();
    row["customer"] = format!("customer-{}", sale.customer).into();
    row["item"] = format!("item-{}", sale.item).into();
    row["user"] = json!((sale.holder != Holder::Nobody).then_some("person-0@example.com"));
    row["paid_through"] = json!(row.get("subscription").map(|_| show_day(sale.paid)));
    let quoted = |it| format!("\"{}\"", crate::table::text(it).replace('"', "\"\""));
    let cells = row.as_object().unwrap().iter().map(|it| (it.0.as_str(), quoted(it.1)));
    let (names, values): (Vec<_>, Vec<_>) = cells.unzip();
    format!("{}\n{}", names.join(","), values.join(","))
}

pub(super) fn pick(among: &[usize], number: usize) -> Option<usize> {
    Some(among[number.checked_rem(among.len())?])
}
