//! The ways to write a set of addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use ledger::policy::Subnet;

use crate::reader::quoted;

/// Reads `10.1.0.0/16`, `10.1.*.*`, a single address, or their IPv6 forms.
pub fn parse(text: &str) -> Result<Subnet, String> {
    match text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
        Ok(net) => Ok(Subnet::new(net.network(), net.netmask())),
        Err(_) => wildcards(text).ok_or_else(|| {
            format!("{} is not a subnet; write 10.1.0.0/16, 10.1.*.* or fd00::/64", quoted(text))
        }),
    }
}

fn wildcards(text: &str) -> Option<Subnet> {
    let (separator, length, ones) =
        if text.contains(':') { (":", 8, "ffff") } else { (".", 4, "255") };
    let mut parts: Vec<&str> = text.splitn(length, separator).collect();
    if parts.contains(&"") || parts.len() < 2 {
        return None;
    }
    if parts.last() == Some(&"*") {
        parts.resize(length, "*");
    }
    let (network, mask): (Vec<_>, Vec<_>) =
        parts.into_iter().map(|part| if part == "*" { ("0", "0") } else { (part, ones) }).unzip();
    // Only IPv4 may have a wildcard in the middle.
    if length == 8 && !mask.iter().rev().is_sorted() {
        return None;
    }
    Some(Subnet::new(network.join(separator).parse().ok()?, mask.join(separator).parse().ok()?))
}
