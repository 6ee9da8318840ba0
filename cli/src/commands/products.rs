//! `trine products`: what is licensed, and how much of it is free.

use admin::connection::{self, Connection};
use admin::context::Purpose;
use admin::terminal::{Cell, Page};
use admin::validity::{REVOKED, SUSPENDED};
use clap::Args;
use common::dates::{show_end, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use launcher::connect::{Pinned, connect};
use license::account::AccountName;
use license::product::WallTime;
use rest::{Product, Seconds};

use super::Call;

/// List the licensed products and their free seats
///
/// Works with an application's credentials. With --json, the result is the same as that
/// of GET /v1/products, or of GET /v1/products/PRODUCT/holders.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine products
  trine products cad-pro --holders
  trine --json products cad-pro | jq '.products[0].free'")]
pub struct Products {
    /// Show only this product
    #[arg(value_parser = super::product_name)]
    product: Option<String>,
    /// List who holds its seats, if the site policy allows that
    #[arg(long, requires = "product")]
    holders: bool,
    /// List this account's products (operators)
    #[arg(long, conflicts_with = "holders")]
    account: Option<AccountName>,
}

impl Products {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if let Some(product) = self.product.as_ref().filter(|_| self.holders) {
            return holders(call, product);
        }
        let products = connection::block_on(async {
            let name = self.product.as_deref().unwrap_or("");
            if self.account.is_some() {
                let connection = Connection::find(&call.global, Purpose::Operator).await?;
                let operator =
                    admin::accounts::operator(&connection, self.account.as_ref()).await?;
                let listed = operator.only(name).list_products().await;
                return listed.map_err(|error| connection.unread(&error));
            }
            let connection = connect(call, &Pinned::default(), &[], &[]).await?;
            let listed = connection.client.products_named(name).await;
            listed.map_err(|error| connection.unread(&error))
        })?;
        if let Some(name) = self.product.filter(|_| products.is_empty()) {
            let unknown =
                Failure::refused("UNKNOWN_PRODUCT", format!("there is no product {name:?}"));
            return Err(unknown.next("`trine products` lists them all"));
        }
        // The JSON dates are rounded to seconds.
        let ends: Vec<_> = products.iter().map(end).collect();
        let listed = rest::Products::from(products);
        call.console.result(&listed, |page| show(&listed.products, &ends, page))?;
        Ok(Exit::Done)
    }
}

fn holders(call: &Call, product: &str) -> Result<Exit, Failure> {
    let (listed, products) = connection::block_on(async {
        let connection = connect(call, &Pinned::default(), &[], &[]).await?;
        let listed = connection.client.holders_for(product, None).await;
        let listed = listed.map_err(|error| connection.unread(&error))?;
        // The holders are the result, so the hint at token pools may be missing.
        let products = connection.client.products_named(product).await.unwrap_or_default();
        Ok::<_, Failure>((rest::Holders::from(listed), products))
    })?;
    let row = |it: &rest::Holder| {
        let notes = [
            (!it.idle.0.is_zero()).then(|| format!("idle for {}", duration(it.idle))),
            it.borrowed.then(|| "borrowed".to_owned()),
            it.lingering.then(|| "lingering".to_owned()),
        ];
        let notes = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let [user, machine, holder] = [&it.user, &it.machine, &it.holder].map(String::clone);
        vec![user, machine, holder, it.count.to_string(), duration(it.held), notes]
    };
    call.console.result(&listed, |page| {
        let (shown, total) = (listed.holders.len() as u64, listed.total);
        let columns = ["user", "machine", "holder", "seats", "held for", "notes"];
        match total {
            0 => page.line(format_args!("Nobody holds a seat of {product}.")),
            _ => page.table(&columns, listed.holders.iter().map(row)),
        }
        if shown < total {
            page.line(format_args!("These are the oldest {shown} of {total} leases."));
        }
        for pool in products.iter().flat_map(|it| it.pools.keys()) {
            page.line(format_args!("`trine products {pool} --holders` shows who has its tokens."));
        }
    })?;
    Ok(Exit::Done)
}

fn show(products: &[Product], ends: &[String], page: &mut Page) {
    if products.is_empty() {
        page.line("No product is licensed. An operator adds one with `trine license install`.");
        return;
    }
    let seats =
        |count: Option<u64>| count.map_or("unlimited".to_owned(), |count| count.to_string());
    let row = |(product, end): (&Product, &String)| {
        let cells = [
            admin::accounts::display_name(&product.name, &product.display_name),
            seats(product.total),
            product.used.to_string(),
            seats(product.free),
            product.queue.to_string(),
            end.clone(),
            notes(product),
        ];
        Vec::from(cells.map(Cell::from))
    };
    let columns = ["product", "total", "used", "free", "queue", "ends", "notes"];
    page.table(&columns, products.iter().zip(ends).map(row));
}

fn end(product: &wire::v2::Product) -> String {
    let date = product.next_end_ms().map(|end| show_end(WallTime(end)));
    match (date, product.ending_seats(), product.usage_period_ms) {
        (Some(date), Some(seats), _) => format!("{date} ({seats})"),
        (Some(date), None, _) => date,
        (None, _, Some(period)) => format!("{} after first use", show_millis(period)),
        (None, _, None) => "never".to_owned(),
    }
}

fn duration(seconds: Seconds) -> String {
    show_millis(seconds.0.as_secs() * 1_000)
}

fn notes(product: &Product) -> String {
    let units = product.units_left.zip(product.units_total);
    let borrow = product.borrow_max.map(duration);
    let unused = product.total.map_or(0, |total| total.saturating_sub(product.used));
    let held_back = unused.saturating_sub(product.free.unwrap_or(0));
    let why = match (product.pools.is_empty(), product.queue) {
        (false, _) => "without available tokens",
        (true, 0) => "held back after a restore",
        (true, _) => "held back for the queue",
    };
    let notes = [
        product.revoked.then(|| if product.suspended { SUSPENDED } else { REVOKED }.to_owned()),
        (product.state != "serving" && !product.revoked).then(|| product.state.replace('-', " ")),
        product.emergency.then(|| "emergency mode".to_owned()),
        product.trial.then(|| "trial".to_owned()),
        product.version.as_ref().map(|version| format!("up to version {version}")),
        (product.scarce_features != 0)
            .then(|| format!("features {:#x} are scarce", product.scarce_features)),
        units.map(|(left, total)| format!("{left} of {total} units left")),
        (product.reserved > 0).then(|| format!("{} free but reserved", product.reserved)),
        (!product.pools.is_empty())
            .then(|| format!("price {}", license::addendum::show_pairs(&product.pools))),
        (held_back > 0).then(|| format!("{held_back} {why}")),
        (product.overdraft > 0).then(|| format!("overdraft {}", product.overdraft)),
        borrow.map(|max| format!("borrow up to {max}")),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
