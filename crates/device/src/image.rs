//! The forms of a license file: raw, a flash page, or that page in Intel HEX.

use base64::Engine as _;
use common::failure::Failure;
use ihex::Record;
use license::device::{LENGTH_MAX, MAGIC};

pub(crate) static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC);
const PAGE_MAGIC: &[u8] = b"TRNP";
const ERASED: u8 = 0xff;
/// Fits the magic, the length, any license and the CRC.
const PAGE_BYTES_MIN: u32 = LENGTH_MAX as u32 + 12;
const PAGE_BYTES_MAX: u32 = 1 << 20;
/// The size limit of a license file in any form.
pub const FILE_BYTES_MAX: u64 = 4 << 20;

/// A valid output format. Every license fits it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    page_size: Option<u32>,
    hex_address: Option<u32>,
}

impl Format {
    /// The license alone.
    pub const RAW: Self = Self { page_size: None, hex_address: None };

    /// A binary flash page of `size` bytes, from 780 to 1 MiB.
    pub fn page(size: u32) -> Result<Self, Failure> {
        if !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&size) {
            return Err(Failure::usage(format!(
                "the page size must be {PAGE_BYTES_MIN} to {PAGE_BYTES_MAX} bytes, not {size}"
            ))
            .next("if the chip's pages are smaller, reserve several and give their total size"));
        }
        Ok(Self { page_size: Some(size), hex_address: None })
    }

    /// A flash page in Intel HEX. It must end within the 32-bit address space.
    pub fn hex(size: u32, address: u32) -> Result<Self, Failure> {
        let page = Self::page(size)?;
        address.checked_add(size - 1).ok_or_else(|| {
            Failure::usage(format!("a page of {size} bytes at {address:#x} ends above 0xffffffff"))
        })?;
        Ok(Self { hex_address: Some(address), ..page })
    }

    /// The file name extension, without a dot.
    pub fn extension(self) -> &'static str {
        match (self.page_size, self.hex_address) {
            (None, _) => "lic",
            (_, None) => "bin",
            _ => "hex",
        }
    }

    /// The content of the file for a raw license.
    pub fn encode(self, license: &[u8]) -> Vec<u8> {
        let binary = self.binary(license);
        match self.hex_address {
            Some(address) => to_hex(&binary, address).into_bytes(),
            None => binary,
        }
    }

    /// The bytes that the device stores.
    pub(crate) fn binary(self, license: &[u8]) -> Vec<u8> {
        let Some(size) = self.page_size else { return license.to_vec() };
        assert!(license.len() <= LENGTH_MAX, "a license has at most {LENGTH_MAX} bytes");
        let mut page = [PAGE_MAGIC, &(license.len() as u32).to_le_bytes(), license].concat();
        page.extend(CRC.checksum(&page).to_le_bytes());
        page.resize(size as usize, ERASED);
        page
    }
}

/// Extracts the raw license from a file in any [`Format`] or in base64. Checks no signature.
pub fn extract(file: &[u8]) -> Result<Vec<u8>, String> {
    let binary = to_binary(file)?;
    if binary.starts_with(MAGIC) {
        Ok(binary)
    } else if binary.starts_with(PAGE_MAGIC) {
        from_page(&binary).ok_or_else(|| "the flash page is damaged: its CRC does not match".into())
    } else if binary.iter().all(|byte| *byte == ERASED) {
        Err("it is empty or holds only erased flash".into())
    } else {
        Err("it is not a device license (raw, flash page, Intel HEX or base64)".into())
    }
}

/// Decodes Intel HEX and base64. Other input is unchanged.
pub(crate) fn to_binary(file: &[u8]) -> Result<Vec<u8>, String> {
    let text = input::to_utf8(file);
    let text = String::from_utf8_lossy(&text);
    if text.trim_start().starts_with(':') {
        return from_hex(&text);
    }
    let joined: String = text.split_whitespace().collect();
    Ok(base64::prelude::BASE64_STANDARD.decode(joined).unwrap_or_else(|_| file.to_vec()))
}

fn from_page(page: &[u8]) -> Option<Vec<u8>> {
    let length = u32::from_le_bytes(*page.get(4..)?.first_chunk()?);
    let (covered, rest) = page.split_at_checked((length as usize).checked_add(8)?)?;
    rest.starts_with(&CRC.checksum(covered).to_le_bytes()).then(|| covered[8..].to_vec())
}

fn to_hex(mut bytes: &[u8], mut address: u32) -> String {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let offset = address as u16;
        if records.is_empty() || offset == 0 {
            records.push(Record::ExtendedLinearAddress((address >> 16) as u16));
        }
        // Aligned records never cross a 64 KiB boundary.
        let (value, rest) = bytes.split_at(bytes.len().min(usize::from(16 - offset % 16)));
        records.push(Record::Data { offset, value: value.to_vec() });
        (bytes, address) = (rest, address.wrapping_add(value.len() as u32));
    }
    records.push(Record::EndOfFile);
    ihex::create_object_file_representation(&records).expect("short records and one end record")
}

/// The data from the first address on. Gaps are erased flash, which some tools omit.
fn from_hex(text: &str) -> Result<Vec<u8>, String> {
    let (mut bytes, mut base, mut start) = (Vec::new(), 0, None);
    for (number, line) in (1..).zip(text.split_whitespace()) {
        match line.parse().map_err(|error| format!("Intel HEX record {number}: {error}"))? {
            Record::ExtendedLinearAddress(upper) => base = u64::from(upper) << 16,
            Record::ExtendedSegmentAddress(segment) => base = u64::from(segment) << 4,
            Record::StartLinearAddress(_) | Record::StartSegmentAddress { .. } => {}
            Record::Data { offset, value } => {
                let address = base + u64::from(offset);
                let position = address.wrapping_sub(*start.get_or_insert(address));
                if !(bytes.len() as u64..u64::from(PAGE_BYTES_MAX)).contains(&position) {
                    return Err(format!("Intel HEX record {number} does not continue the page"));
                }
                bytes.resize(position as usize, ERASED);
                bytes.extend(value);
            }
            Record::EndOfFile => return Ok(bytes),
        }
    }
    Err("the Intel HEX file is truncated: it has no end record".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn longest() -> Vec<u8> {
        MAGIC.iter().copied().cycle().take(LENGTH_MAX).collect()
    }

    #[test]
    fn the_longest_license_fits_the_smallest_page_at_any_address() {
        let last = u32::MAX - PAGE_BYTES_MIN + 1;
        for address in [0, 0xfff9, last] {
            let file = Format::hex(PAGE_BYTES_MIN, address).unwrap().encode(&longest());
            assert_eq!(extract(&file), Ok(longest()));
        }
        assert!(Format::hex(PAGE_BYTES_MIN, last + 1).is_err());
        assert!(Format::page(PAGE_BYTES_MIN - 1).is_err());
    }

    #[test]
    fn a_changed_or_truncated_page_is_refused() {
        let page = Format::page(PAGE_BYTES_MIN).unwrap().encode(&longest());
        for position in 0..page.len() {
            let mut changed = page.clone();
            changed[position] ^= 0x80;
            assert!(extract(&changed).is_err() && extract(&page[..position]).is_err());
        }
    }

    #[test]
    fn distant_hex_records_are_refused() {
        let file = ":0100000000FF\n:02000004FFFFFC\n:0100000000FF\n:00000001FF\n";
        assert!(extract(file.as_bytes()).unwrap_err().contains("record 3 does not continue"));
    }
}
