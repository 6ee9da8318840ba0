//! Arguments that say what is requested and for whom, shared by several commands.

use std::str::FromStr;

use clap::Args;
use ledger::limits::COUNT_MAX;

/// `PRODUCT[@VERSION][:COUNT]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Product {
    /// The product's name.
    pub name: String,
    /// The version that will run.
    pub version: Option<String>,
    /// The number of seats.
    pub count: Option<u32>,
}

impl FromStr for Product {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (text, count) = match text.split_once(':') {
            Some((text, count)) => (text, Some(parse_count(count)?)),
            None => (text, None),
        };
        let (name, version) = match text.split_once('@') {
            Some((name, version)) => (name, Some(version.to_owned())),
            None => (text, None),
        };
        Ok(Self { name: name.to_owned(), version, count })
    }
}

/// Parses a number of seats.
pub fn parse_count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count));
    count.ok_or_else(|| format!("a count is a whole number from 1 to {COUNT_MAX}"))
}

/// Parses feature bits, in decimal or as `0x…`.
pub fn parse_map(text: &str) -> Result<u32, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| "write 32 bits as a decimal number or as 0x…, such as 0x0000000f".to_owned())
}

/// Who will use the product.
#[derive(Debug, Clone, Args)]
pub struct Requester {
    /// The user, unless the credential names one [default: TRINE_USER, else the login name]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// The machine, unless the credential names one [default: TRINE_MACHINE, else the host name]
    #[arg(long, value_name = "NAME")]
    pub machine: Option<String>,
}
