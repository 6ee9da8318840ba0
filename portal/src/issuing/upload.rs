//! Verifies and stores what clusters sign: receipts, usage reports and production reports.

use std::collections::{BTreeMap, BTreeSet};

use common::dates::show_date;
use license::key::PublicKey;
use license::package::Package;
use license::product::WallTime;
use license::report::{self, Body, Report, Statement, Usage};
use license::trust::VendorRoot;
use serde::Deserialize;
use serde_json::{Value, json};
use trine_activation::{File, LowStock, RECEIPT_PERIOD, Uploaded};
use utoipa::ToSchema;

use super::billing::{Figures, UseRow, figures};
use super::revisions::{Holding, Revision};
use crate::db::Tx;
use crate::domain::{Actor, cluster_spelling, has_term};
use crate::error::{Error, Result};
use crate::portal::Portal;

/// The most signed reports in one file, and the most receipts among them.
const REPORTS_MAX: usize = 1_000;
const RECEIPTS_MAX: usize = 64;
const REFILL_AGE_MAX_MS: u64 = 86_400_000;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Upload {
    /// The file as `trine` wrote it.
    file: File,
}

/// A file whose signatures are valid.
struct Verified {
    file: File,
    reports: Vec<Report>,
}

impl Verified {
    fn new(file: &[u8], roots: &[VendorRoot]) -> Result<Self> {
        let file = File(input::to_binary(file).map_err(refuse)?.into());
        // Anyone may upload, and each receipt keeps a copy of its file.
        let listed = crate::portal::compute(|| report::read_unverified(&file.0));
        let listed = listed.map_err(refuse)?;
        let receipts =
            listed.iter().filter(|it| (it.statement.from, it.statement.to) == RECEIPT_PERIOD);
        if listed.len() > REPORTS_MAX || receipts.count() > RECEIPTS_MAX {
            return Err(refuse(format!(
                "The portal takes {REPORTS_MAX} reports or {RECEIPTS_MAX} receipts in one file. \
                 Send several files, or use `trine license sync --send-reports`."
            )));
        }
        let reports = crate::portal::compute(|| report::verify(&file.0, roots));
        Ok(Self { reports: reports.map_err(refuse)?, file })
    }
}

#[derive(Deserialize)]
struct Stored {
    statement: Statement,
}

impl Portal {
    /// Verifies before it takes the write lock, because anyone may call this.
    pub(crate) async fn upload_signed(&self, file: &[u8]) -> Result<Uploaded> {
        let site = Actor::system("site");
        let roots = self.read(&site).await?.vendor_roots().await?;
        let verified = Verified::new(file, &roots)?;
        // The event of a lost ticket stays, although its receipt is then refused.
        let mut tx = self.write(&site).await?;
        tx.recover_from(&verified).await?;
        tx.commit().await?;
        let mut tx = self.write(&site).await?;
        let uploaded = tx.store_signed(verified).await?;
        tx.commit().await?;
        Ok(uploaded)
    }

    /// The report shows that the request comes from the cluster, and which total it has.
    pub(super) async fn refill(&self, stock: &LowStock) -> Result<bool> {
        let site = Actor::system("site");
        let roots = self.read(&site).await?.vendor_roots().await?;
        let Verified { reports, .. } = Verified::new(&stock.report.0, &roots)?;
        // Receipts and other reports pass through the hands of others.
        let is_new = |it: &&Report| {
            it.statement.to.0.abs_diff(it.statement.from.0) == 1_000
                && it.statement.to.0.abs_diff(self.now().0) < REFILL_AGE_MAX_MS
        };
        let report = reports.first().filter(is_new);
        let report = report
            .ok_or(refuse("The request for a refill is not current. Check the cluster's date."))?;
        let mut tx = self.write(&site).await?;
        let (cluster, license) =
            (tx.signer(report).await?.cluster, report.terms.license.to_string());
        let installed = super::refills::total_of(&report.terms.model()).unwrap_or(0);
        let is_due =
            tx.refill_license((&cluster, &license), installed, (stock.left, stock.missing)).await?;
        tx.commit().await.map(|()| is_due)
    }
}

impl Tx {
    pub(crate) async fn upload_signed(&mut self, upload: Upload) -> Result<Uploaded> {
        let verified = Verified::new(&upload.file.0, &self.vendor_roots().await?)?;
        self.recover_from(&verified).await?;
        self.store_signed(verified).await
    }

    async fn recover_from(&mut self, verified: &Verified) -> Result<()> {
        let is_receipt = |it: &&Report| (it.statement.from, it.statement.to) == RECEIPT_PERIOD;
        for receipt in verified.reports.iter().filter(is_receipt) {
            // The portal asks a hosted cluster itself.
            if receipt.terms.account().is_none() {
                self.recover(&receipt.package, None).await?;
            }
        }
        Ok(())
    }

    async fn store_signed(&mut self, Verified { file, reports }: Verified) -> Result<Uploaded> {
        let (mut uploaded, mut stored) = (Uploaded::default(), None);
        let (mut grown, mut used) = (BTreeMap::new(), BTreeSet::new());
        for report in &reports {
            let (holding, statement) = (self.signer(report).await?, &report.statement);
            if (statement.from, statement.to) == RECEIPT_PERIOD {
                uploaded.receipts += u32::from(self.confirm(&holding, report, &file).await?);
                continue;
            }
            let series = if statement.devices().is_some() {
                self.production_series(&holding).await?
            } else {
                holding.usage_series()
            };
            if !self.is_new(&series, statement).await? {
                continue;
            }
            let file_id = match stored {
                Some(id) => id,
                None => {
                    *stored.insert(self.insert("report_files", json!({"content": file})).await?)
                }
            };
            let (mut started, name) = (BTreeSet::new(), report.terms.display_name());
            for (ticket, own, figures) in self.shares(report, &holding, &series).await? {
                // One row of each series has the statement.
                let is_first = !started.contains(&own);
                if is_first && !self.is_new(&own, statement).await? {
                    continue;
                }
                let (from_ms, to_ms, mut detail) = (statement.from, statement.to, json!(figures));
                (detail["from_ms"], detail["to_ms"]) = (json!(from_ms), json!(to_ms));
                self.audit("ticket.report", ticket, detail).await?;
                let payer =
                    self.payer(ticket, (&holding.product, &name), (from_ms, to_ms), None).await?;
                let statement_json = json!(is_first.then_some(statement)).to_string();
                let (series, booked_ms) = (own.clone(), self.now);
                let row = UseRow {
                    file_id,
                    series,
                    from_ms,
                    to_ms,
                    booked_ms,
                    statement_json,
                    payer,
                    figures,
                };
                self.insert("reports", json!(row)).await?;
                used.insert(ticket);
                if started.insert(own.clone()) {
                    grown.insert(own, (ticket, report));
                }
            }
            uploaded.reports += 1;
        }
        for (series, (ticket, report)) in grown {
            uploaded.findings.extend(self.update_findings(&series, ticket, report).await?);
        }
        for ticket in used {
            self.refill_after_use(ticket).await?;
        }
        uploaded.duplicates = reports.len() as u32 - uploaded.receipts - uploaded.reports;
        Ok(uploaded)
    }

    /// The ticket, series and figures of each row for a report.
    async fn shares(
        &mut self,
        report: &Report,
        signer: &Holding,
        series: &str,
    ) -> Result<Vec<(i64, String, Figures)>> {
        let statement = &report.statement;
        let Body::Licenses(licenses) = &statement.body else {
            let row = figures(&statement.body, report.devices_credited())?;
            return Ok(vec![(self.billed_ticket(signer, statement).await?, series.into(), row)]);
        };
        let mut used: BTreeMap<_, _> =
            licenses.iter().map(|(id, it)| (id.to_string(), it.clone())).collect();
        let (mut shares, own) = (Vec::new(), report.terms.license.to_string());
        for (license, holding) in self.licenses_beside(signer, report).await? {
            // A row without use shows that a counted license is reported up to here.
            let sql = &format!(
                "SELECT id FROM tickets t WHERE id = $1 AND cluster = $2 AND {}",
                has_term("t", "units")
            );
            let is_listed = license == own
                || self.number(sql, json!([holding.ticket_id, holding.cluster])).await?.is_some();
            if let Some(usage) = used.remove(&license).or(is_listed.then(Usage::default)) {
                shares.push((
                    holding.ticket_id,
                    holding.usage_series(),
                    figures(&Body::Usage(usage), 0)?,
                ));
            }
        }
        for license in used.into_keys().take(RECEIPTS_MAX) {
            let detail = json!({"license": license, "cluster": signer.cluster});
            self.audit_once("ticket.unknown_license", signer.ticket_id, detail).await?;
        }
        Ok(shares)
    }

    /// The licenses of the signer's product on its cluster, by id. Another customer could claim the
    /// cluster id and even a container's serial, so theirs must have had most of the signer's keys.
    async fn licenses_beside(
        &mut self,
        signer: &Holding,
        report: &Report,
    ) -> Result<BTreeMap<String, Holding>> {
        #[derive(Deserialize)]
        struct Row {
            license: String,
            #[serde(flatten)]
            holding: Holding,
        }
        let sql = "SELECT DISTINCT r.license, r.ticket_id, r.activation_id, a.customer_id, r.cluster, r.product \
                   FROM revisions r JOIN activations a ON a.id = r.activation_id \
                   WHERE r.cluster = $1 AND r.product = $2 AND a.account IS NULL";
        let (mut beside, own) =
            (BTreeMap::new(), (report.terms.license.to_string(), report.terms.serial.0));
        for Row { license, holding } in
            self.all(sql, json!([signer.cluster, signer.product])).await?
        {
            if holding.customer_id != signer.customer_id {
                let ours = self.container_keys(signer, &own.0, own.1).await?;
                let theirs = self.container_keys(&holding, &license, u32::MAX.into()).await?;
                if ours.iter().filter(|it| theirs.contains(it)).count() * 2 <= ours.len() {
                    continue;
                }
            }
            beside.insert(license, holding);
        }
        Ok(beside)
    }

    /// Of the latest revision up to `serial` that has a request.
    async fn container_keys(
        &mut self,
        holding: &Holding,
        license: &str,
        serial: u64,
    ) -> Result<Vec<PublicKey>> {
        let sql = "SELECT * FROM revisions WHERE cluster = $1 AND license = $2 AND serial <= $3 \
                   AND request IS NOT NULL ORDER BY serial DESC, id DESC LIMIT 1";
        let revision: Option<Revision> =
            self.first(sql, json!([holding.cluster, license, serial])).await?;
        let request = revision.as_ref().map(Revision::request).transpose()?.flatten();
        Ok(request.iter().flat_map(|it| it.requests()).map(|it| *it.identity().key()).collect())
    }

    async fn signer(&mut self, report: &Report) -> Result<Holding> {
        let license = report.terms.license.to_string();
        let holding = self.holding(&report.terms.cluster.to_string(), &license).await?;
        let holding = holding.ok_or_else(|| not_imported(report))?;
        if self.activation(holding.activation_id).await?.account.is_some() {
            return Err(refuse("This license is hosted. The portal reads its usage by itself."));
        }
        if report.terms.hosting().is_local() {
            return Err(refuse("A machine sends its request on the ticket's page instead."));
        }
        let package = Package::decode(&report.package).map_err(refuse)?;
        if self.current_key_of(&package).await?.is_none() {
            let (site, issued) =
                (self.activation(holding.activation_id).await?, report.terms.issued.0);
            let is_it = |it: &Revision| match &it.package {
                Some(File(stored)) => *stored == report.package,
                None => it.line.issued_ms == issued,
            };
            if !self.history(&site, &holding.product).await?.iter().any(is_it) {
                return Err(not_imported(report));
            }
        }
        Ok(holding)
    }

    /// Records a receipt, and returns whether it is new.
    async fn confirm(&mut self, holding: &Holding, receipt: &Report, file: &File) -> Result<bool> {
        let (site, ticket) = (self.activation(holding.activation_id).await?, holding.ticket_id);
        let (history, serial) =
            (self.history(&site, &holding.product).await?, receipt.terms.serial.0);
        let signed = (serial, receipt.terms.issued.0);
        let position = history.iter().position(|it| (it.line.serial, it.line.issued_ms) == signed);
        let Some(position) = position else {
            // Unless the license was imported, the portal signed this revision and lost it.
            let last = history.last().filter(|_| history[0].firm_key_id.is_some());
            let last = last.ok_or_else(|| not_imported(receipt))?;
            let is_new = serial >= last.line.serial && last.lost < Some(signed);
            if is_new {
                self.update("revisions", last.id, json!({"lost": signed})).await?;
                self.audit("ticket.unknown_revision", ticket, json!({"serial": serial})).await?;
            }
            return Ok(is_new);
        };
        let (is_first, mut is_news) = (history[position].confirmed_at.is_none(), false);
        if position + 1 == history.len() {
            // The owner of a single server can sign any figures.
            let lending = history.iter().filter_map(|it| {
                let model = it.line.model?;
                Some((u64::from(it.line.seats) + u64::from(model.overdraft), model.borrow_max_ms?))
            });
            let most = lending.fold((0, 0), |most, it| (it.0.max(most.0), it.1.max(most.1)));
            let latest = self.now.plus_millis(most.1 as i64 + 60_000);
            let borrowed =
                receipt.statement.borrowed().map(|it| (it.0.min(most.0), it.1.min(latest)));
            is_news = self
                .record_borrows((ticket, site.id), &holding.product, borrowed, is_first)
                .await?;
        }
        if !is_first {
            return Ok(is_news);
        }
        let confirmed = json!({"confirmed_at": show_date(self.now), "receipt": file});
        self.update("revisions", history[position].id, confirmed).await?;
        self.audit("ticket.confirm", ticket, json!({"serial": serial})).await?;
        let current = self.ticket(ticket).await?;
        self.check_receipts(&current, site).await?;
        self.summarize_delivery(ticket).await?;
        Ok(true)
    }

    /// False for a duplicate. Refuses usage that would be billed twice. Production reports
    /// overlap only after a restore; they are kept, with a finding.
    async fn is_new(&mut self, series: &str, new: &Statement) -> Result<bool> {
        if new.from > new.to || new.to > self.today().plus(2).start() {
            return Err(refuse(format!(
                "The report ends at {}. Check the cluster's date.",
                show_date(new.to)
            )));
        }
        let sql = "SELECT statement_json FROM reports \
                   WHERE statement_json <> 'null' AND series = $1 AND to_ms >= $2 AND from_ms <= $3 ORDER BY to_ms";
        let near: Vec<Stored> = self.all(sql, json!([series, new.from, new.to])).await?;
        let mut near = near.iter().map(|it| &it.statement);
        if near.clone().any(|old| old.digest() == new.digest()) {
            return Ok(false);
        }
        match near.rfind(|old| old.from < new.to && new.from < old.to) {
            Some(old) if new.devices().is_none() => Err(refuse(format!(
                "Usage from {} to {} is already reported. Choose a period that does not overlap.",
                show_date(old.from),
                show_date(old.to)
            ))),
            _ => Ok(true),
        }
    }

    /// For a report that is not divided among licenses. Its units belong to one that sells units.
    /// The highest price applies, so that a site saves nothing by sending one total.
    async fn billed_ticket(&mut self, signer: &Holding, statement: &Statement) -> Result<i64> {
        let mut best = None;
        if matches!(&statement.body, Body::Usage(usage) if usage.units > 0) {
            for holding in self.holdings_on(&signer.cluster, Some(&signer.product)).await? {
                let (id, other) = (holding.ticket_id, self.ticket(holding.ticket_id).await?);
                if other.terms.units.is_some()
                    && cluster_spelling(&other.product) == signer.product
                    && holding.customer_id == signer.customer_id
                {
                    let revoked = other.revoked_on.map(|day| day.plus(1).start());
                    let ends = [revoked, other.sold()?.0.expiration_ms];
                    let was_valid = ends.into_iter().flatten().all(|end| end > statement.from);
                    let sql = "SELECT royalty FROM products WHERE id = $1";
                    let royalty = self.number(sql, json!([other.product_id])).await?;
                    let sql = "SELECT CAST(SUM(units) AS BIGINT) FROM reports WHERE ticket_id = $1";
                    let reported = self.number(sql, json!([id])).await?.unwrap_or(0);
                    let has_units_left = Some(reported.unsigned_abs()) < other.terms.units;
                    best = best.max(Some((was_valid, has_units_left, royalty.unwrap_or(0), id)));
                }
            }
        }
        Ok(best.map_or(signer.ticket_id, |(.., id)| id))
    }

    /// Checks the series of which `sample` is a part, and returns the findings that are new.
    async fn update_findings(
        &mut self,
        series: &str,
        ticket: i64,
        sample: &Report,
    ) -> Result<Vec<String>> {
        let sql =
            "SELECT statement_json FROM reports WHERE series = $1 AND statement_json <> 'null'";
        let stored: Vec<Stored> = self.all(sql, json!([series])).await?;
        let mut reports = vec![sample.clone(); stored.len()];
        for (report, stored) in reports.iter_mut().zip(stored) {
            report.statement = stored.statement;
        }
        let sql = "DELETE FROM findings WHERE series = $1 RETURNING message";
        let (known, mut new) = (self.all::<Value>(sql, json!([series])).await?, Vec::new());
        for finding in report::check_series(&reports, None, None) {
            let (from, to) = (show_date(finding.from), show_date(finding.to));
            let message = format!("{}, {from} to {to}: {}", finding.product, finding.issue);
            let row = json!({
                "ticket_id": ticket, "series": series, "message": message,
                "from_ms": finding.from, "to_ms": finding.to,
            });
            self.insert("findings", row).await?;
            if known.iter().all(|row| row["message"] != message) {
                new.push(message);
            }
        }
        Ok(new)
    }

    /// The end of the latest usage report.
    pub(super) async fn usage_reported(&mut self, holding: &Holding) -> Result<Option<WallTime>> {
        let sql = "SELECT MAX(to_ms) FROM reports WHERE series = $1";
        Ok(self.number(sql, json!([holding.usage_series()])).await?.map(WallTime))
    }

    /// The number and end of the latest production report that has no gap before it.
    pub(super) async fn production_reported(
        &mut self,
        holding: &Holding,
    ) -> Result<(u32, Option<WallTime>)> {
        #[derive(Deserialize)]
        struct Row {
            number: u32,
            to_ms: WallTime,
        }
        let sql = "SELECT number, to_ms FROM reports WHERE series = $1 ORDER BY to_ms, number";
        let (series, mut last) = (self.production_series(holding).await?, (0, None));
        for row in self.all::<Row>(sql, json!([series])).await? {
            // After a restore of the cluster, the numbers start again from the backup's.
            if row.number <= last.0 + 1 {
                last = (row.number, Some(row.to_ms));
            }
        }
        Ok(last)
    }

    /// Each license numbers its reports from 1. A ticket's first has the name from release 0.1.1.
    pub(super) async fn production_series(&mut self, holding: &Holding) -> Result<String> {
        let Holding { ticket_id, activation_id, product, .. } = holding;
        let sql = "SELECT CASE WHEN activation_id = $2 AND product = $3 THEN id END FROM revisions \
                   WHERE id = (SELECT MIN(id) FROM revisions WHERE ticket_id = $1)";
        Ok(match self.number(sql, json!([ticket_id, activation_id, product])).await? {
            Some(_) => format!("production/{ticket_id}"),
            None => format!("production/{ticket_id}/{activation_id}/{product}"),
        })
    }
}

impl Holding {
    /// Includes the customer, because another customer could claim the same cluster id.
    pub(super) fn usage_series(&self) -> String {
        format!("usage/{}/{}/{}", self.customer_id, self.cluster, self.product)
    }
}

fn not_imported(report: &Report) -> Error {
    let (license, serial) = (report.terms.license, report.terms.serial.0);
    refuse(format!(
        "The portal does not know license {license} serial {serial}. Ask the vendor to recover or import it."
    ))
}

pub(super) fn refuse(why: impl std::fmt::Display) -> Error {
    Error::field("file", why)
}
