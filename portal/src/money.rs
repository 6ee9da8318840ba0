//! Amounts of money, which are stored in the minor unit of their currency.

/// Such as `1,234.50 EUR`.
pub(crate) fn show(minor_units: i128, currency: &str) -> String {
    let decimals = decimals(currency);
    let mut text = format!("{:0width$}", minor_units.unsigned_abs(), width = decimals + 1);
    let whole = text.len() - decimals;
    if decimals > 0 {
        text.insert(whole, '.');
    }
    for group in 1..whole.div_ceil(3) {
        text.insert(whole - 3 * group, ',');
    }
    format!("{}{text} {currency}", if minor_units < 0 { "-" } else { "" })
}

/// As in ISO 4217.
pub(crate) fn decimals(currency: &str) -> usize {
    match currency {
        "BIF" | "CLP" | "DJF" | "GNF" | "ISK" | "JPY" | "KMF" | "KRW" | "PYG" | "RWF" | "UGX"
        | "VND" | "VUV" | "XAF" | "XOF" | "XPF" => 0,
        "BHD" | "IQD" | "JOD" | "KWD" | "LYD" | "OMR" | "TND" => 3,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::show;

    #[test]
    fn an_amount_has_the_decimals_of_its_currency() {
        assert_eq!(show(5, "EUR"), "0.05 EUR");
        assert_eq!(show(-123_456_789, "USD"), "-1,234,567.89 USD");
        assert_eq!(show(150_000, "JPY"), "150,000 JPY");
        assert_eq!(show(1_500, "KWD"), "1.500 KWD");
    }
}
