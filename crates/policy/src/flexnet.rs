//! Converts FlexNet and RLM options files to a policy.
//!
//! The policy has FlexNet's precedence, so most directives map directly. Every other one
//! produces a [`Note`]. An `INCLUDE` that cannot be converted still closes its product.

mod importer;
mod keywords;
mod lines;
mod maximums;
mod output;
mod qualifiers;
mod reservations;
mod spellings;
mod timeouts;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use license::product::FirmCode;
use serde::Serialize;

use self::importer::Importer;
pub(crate) use self::keywords::is_keyword;
pub use self::qualifiers::Mapping;
use crate::reader::quoted;
use crate::{Policy, Problem, RuleLicenses};

/// Options files in one import.
const FILES_MAX: usize = 256;

/// One vendor's options file, in Unicode or a Windows code page.
#[derive(Debug, Clone, Copy, Default)]
pub struct Source<'a> {
    /// Its path.
    pub name: &'a str,
    /// Its contents.
    pub bytes: &'a [u8],
    /// The firm that its rules for all products apply to.
    pub vendor: Option<FirmCode>,
    /// `None` to detect it.
    pub format: Option<Format>,
}

/// The license manager that an options file is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    /// FlexNet Publisher.
    #[default]
    FlexNet,
    /// Reprise License Manager.
    Rlm,
}

/// A converted options file.
#[derive(Debug)]
pub struct Import {
    /// The result. Its source repeats the notes as comments.
    pub policy: Policy,
    /// The licenses that its rules name.
    pub licenses: RuleLicenses,
    /// Where it differs from the options file, in line order.
    pub notes: Vec<Note>,
}

/// A directive that was not carried over exactly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Note {
    /// The name of the options file.
    pub file: String,
    /// Its line there.
    pub line: u32,
    /// What that means for access.
    pub impact: Impact,
    /// The directive, and what became of it.
    pub message: String,
}

/// How a difference affects who gets seats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Impact {
    /// The directive does not control access.
    Ignored,
    /// It was carried over with a difference, or more strictly.
    Changed,
    /// Someone whom the options file refuses may get a seat.
    Wider,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let impact = match self.impact {
            Impact::Ignored => "ignored",
            Impact::Changed => "changed",
            Impact::Wider => "WIDER ACCESS",
        };
        write!(f, "line {}: {impact}: {}", self.line, self.message)
    }
}

/// Converts the options files of one or more vendors, and keeps their groups and rules apart.
/// `mappings` are the licenses that qualified features stand for.
///
/// # Errors
/// One is another kind of file, or the result exceeds a limit of policies. The error names the file.
pub fn import(
    sources: &[Source<'_>],
    mappings: &[Mapping],
) -> Result<Import, (String, Vec<Problem>)> {
    let of_result = |problems| ("the imported policy".to_owned(), problems);
    if sources.len() > FILES_MAX {
        let message = format!("import at most {FILES_MAX} files at once");
        return Err(of_result(vec![Problem { line: 0, message }]));
    }
    let mut files: Vec<Importer> = Vec::new();
    for source in sources {
        let label = (sources.len() > 1).then(|| label(source.name, &files));
        let size = files.last().map_or(0, |file| file.size);
        files.push(
            Importer::read(source, label, size, mappings)
                .map_err(|it| (source.name.to_owned(), vec![it]))?,
        );
    }
    let is_used = |at: &usize| files.iter().any(|file| file.used_mappings.contains(at));
    if let Some(unused) = (0..mappings.len()).find(|at| !is_used(at)) {
        let feature = quoted(&mappings[unused].text);
        let message =
            format!("no imported line names {feature}; write it as the options file does");
        return Err(("--license".to_owned(), vec![Problem { line: 0, message }]));
    }
    separate(&mut files);
    files.iter_mut().for_each(|file| file.notes.sort_by_key(|note| note.line));
    let (policy, licenses) = crate::parse(&output::write(&files)).map_err(of_result)?;
    Ok(Import { policy, licenses, notes: files.into_iter().flat_map(|file| file.notes).collect() })
}

/// What the names of a file's groups begin with.
fn label(path: &str, earlier: &[Importer]) -> String {
    let stem = Path::new(path).file_stem().unwrap_or_default().to_string_lossy();
    let mut label: String =
        stem.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).take(16).collect();
    if earlier.iter().any(|file| file.label.as_ref() == Some(&label)) {
        label += &format!(".{}", earlier.len() + 1);
    }
    label
}

/// Confines each file's rules for all products to its vendor. Without a firm code they leave out
/// the products that only other files name, so they reach too far rather than too short.
fn separate(files: &mut [Importer]) {
    let mut owners = BTreeMap::<String, usize>::new();
    for (index, file) in files.iter_mut().enumerate() {
        for (product, line) in file.products.clone() {
            if *owners.entry(product.clone()).or_insert(index) != index {
                let why = format!(
                    "{product} is also in an earlier file; the rules of both apply, and their INCLUDE lists are joined"
                );
                file.note_at(line, Impact::Wider, why);
            }
        }
    }
    let admitting = files.iter().filter(|file| file.admits_to_all.is_some()).count();
    for file in files {
        if let Some(line) = file.admits_to_all.filter(|_| admitting > 1 && file.vendor.is_none()) {
            let why = "INCLUDEALL: also admits to other vendors' products that no file names; add --vendor";
            file.note_at(line, Impact::Wider, why.to_owned());
        }
        let is_foreign = |product: &&String| !file.products.contains_key(*product);
        for table in file.tables.iter_mut().filter(|table| table.is_for_all_products()) {
            match file.vendor {
                Some(FirmCode(code)) => table.head += &format!("\nvendor = {code}"),
                None => {
                    let excepted = table.lists.entry("except.products".to_owned()).or_default();
                    excepted.extend(owners.keys().filter(is_foreign).cloned());
                }
            }
        }
    }
}
