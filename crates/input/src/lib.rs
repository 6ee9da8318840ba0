//! Files and paths that users supply.
//!
//! [`read`] is the bounded reader for all of them. The other functions are pure: they undo
//! what editors and mail do to a file, so that the decoders behind them can stay strict.

#![forbid(unsafe_code)]

mod armor;
mod file;
mod name;
mod pasted;
mod place;
#[cfg(feature = "import")]
pub mod sheet;
mod text;

pub use armor::{ArmorError, to_armor, to_binary};
pub use file::{read, read_text};
pub use name::{escape_name, unescape_name};
pub use pasted::{to_code, to_plain};
pub use place::place;
#[cfg(feature = "import")]
pub use text::{Ambiguity, Text, to_text};
pub use text::{BOM, to_pem, to_utf8};
