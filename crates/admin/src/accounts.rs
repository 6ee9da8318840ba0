//! Accounts in operator tools. Listings name an account's product `ACCOUNT/PRODUCT`.

use common::failure::Failure;
use license::account::AccountName;
use license::product::{InvalidName, ProductName};
use trine_client::Operator;

use crate::connection::Connection;

/// The account of a listed product.
pub fn of(pool: &str) -> Option<&str> {
    Some(pool.split_once('/')?.0)
}

/// The vendor's spelling of a listed product, with its account.
pub fn display_name(pool: &str, spelling: &str) -> String {
    of(pool).map_or_else(|| spelling.to_owned(), |account| format!("{account}/{spelling}"))
}

/// Parses `PRODUCT` or `ACCOUNT/PRODUCT` in any case.
pub fn parse_pool(text: &str) -> Result<ProductName, InvalidName> {
    ProductName::parse_pool(&text.to_ascii_lowercase())
        .map_err(|error| InvalidName::new(error.kind, text, error.rule))
}

/// An operator whose listings cover only `account`, if one is given. It must exist.
pub async fn operator(
    connection: &Connection,
    account: Option<&AccountName>,
) -> Result<Operator, Failure> {
    let operator = connection.operator();
    let Some(name) = account.map(AccountName::as_str) else { return Ok(operator) };
    let found = operator.get_account(name).await.map_err(|error| connection.unread(&error))?;
    if found.licenses.is_empty() && found.tokens == 0 {
        return Err(Failure::refused("UNKNOWN_ACCOUNT", format!("there is no account {name:?}"))
            .next("see `trine account list`"));
    }
    Ok(operator.account(name))
}
