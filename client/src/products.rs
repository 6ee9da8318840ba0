//! The lists of licensed products and of their holders.

use wire::v2::catalog_client::CatalogClient;
use wire::v2::{
    HoldersReply, HoldersRequest, Page, Product, ProductsReply, ProductsRequest, Requester,
};

use crate::acquire::request::validate_product;
use crate::core::{Core, origin};
use crate::error::{CallError, Failure};
use crate::local::Store;
use crate::paging::{self, REPLY_BYTES_MAX};

/// The product `name`, or all if it is empty. As in an acquire, a node-locked license that serves
/// comes first.
pub(crate) async fn list(core: &Core, name: &str) -> Result<Vec<Product>, CallError> {
    let Some(store) = core.local.as_ref().filter(|store| !store.is_empty()) else {
        return of_server(core, name).await;
    };
    let mut products = store.run(Store::products).await;
    products.retain(|product, _| name.is_empty() || product.eq_ignore_ascii_case(name));
    let serves = |product: &Product| product.state == "serving";
    // The program did not ask for a sign-in's cluster, which may be another vendor's.
    let is_optional = |error: &CallError| error.reason().is_outage() || core.home.is_some();
    if core.has_server && (name.is_empty() || !products.values().any(serves)) {
        let listed = match of_server(core, name).await {
            Err(error) if is_optional(&error) && products.values().any(serves) => Vec::new(),
            listed => listed?,
        };
        for product in listed {
            if !products.get(&product.name).is_some_and(serves) {
                products.insert(product.name.clone(), product);
            }
        }
    }
    Ok(products.into_values().collect())
}

async fn of_server(core: &Core, name: &str) -> Result<Vec<Product>, CallError> {
    let mut products = paging::all(name, |it| page(core, it)).await?.products;
    // Release 0.1.1 sends all.
    products.retain(|product| name.is_empty() || product.name.eq_ignore_ascii_case(name));
    Ok(products)
}

pub(crate) async fn holders(
    core: &Core,
    product: &str,
    requester: Option<Requester>,
) -> Result<HoldersReply, CallError> {
    let product = product.to_ascii_lowercase();
    validate_product(&product).map_err(Failure::invalid)?;
    if !core.has_server {
        return Err(crate::local::no_server(&product).into());
    }
    let requester = requester.or_else(|| Some(core.requester.clone()));
    let request = &HoldersRequest { product, requester };
    core.call(core.patiently(), |connection| async move {
        let mut catalog = CatalogClient::with_origin(connection, origin());
        catalog.holders(request.clone()).await
    })
    .await
}

pub(crate) async fn page(core: &Core, page: Page) -> Result<ProductsReply, CallError> {
    let request = &ProductsRequest { page: Some(page) };
    core.call(core.patiently(), |connection| async move {
        let mut catalog = CatalogClient::with_origin(connection, origin())
            .max_decoding_message_size(REPLY_BYTES_MAX);
        catalog.products(request.clone()).await
    })
    .await
}
