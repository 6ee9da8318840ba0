//! The list of licensed products.

use tonic::Response;
use wire::v2::catalog_client::CatalogClient;
use wire::v2::{Page, Product, ProductsReply, ProductsRequest};

use crate::core::{Core, origin};
use crate::error::CallError;
use crate::paging::{self, REPLY_BYTES_MAX};

/// The product `name`, or all if it is empty.
pub(crate) async fn list(core: &Core, name: &str) -> Result<Vec<Product>, CallError> {
    let mut products = paging::all(name, |it| page(core, it)).await?.products;
    // Release 0.1.1 sends all.
    products.retain(|product| name.is_empty() || product.name.eq_ignore_ascii_case(name));
    Ok(products)
}

pub(crate) async fn page(core: &Core, page: Page) -> Result<ProductsReply, CallError> {
    let request = &ProductsRequest { page: Some(page) };
    core.persist(core.patiently(), |endpoint, within| async move {
        core.exchange(&endpoint, within, |connection| async move {
            let mut catalog = CatalogClient::with_origin(connection, origin())
                .max_decoding_message_size(REPLY_BYTES_MAX);
            catalog.products(request.clone()).await.map(Response::into_inner)
        })
        .await
    })
    .await
}
