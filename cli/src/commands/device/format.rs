//! The flags that choose the format of a license file.

use std::path::Path;

use clap::{Args, ValueEnum};
use common::failure::Failure;
use trine_device::image::Format;

#[derive(Debug, Args)]
pub(super) struct FormatArgs {
    /// The file format [default: hex with --address, page with --page-size, else raw]
    #[arg(long)]
    format: Option<Kind>,
    /// The size of the flash page, such as 2048 or 0x800 [default: 4096]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    page_size: Option<u32>,
    /// The address of the flash page, such as 0xff000
    #[arg(long, value_parser = address)]
    pub(super) address: Option<u32>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    /// The license alone
    Raw,
    /// A padded binary flash page with a CRC
    Page,
    /// The flash page in Intel HEX
    Hex,
}

impl FormatArgs {
    /// Programmers choose a parser by extension, so the name of `file` affects the default.
    pub(super) fn resolve(&self, file: Option<&Path>) -> Result<Format, Failure> {
        let is_named =
            |name| file.and_then(Path::extension).is_some_and(|it| it.eq_ignore_ascii_case(name));
        let default = match (self.address, self.page_size) {
            _ if is_named("hex") => Kind::Hex,
            (Some(_), _) if !is_named("bin") => Kind::Hex,
            (None, None) => Kind::Raw,
            _ => Kind::Page,
        };
        let size = self.page_size.unwrap_or(4_096);
        match (self.format.unwrap_or(default), self.address) {
            (Kind::Raw, _) if self.page_size.is_some() => {
                Err(Failure::usage("--page-size needs --format page or hex"))
            }
            (Kind::Raw, _) => Ok(Format::RAW),
            (Kind::Page, _) => Format::page(size),
            (Kind::Hex, Some(address)) => Format::hex(size, address),
            (Kind::Hex, None) => Err(Failure::usage("Intel HEX needs the page's --address")),
        }
    }
}

/// Requires the prefix, because `08000000` is also a decimal number.
pub(super) fn address(text: &str) -> Result<u32, &'static str> {
    let text = text.to_ascii_lowercase().replace('_', "");
    let number = text.strip_prefix("0x").and_then(|digits| u32::from_str_radix(digits, 16).ok());
    number.ok_or("expected 0x and up to 8 hexadecimal digits")
}

fn size(text: &str) -> Result<u32, &'static str> {
    text.parse().or_else(|_| address(text)).map_err(|_| "expected bytes, such as 4096 or 0x1000")
}
