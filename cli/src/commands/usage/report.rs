//! `trine usage report`: a period's totals, signed by two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use admin::connection::Connection;
use admin::context::Purpose;
use admin::receipts::Signer;
use admin::sync::PORTAL_TMR_MIN;
use clap::Args;
use common::dates::parse_date;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use ledger::level::Level;
use license::product::{LicenseId, ProductName, WallTime};
use license::report::REPORTS_MAX;
use serde::Serialize;

use super::progress::Progress;
use crate::commands::Call;
use crate::commands::vendor::verify_report::Contents;

/// Write a period's totals for the vendor, signed by two nodes
///
/// Each node computes the totals from its own history before it signs. The file holds
/// the totals and a license of each product, and names no user or machine. Start each
/// period where the last one ended: the vendor sees gaps and overlaps.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine usage report --from 2026-11-01 --to 2026-12-01 -o november.report
  trine usage report --from 2026-11-01 --product cad-pro --armor -o cad-pro.report")]
pub(super) struct Report {
    /// Start date or time: 2026-11-01, or 2026-11-01T18:00:00Z
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    from: WallTime,
    /// End date or time, exclusive [default: now]
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    to: Option<WallTime>,
    /// Report on this product; repeat for several [default: all]
    #[arg(long, value_parser = admin::accounts::parse_pool)]
    product: Vec<ProductName>,
    /// Report on all products of this firm code
    #[arg(long, value_name = "CODE", conflicts_with = "product")]
    firm: Option<u32>,
    /// Do not divide a product's totals among its licenses, for a vendor with older tools
    #[arg(long)]
    one_total: bool,
    /// Output file
    #[arg(long, short, value_name = "FILE", default_value = "usage.report")]
    output: PathBuf,
    /// Write text that survives email
    #[arg(long)]
    armor: bool,
    /// Overwrite the output file
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Serialize)]
struct Written {
    file: String,
    #[serde(flatten)]
    contents: Contents,
}

impl Report {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new("report", &self.output, existing)?;
        let connection = Connection::find(&call.global, Purpose::Operator).await?;
        let status = connection.operator().status().await;
        let status = status.map_err(|error| connection.unread(&error))?;
        let products = self.products(&status.licenses)?;
        // The next whole second, so that the following report can start at the printed date.
        let now = || (status.wall_floor_ms.unwrap_or(0) / 1_000 + 1) * 1_000;
        let period = (self.from, self.to.unwrap_or_else(|| WallTime(now())));
        // Below level 6, a report by license lacks some of the figures.
        let may_divide = !self.one_total && status.level >= Level::SIX.number().into();

        let (mut file, mut signer) = (Vec::new(), Signer::new(&connection));
        let (progress, signed) = (Progress::new(call), admin::progress::Progress::new(call));
        for (done, (product, licenses)) in (0..).zip(&products) {
            if done > 0 {
                signed.set("Signing", done, products.len() as u64);
            }
            signer.by_license = may_divide && may_have_several_prices(licenses);
            let show = |read, pages| progress.set(read, pages);
            file.extend(signer.report(product, "", period, &show).await?);
        }
        drop((progress, signed));
        let reports = license::report::read_unverified(&file).map_err(Failure::failed)?;
        let file = files::armored_if(self.armor, &file);
        files::write("report", &self.output, &file, Access::Shared, existing)?;
        let contents = Contents::of(reports, None, None);
        let written = Written { file: self.output.display().to_string(), contents };
        call.console.result(&written, |page| {
            written.contents.show(page);
            page.line(format_args!("Wrote {}; send it to the vendor.", written.file));
        })?;
        Ok(Exit::Done)
    }

    /// The products to report on, with their licenses. One file never shows a vendor another's products.
    fn products<'a>(
        &self,
        licenses: &'a [wire::v1::License],
    ) -> Result<BTreeMap<&'a str, Vec<LicenseId>>, Failure> {
        let (mut products, mut firms) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        for license in licenses {
            let id = LicenseId::parse(&license.id).map_err(Failure::failed)?;
            let firm = id.firm.0;
            let is_named = self.product.iter().any(|name| name.as_str() == license.product);
            if is_named || (self.product.is_empty() && self.firm.is_none_or(|it| it == firm)) {
                products.entry(license.product.as_str()).or_default().push(id);
                firms.insert(firm.to_string());
            }
        }
        let unknown = self.product.iter().find(|name| !products.contains_key(name.as_str()));
        if unknown.is_some() || products.is_empty() {
            let which = unknown.map_or("to report on".to_owned(), |name| format!("for {name}"));
            return Err(Failure::refused(
                "UNKNOWN_PRODUCT",
                format!("there is no license {which}"),
            )
            .next("see `trine license list`"));
        }
        if firms.len() > 1 {
            let firms = Vec::from_iter(firms).join(", ");
            return Err(Failure::usage(format!("the products belong to several firms: {firms}"))
                .next("write one report for each, with --firm or --product"));
        }
        if products.len() > REPORTS_MAX {
            return Err(Failure::usage(format!(
                "a file holds reports of at most {REPORTS_MAX} products"
            ))
            .next(
                "write several files with --product, or use `trine license sync --send-reports`",
            ));
        }
        Ok(products)
    }
}

/// Whether a portal may bill a product's use to several tickets. Licenses that were all issued by
/// hand get one total, which the vendor's own programs expect.
fn may_have_several_prices(licenses: &[LicenseId]) -> bool {
    licenses.iter().any(|it| it.tmr.0 >= PORTAL_TMR_MIN)
}
