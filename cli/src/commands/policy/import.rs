//! `trine policy import`.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use ledger::level::Level;
use license::product::FirmCode;
use policy::SOURCE_BYTES_MAX;
use policy::flexnet::{self, Impact, Mapping, Source};
use serde_json::json;

use super::{Call, invalid, size};

/// Convert FlexNet or RLM options files to one policy file
///
/// Every directive that is not carried over exactly is reported by line, here and as a
/// comment in the result. The import fails if the policy may give someone a seat that an options
/// file refuses. Needs no cluster and applies nothing.
///
/// Give each vendor's file separately, so that their groups and ...ALL rules stay apart.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy import vendor.opt -o policy.toml
  trine policy import vendor.opt -o policy.toml --allow-wider-access --force
  trine policy import vendor.opt --license cad:VERSION=2.0=6000010:201:1 -o policy.toml
  trine policy import cad.opt fem.opt --vendor cad=6000010 --vendor fem=6000020 -o policy.toml")]
pub(super) struct Import {
    /// The options files, one for each vendor
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The firm code that a file's ...ALL rules apply to; NAME is the file, with or without its
    /// extension
    #[arg(long, value_name = "NAME=CODE", value_parser = vendor)]
    vendor: Vec<(String, u32)>,
    /// The license that a qualified feature stands for in INCLUDE and EXCLUDE lines; repeat it for
    /// several
    #[arg(long, value_name = "FEATURE:KEYWORD=VALUE=ID", value_parser = Mapping::parse)]
    license: Vec<Mapping>,
    /// The license manager of all files [default: detected for each]
    #[arg(long)]
    format: Option<Format>,
    /// The policy file to write [default: stdout]
    #[arg(short, long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Replace the policy file if it exists
    #[arg(long)]
    force: bool,
    /// Write the policy even if lines are reported as WIDER ACCESS
    #[arg(long)]
    allow_wider_access: bool,
    /// The default. Existing scripts pass it.
    #[arg(long = "strict", hide = true, conflicts_with = "allow_wider_access")]
    _strict: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Flexnet,
    Rlm,
}

/// A code alone is for the only file.
fn vendor(text: &str) -> Result<(String, u32), String> {
    let (name, code) = text.rsplit_once('=').unwrap_or(("", text));
    let code = code.parse().map_err(
        |_| "the code is the first number of an id in `trine license list`, as in cad=6000010",
    )?;
    Ok((name.to_owned(), code))
}

impl Import {
    fn convert(&self) -> Result<flexnet::Import, Failure> {
        let read = |path: &PathBuf| files::read_raw("options file", path, SOURCE_BYTES_MAX as u64);
        let contents = self.files.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let names: Vec<_> = self.files.iter().map(|path| path.to_string_lossy()).collect();
        let format = self.format.map(|format| match format {
            Format::Flexnet => flexnet::Format::FlexNet,
            Format::Rlm => flexnet::Format::Rlm,
        });
        let sources = names.iter().zip(&contents);
        let mut sources: Vec<_> =
            sources.map(|(name, bytes)| Source { name, bytes, vendor: None, format }).collect();
        for (name, code) in &self.vendor {
            let mut named = sources.iter_mut().filter(|source| {
                let path = Path::new(source.name);
                name.is_empty()
                    || path.ends_with(name)
                    || path.file_stem().is_some_and(|it| it == name.as_str())
            });
            match (named.next(), named.next()) {
                (Some(source), None) if source.vendor.is_none() => {
                    source.vendor = Some(FirmCode(*code))
                }
                _ => {
                    let what = format!(
                        "--vendor with code {code} must name exactly one file that has no code yet"
                    );
                    return Err(
                        Failure::usage(what).next(format!("write --vendor {}={code}", names[0]))
                    );
                }
            }
        }
        flexnet::import(&sources, &self.license)
            .map_err(|(name, problems)| invalid(Path::new(&name), &problems))
    }

    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        let flexnet::Import { policy, licenses, notes, .. } = self.convert()?;
        for note in &notes {
            call.console.progress(format_args!("{}: {note}", note.file));
        }
        call.console.progress("The policy always ignores the case of user and host names.");
        if !licenses.is_empty() {
            call.console.progress("The policy needs feature level 6.");
        } else if policy.level() > Level::TWO {
            call.console.progress("The policy needs feature level 3.");
        }
        if let Some(first) = notes.iter().find(|note| note.impact == Impact::Wider)
            && !self.allow_wider_access
        {
            let what = format!("nothing was written, because of {}: {first}", first.file);
            let remedy = "correct each line that is reported as WIDER ACCESS, or accept the wider \
                          policy with --allow-wider-access";
            return Err(Failure::usage(what).next(remedy));
        }
        let result = json!({ "file": self.out.as_ref().map(|out| out.to_string_lossy()), "source": policy.source, "notes": notes });
        let Some(out) = &self.out else {
            return match call.console.json() {
                true => call.console.result(&result, |_| {}),
                false => call.console.raw(policy.source.as_bytes()),
            };
        };
        if let Ok(out) = out.canonicalize()
            && self.files.iter().any(|file| file.canonicalize().is_ok_and(|file| file == out))
        {
            return Err(Failure::usage("the output is the options file").next("choose another -o"));
        }
        let existing = Existing::forced(self.force);
        files::write("policy", out, policy.source.as_bytes(), Access::Shared, existing)?;
        call.console.result(&result, |page| {
            page.line(format_args!("Wrote {}: {}", out.display(), size(&policy)));
            page.line(format_args!("Next: trine policy apply {} --dry-run", out.display()));
        })
    }
}
