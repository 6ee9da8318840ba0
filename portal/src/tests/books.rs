//! C5: all reports add up to the model's sums, and the past reads the same later.
//!
//! The portal divides the paid days into periods, within limits that are checked here. The model
//! says what each period bills, and to whom.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::exemptions::Exemption;
use super::model::Sale;
use super::steps::Step;
use super::time::{parse_day, show_day};
use super::vendor::STAFF;
use super::world::{World, promise};
use crate::domain::Actor;

/// A ticket or one of its periods.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Position {
    /// The customer and the reseller.
    payer: (String, String),
    item: String,
    quantity: i64,
}

#[derive(Debug, Clone)]
struct Period {
    end: i64,
    /// What it has invoiced, which a refund credits.
    billed: Vec<Position>,
    now: Position,
}

/// The sums of one ticket in the reports.
#[derive(Debug, Clone, Default, PartialEq)]
struct Sums {
    /// By payer and item.
    invoiced: BTreeMap<((String, String), String), i64>,
    renewed: i64,
    changed: i64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Books {
    held: Position,
    is_subscription: bool,
    /// By their first days.
    periods: BTreeMap<i64, Period>,
    sums: Sums,
    /// It has had more than renewals and refills since the backup.
    pub has_changed: bool,
}

fn text(value: &Value) -> String {
    crate::table::text(value)
}

fn sum<'a>(rows: impl IntoIterator<Item = &'a Value>, column: &str) -> i64 {
    rows.into_iter().filter_map(|it| it[column].as_i64()).sum()
}

fn is_capacity(row: &&Value) -> bool {
    row["unit"] == "seats" || row["unit"] == "machines"
}

impl Position {
    fn of(row: &Value) -> Self {
        let payer = (text(&row["customer"]), text(&row["reseller"]));
        Self { payer, item: text(&row["item"]), quantity: row["quantity"].as_i64().unwrap() }
    }
}

impl Sums {
    fn invoice(&mut self, position: &Position, times: i64) {
        *self.invoiced.entry((position.payer.clone(), position.item.clone())).or_default() +=
            times * position.quantity;
        self.invoiced.retain(|_, it| *it != 0);
    }
}

impl Books {
    /// Follows a ticket to its present state and periods.
    fn follow(&mut self, sale: &Sale, now: Position, periods: &BTreeMap<i64, i64>, today: i64) {
        let (old, is_new) = (self.held.clone(), self.held.item.is_empty());
        let is_billed = i64::from(!(sale.is_public_trial || is_new && sale.file.is_some()));
        self.has_changed |= old != now || self.is_subscription != sale.is_subscription();
        for (_, period) in self.periods.extract_if(.., |start, _| !periods.contains_key(start)) {
            self.sums.changed -= period.now.quantity;
            period.billed.iter().for_each(|it| self.sums.invoice(it, -1));
            self.has_changed = true;
        }
        if !sale.is_subscription() && (is_new || self.is_subscription || old.payer == now.payer) {
            self.sums.invoice(&old, -is_billed * i64::from(!self.is_subscription));
            self.sums.invoice(&now, is_billed);
        }
        for (&start, &end) in periods {
            let Some(period) = self.periods.get_mut(&start) else {
                self.sums.renewed += if is_new { 0 } else { now.quantity };
                self.sums.invoice(&now, is_billed);
                self.periods
                    .insert(start, Period { end, billed: vec![now.clone()], now: now.clone() });
                continue;
            };
            // A period that had ended has missed the changes in its days of grace.
            let runs_again = period.end < today && today <= end;
            self.has_changed |= std::mem::replace(&mut period.end, end) != end;
            let outlasts = sale.terms.falls_back && end == sale.paid && old.payer == now.payer;
            if (end < today && !outlasts) || (old == now && !runs_again) || sale.is_revoked {
                continue;
            } else if start >= today || period.now.payer.0 != now.payer.0 {
                period.now.payer = now.payer.clone();
            }
            let keeps_highest = start < today && old.item == now.item;
            let quantity = now.quantity.max(if keeps_highest { period.now.quantity } else { 0 });
            self.sums.changed += quantity - period.now.quantity;
            self.sums.invoice(&period.now, -1);
            period.billed.push(Position { quantity: -period.now.quantity, ..period.now.clone() });
            (period.now.quantity, period.now.item) = (quantity, now.item.clone());
            period.billed.push(period.now.clone());
            self.sums.invoice(&period.now, 1);
        }
        (self.held, self.is_subscription) = (now, sale.is_subscription());
    }
}

impl World {
    pub(super) async fn rows(&self, sale: usize, report: &str) -> Vec<Value> {
        let mut rows = self.seller(sale).list(STAFF, &format!("reports/{report}")).await;
        rows.retain(|it| it["ticket_id"] == self.tickets[sale]["id"]);
        rows
    }

    /// Books the last step in the model.
    pub(super) async fn keep_books(&mut self) {
        for (index, sale) in self.model.sales.clone().iter().enumerate().filter(|it| !it.1.is_lost)
        {
            let path = format!("tickets/{}/periods?limit=1000", self.tickets[index]["id"]);
            let days = |it: &Value| parse_day(&it["starts_on"]).zip(parse_day(&it["ends_on"]));
            let periods = BTreeMap::from_iter(
                self.seller(index).list(STAFF, &path).await.iter().filter_map(days),
            );
            let (length, mut last) =
                (if sale.is_monthly && !sale.had_both_plans { 31 } else { 366 }, i64::MIN);
            for (&start, &end) in &periods {
                promise!(C5, last < start && start <= end, "periods overlap: {periods:?}");
                last = end;
            }
            let paid: i64 = periods.iter().map(|(start, end)| end + 1 - start).sum();
            let stretches =
                periods.keys().filter(|it| !periods.values().any(|end| end + 1 == **it)).count();
            promise!(
                C5,
                paid <= (periods.len() * length + stretches * 14) as i64,
                "days are not billed: {periods:?}"
            );
            promise!(
                C5,
                last == sale.paid || !sale.is_subscription(),
                "the periods end on the wrong day: {last}, not {}",
                sale.paid
            );
            let has_reseller = sale.vendor() == 0 && self.model.resold.contains(&sale.customer);
            let now = Position {
                payer: (
                    format!("customer-{}", sale.customer),
                    if has_reseller { "shop" } else { "" }.into(),
                ),
                item: format!("item-{}", sale.item),
                quantity: if sale.is_local() && !sale.has_places {
                    sale.machines as i64
                } else {
                    sale.terms.seats as i64
                },
            };
            self.books.entry(index).or_default().follow(sale, now, &periods, self.model.today);
        }
    }

    /// Lowers a ticket's quantity to 1, and corrects a line of its running period by the excess.
    pub(super) async fn repair(&mut self, index: usize) -> Option<usize> {
        let (sale, today) = (&self.model.sales[index], self.model.today);
        let counts_machines = sale.is_local() && !sale.has_places;
        let step = if counts_machines { Step::Machines(index, 1) } else { Step::Seats(index, 1) };
        self.change(index, step).await?;
        self.keep_books().await;
        let lines = self.rows(index, "sales").await;
        let books = self.books.get_mut(&index)?;
        let running = books.periods.range_mut(..=today).rfind(|it| it.1.end >= today);
        let Some((&start, Period { now, billed, .. })) = running else { return Some(index) };
        let line = lines.iter().filter(is_capacity).rfind(|it| {
            let (line, day) = (Position::of(it), parse_day(&it["starts_on"]));
            let is_in_period =
                day.map_or(parse_day(&it["booked_on"]) >= Some(start), |it| it == start);
            is_in_period
                && line.quantity > 0
                && (&line.payer, &line.item) == (&now.payer, &now.item)
        });
        if let Some(line) = line.filter(|_| now.quantity > 1) {
            let credit = Position { quantity: 1 - now.quantity, ..now.clone() };
            // Each seat is credited to a reseller of this customer who was billed for one.
            for _ in 1..now.quantity {
                let balance = |payer: &Position| -> i64 {
                    let is_same =
                        |it: &&Position| (&it.payer, &it.item) == (&payer.payer, &now.item);
                    billed.iter().filter(is_same).map(|it| it.quantity).sum()
                };
                let is_own = |it: &&Position| (&it.payer.0, &it.item) == (&now.payer.0, &now.item);
                let payers = [&*now].into_iter().chain(billed.iter().rev().filter(is_own));
                let payer = { payers }.find(|it| balance(it) > 0).unwrap_or(now);
                let seat = Position { quantity: -1, ..payer.clone() };
                books.sums.invoice(&seat, 1);
                billed.push(seat);
            }
            books.sums.changed += credit.quantity;
            (now.quantity, books.has_changed) = (1, true);
            let body = json!({"quantity": credit.quantity, "note": "typing error"});
            self.seller(index).must(&format!("POST sales/{}/corrections", line["id"]), body).await;
        }
        Some(index)
    }

    async fn reported(&self, sale: usize) -> Sums {
        let changes = self.rows(sale, "changes").await;
        let mut sums = Sums {
            renewed: sum(&self.rows(sale, "renewals").await, "quantity"),
            changed: sum(&changes, "quantity") - sum(&changes, "quantity_before"),
            ..Sums::default()
        };
        self.rows(sale, "invoice")
            .await
            .iter()
            .filter(is_capacity)
            .for_each(|it| sums.invoice(&Position::of(it), 1));
        sums
    }

    /// C6. A ticket that has only been renewed and refilled must have the same sums as before.
    pub(super) async fn compare_restored_books(&mut self, index: usize, is_witnessed: bool) {
        let (reported, mut books) = (self.reported(index).await, self.books[&index].clone());
        let may_differ = books.has_changed || !is_witnessed;
        promise!(
            C6,
            reported == books.sums || Exemption::LostSteps.covers(may_differ),
            "a restore changes a bill: {reported:?}, not {:?}",
            books.sums
        );
        for (start, period) in books.periods.iter_mut().filter(|_| may_differ) {
            let mut tx = self.vendor().portal().read(&Actor::portal()).await.unwrap();
            let sql = "SELECT * FROM sales WHERE ticket_id = $1 AND period_on = $2 ORDER BY id";
            let args = json!([self.tickets[index]["id"], show_day(*start)]);
            let lines: Vec<Value> = tx.all(sql, args).await.unwrap();
            let billed = |it| Position { quantity: sum([it], "billed"), ..Position::of(it) };
            period.billed = lines.iter().map(billed).collect();
            period.now = Position::of(lines.iter().rfind(|it| it["status"].is_string()).unwrap());
        }
        self.books.insert(index, Books { sums: reported, ..books });
    }

    /// Sites report whole days, so this follows a change of day.
    pub(super) async fn check_bills(&mut self) {
        for index in 0..self.tickets.len() {
            if !self.model.sales[index].is_lost {
                self.check_sales(index).await;
                self.check_use(index).await;
            }
        }
        for vendor in self.vendors.values() {
            let billed = sum(&vendor.list(STAFF, "reports/royalties").await, "units");
            let used = sum(&vendor.list(STAFF, "reports/usage").await, "units");
            promise!(C5, used == billed, "two reports differ: {used} and {billed} units");
        }
        if let Some((day, then)) = &self.past {
            for (then, now) in then.iter().zip(self.read_past(*day).await) {
                promise!(C5, *then == now, "a past report has changed: {then} is now {now}");
            }
        }
        self.past = Some((self.model.today - 1, self.read_past(self.model.today - 1).await));
    }

    /// All reports up to a day. Of the use, only what is not shown as late.
    async fn read_past(&self, day: i64) -> Vec<Value> {
        let (mut reports, day) = (Vec::new(), show_day(day));
        for name in ["invoice?to", "sales?to", "renewals?to", "changes?to", "subscriptions?day"] {
            reports.push(self.vendor().list(STAFF, &format!("reports/{name}={day}")).await.into());
        }
        for name in ["royalties", "usage"] {
            let rows = self.vendor().list(STAFF, &format!("reports/{name}?to={day}")).await;
            let timely = |it: &Value| {
                let count = sum([it], "units") + sum([it], "devices") - sum([it], "late");
                (count != 0).then(|| json!([it["customer"], it["item"], it["royalty"], count]))
            };
            reports.push(rows.iter().filter_map(timely).collect());
        }
        reports
    }

    async fn check_sales(&self, index: usize) {
        let (sale, books, today) =
            (&self.model.sales[index], &self.books[&index], self.model.today);
        let reported = self.reported(index).await;
        promise!(C5, reported == books.sums, "the sums differ: {reported:?}, not {:?}", books.sums);
        let running =
            books.periods.range(..=today).filter(|it| it.1.end >= today && !sale.is_revoked);
        let running = Vec::from_iter(running.map(|it| it.1.now.clone()));
        let listed =
            Vec::from_iter(self.rows(index, "subscriptions").await.iter().map(Position::of));
        promise!(
            C5,
            listed == running,
            "the wrong subscription is listed: {listed:?}, not {running:?}"
        );

        let lines = self.rows(index, "sales").await;
        let is_sold = lines.iter().any(|it| it["kind"] == "sale");
        promise!(P3, is_sold == sale.file.is_none(), "an import is booked as a sale");
        let (renewals, rest): (Vec<_>, Vec<_>) =
            lines.iter().filter(is_capacity).partition(|it| it["kind"] == "renewal");
        let booked = [
            sum(renewals, "quantity"),
            sum(rest.into_iter().filter(|it| it["kind"] != "correction"), "quantity"),
            sum(&lines, "units"),
        ];
        let units = sale.terms.units.unwrap_or(0) as i64;
        let sold = [books.sums.renewed, books.held.quantity * i64::from(!sale.is_revoked), units];
        promise!(C5, booked == sold, "the ledger is wrong: {booked:?}, not {sold:?}");
        let imported = if sale.file.is_some() { sum(&lines[..1], "units") } else { 0 };
        let invoiced = sum(&self.rows(index, "invoice").await, "units");
        promise!(
            C5,
            invoiced == units - imported,
            "the wrong units are invoiced: {invoiced} of {units}"
        );
    }

    async fn check_use(&mut self, index: usize) {
        let sale = self.model.sales[index].clone();
        let is_late = self.model.places_of(index).any(|it| self.model.offline.contains(&it.0));
        let (total, due) = (sale.terms.units, self.model.refill_due(index));
        promise!(P1, is_late || total >= due, "a refill is missing: {total:?}, not {due:?}");
        let (royalties, invoice) =
            (self.rows(index, "royalties").await, self.rows(index, "invoice").await);
        let billed = [0, 1].map(|customer| {
            let is_own = |it: &&Value| {
                it["customer"] == format!("customer-{customer}")
                    && !it["amount"].is_null()
                    && self.model.must_report(index, it["royalty"].as_u64().unwrap())
            };
            let (own, lines) = (royalties.iter().filter(is_own), invoice.iter().filter(is_own));
            let billed =
                (sum(own.clone(), "units") + sum(own.clone(), "devices"), sum(own, "amount"));
            let invoiced = (sum(lines.clone(), "quantity"), sum(lines, "amount"));
            promise!(
                C5,
                billed == invoiced,
                "royalties differ from the invoice: {billed:?}, {invoiced:?}"
            );
            (billed.0 as u64, billed.1 as u64)
        });
        let due =
            [0, 1].map(|it| self.model.charges.get(&(index, it)).copied().unwrap_or_default());
        let [count, used] = [billed, due].map(|it| it[0].0 + it[1].0);
        if is_late && count < used {
            return;
        }
        let doubtful = self.model.doubtful.remove(&index).unwrap_or(0);
        let is_near = doubtful > 0 && (used.saturating_sub(doubtful)..=used).contains(&count);
        let is_named = count < used
            && (sale.is_hosted() || sale.has_places)
            && self.unbilled_units().await >= used - count;
        promise!(
            P3,
            billed == due
                || Exemption::LostUse.covers(is_near)
                || Exemption::RemovedLicense.covers(is_named),
            "a bill is wrong: ticket {index} has {billed:?}, not {due:?}"
        );
        self.model.charges.extend([0, 1].map(|it| ((index, it), billed[it])));
    }

    /// The units that the reports name as not billed, if some were used on a removed license.
    async fn unbilled_units(&self) -> u64 {
        let mut tx = self.vendor().portal().read(&Actor::portal()).await.unwrap();
        let sql = "SELECT account, license FROM unassigned_usage WHERE units > 0";
        let rows: Vec<Value> = tx.all(sql, json!([])).await.unwrap();
        drop(tx);
        let mut is_removed = false;
        for (row, cluster) in
            rows.iter().flat_map(|row| self.hosting.values().map(move |it| (row, it)))
        {
            let account =
                cluster.operator().get_account(row["account"].as_str().unwrap()).await.unwrap();
            is_removed |=
                account.licenses.iter().any(|it| it.removed && row["license"] == it.license);
        }
        let report = self.vendor().must("GET reports/invoice", json!({})).await;
        let notes = report["notes"].as_array().into_iter().flatten().filter(|_| is_removed);
        notes.filter_map(|it| it.as_str()?.split_once(" units of ")?.0.parse::<u64>().ok()).sum()
    }
}
