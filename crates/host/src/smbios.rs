//! Reads the system UUID and the board's serial number from an SMBIOS table (DMTF DSP0134).

use license::traits::{Trait, TraitKind};

use crate::value::identifier;

const SYSTEM: u8 = 1;
const BASEBOARD: u8 = 2;

/// The traits in `table`, which is a sequence of structures. Each ends with its strings.
pub(crate) fn boards(mut table: &[u8]) -> Vec<Trait> {
    let mut traits = Vec::new();
    while let &[kind, length, ..] = table
        && let Some((fields, rest)) = table.split_at_checked(length.into())
        && let Some(end) = rest.windows(2).position(|pair| pair == [0, 0])
    {
        let string = |number: &u8| {
            let text =
                rest[..end].split(|byte| *byte == 0).nth(usize::from(*number).checked_sub(1)?);
            Some(String::from_utf8_lossy(text?).into_owned())
        };
        let (label, text) = match kind {
            SYSTEM => ("system id", fields.get(8..24).map(hex::encode)),
            BASEBOARD => ("board serial", fields.get(7).and_then(string)),
            _ => ("", None),
        };
        let value = text.as_deref().and_then(identifier);
        traits.extend(value.map(|value| Trait::new(TraitKind::Board, label, value)));
        table = &rest[end + 2..];
    }
    traits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_values_are_found_and_a_truncated_table_gives_fewer() {
        let bios = b"\x00\x05\x00\x00\x01Vendor\0\0";
        let system = [&[1, 24, 1, 0, 0, 0, 0, 0][..], &[0xab; 16], &[0, 0]].concat();
        let board = b"\x02\x08\x02\x00\x01\x00\x00\x02Maker\0PF1AB2CD\0\0";
        let table = [&bios[..], &system, board].concat();
        let expected = [
            Trait::new(TraitKind::Board, "system id", "ab".repeat(16)),
            Trait::new(TraitKind::Board, "board serial", "pf1ab2cd"),
        ];
        assert_eq!(boards(&table), expected);
        assert!((0..table.len()).all(|length| boards(&table[..length]).len() < 2));
    }
}
