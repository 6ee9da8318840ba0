//! Finds the license that an operator names by id or by product.

use admin::connection::Connection;
use common::failure::Failure;
use wire::v2::LicenseTerms;

/// Among several licenses of a product, takes the one that `has_term`.
pub(super) async fn license(
    connection: &Connection,
    name: &str,
    has_term: fn(&LicenseTerms) -> bool,
) -> Result<LicenseTerms, Failure> {
    let listed = connection.operator().only(name).list_terms().await;
    let mut found = listed.map_err(|error| connection.unread(&error))?.licenses;
    found.retain(|terms| terms.license == name || terms.product.eq_ignore_ascii_case(name));
    let ids: Vec<_> =
        found.iter().filter(|terms| has_term(terms)).map(|terms| terms.license.as_str()).collect();
    if ids.len() > 1 {
        return Err(Failure::usage(format!("{name} has several such licenses"))
            .next(format!("name one of them: {}", ids.join(", "))));
    }
    found.into_iter().max_by_key(has_term).ok_or_else(|| {
        Failure::refused("UNKNOWN_LICENSE", format!("no license or product {name:?} is installed"))
            .next("see `trine license list`")
    })
}
