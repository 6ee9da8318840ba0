//! Finds the licenses that an operator names by id or by product.

use admin::connection::Connection;
use common::failure::Failure;
use wire::v2::LicenseTerms;

/// Returns the licenses for which `has_term` holds or, if there are none, one other license.
pub(super) async fn licenses(
    connection: &Connection,
    name: &str,
    has_term: fn(&LicenseTerms) -> bool,
) -> Result<Vec<LicenseTerms>, Failure> {
    let listed = connection.operator().only(name).list_terms().await;
    let mut found = listed.map_err(|error| connection.unread(&error))?.licenses;
    found.retain(|terms| terms.license == name || terms.product.eq_ignore_ascii_case(name));
    match found.iter().any(has_term) {
        true => found.retain(has_term),
        false => found.truncate(1),
    }
    if found.is_empty() {
        let message = format!("no license or product {name:?} is installed");
        return Err(Failure::refused("UNKNOWN_LICENSE", message).next("see `trine license list`"));
    }
    Ok(found)
}

/// Among several licenses of a product, takes the one that `has_term`.
pub(super) async fn license(
    connection: &Connection,
    name: &str,
    has_term: fn(&LicenseTerms) -> bool,
) -> Result<LicenseTerms, Failure> {
    only(name, licenses(connection, name, has_term).await?)
}

/// Takes the only one of a product's licenses, or asks for an id.
pub(super) fn only(name: &str, licenses: Vec<LicenseTerms>) -> Result<LicenseTerms, Failure> {
    let only = <[LicenseTerms; 1]>::try_from(licenses).map(|[only]| only);
    only.map_err(|all| {
        let ids = Vec::from_iter(all.iter().map(|terms| terms.license.as_str()));
        Failure::usage(format!("{name} has several such licenses"))
            .next(format!("name one of them: {}", ids.join(", ")))
    })
}
