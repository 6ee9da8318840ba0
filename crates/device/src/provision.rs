//! Licensing a connected device: read its id, issue, flash and read back.

mod command;

use std::path::Path;
use std::time::Duration;

use common::failure::Failure;
use common::files;
use license::device::DeviceId;

pub use self::command::{Command, Commands};
use crate::ids::{Dump, Notation, notation};
use crate::image::{self, FILE_BYTES_MAX, Format};
use crate::issuer::{Issued, Issuer};
use crate::output::repeatable;

const ID_OUTPUT_BYTES_MAX: u64 = 4_096;

/// Where a device keeps its id and its license.
#[derive(Debug, Clone, Copy)]
pub struct Chip {
    /// The length of the id, from 1 to 16.
    pub id_bytes: usize,
    /// `{address}` in the command that reads the id.
    pub id_address: Option<u32>,
    /// `{address}` in the other commands.
    pub address: Option<u32>,
    /// The format of the file to flash.
    pub format: Format,
}

/// A line's programmer commands, checked for one kind of device.
#[derive(Debug)]
pub struct Programmer {
    commands: Commands,
    chip: Chip,
    notation: Notation,
    timeout: Duration,
}

impl Programmer {
    /// Checks that each command can run. `timeout` applies to each.
    pub fn new(commands: Commands, chip: Chip, timeout: Duration) -> Result<Self, Failure> {
        let Commands { read_id, flash, read_back } = &commands;
        for (command, address, flag) in [
            (read_id, chip.id_address, "--id-address"),
            (flash, chip.address, "--address"),
            (read_back, chip.address, "--address"),
        ] {
            command.check_installed()?;
            if command.uses("{address}") && address.is_none() {
                return Err(Failure::usage(format!("{{address}} in a command needs {flag}")));
            }
        }
        if !flash.uses("{file}") {
            return Err(Failure::usage("the --flash command must name the license as {file}"));
        }
        Ok(Self { commands, chip, notation: Notation::default(), timeout })
    }

    /// Converts the ids that it reads.
    pub fn notation(self, notation: Notation) -> Result<Self, Failure> {
        if notation.dump == Some(Dump::Words) && self.commands.read_id.uses("{file}") {
            return Err(Failure::usage("the id is read as bytes into {file}; omit --id-dump"));
        }
        Ok(Self { notation, ..self })
    }

    /// Licenses the connected device. `progress` receives the name of each step.
    pub async fn provision(
        &self,
        issuer: &Issuer,
        product: &str,
        progress: impl Fn(&str),
    ) -> Result<(DeviceId, Issued), Failure> {
        let dir = tempfile::tempdir().map_err(Failure::failed)?;
        progress("Reading the id");
        let id = self
            .read_id(dir.path())
            .await
            .map_err(|failure| failure.during("cannot read the id").next("nothing was counted"))?;
        let issued = issuer.issue(product, &id).await?;
        let installed = self.install(id, &issued.license, dir.path(), progress).await;
        installed.map_err(|it| repeatable(it.during(&format!("{id} is not provisioned"))))?;
        Ok((id, issued))
    }

    async fn read_id(&self, dir: &Path) -> Result<DeviceId, Failure> {
        let (command, file) = (&self.commands.read_id, dir.join("id.bin"));
        let values = placeholders(self.chip.id_address, self.chip.id_bytes);
        command.run(&values, &file, self.timeout).await?;
        let output = read_output(&file, ID_OUTPUT_BYTES_MAX)?;
        let text = if command.uses("{file}") {
            hex::encode(output)
        } else {
            String::from_utf8_lossy(&output).trim().to_lowercase()
        };
        parse_id(&text, self.chip.id_bytes, self.notation).map_err(Failure::failed)
    }

    async fn install(
        &self,
        id: DeviceId,
        license: &[u8],
        dir: &Path,
        progress: impl Fn(&str),
    ) -> Result<(), Failure> {
        let format = self.chip.format;
        let expected = format.binary(license);
        let mut values = placeholders(self.chip.address, expected.len());
        values.push(("{id}", id.to_string()));

        progress(&format!("Flashing {id}"));
        let file = dir.join("license").with_extension(format.extension());
        std::fs::write(&file, format.encode(license))
            .map_err(|error| Failure::writing("license", &file, &error))?;
        self.commands.flash.run(&values, &file, self.timeout).await?;

        progress("Reading back");
        let file = dir.join("read-back.bin");
        self.commands.read_back.run(&values, &file, self.timeout).await?;
        let found = image::to_binary(&read_output(&file, FILE_BYTES_MAX)?);
        let found = found.map_err(Failure::failed)?;
        match (0..expected.len()).find(|at| found.get(*at) != expected.get(*at)) {
            Some(at) => Err(Failure::failed(format!("the data read back differs at byte {at}"))),
            None => Ok(()),
        }
    }
}

fn placeholders(address: Option<u32>, size: usize) -> Vec<(&'static str, String)> {
    let address = address.map(|address| ("{address}", format!("{address:#x}")));
    address.into_iter().chain([("{size}", size.to_string())]).collect()
}

fn read_output(file: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    files::read_raw("command's output", file, bytes_max).map_err(Failure::failed)
}

/// Requires the exact length: a short read, or a dump with its address, is another valid id.
fn parse_id(text: &str, bytes: usize, notation: Notation) -> Result<DeviceId, String> {
    let digits = notation::groups(text).concat();
    let id = hex::decode(&digits).ok().filter(|id| id.len() == bytes).ok_or_else(|| {
        let shown: String = text.chars().take(100).collect();
        format!("expected {bytes} bytes (--id-bytes), but the command gave {shown:?}")
    })?;
    if id == vec![0; bytes] || id == vec![0xff; bytes] {
        return Err(format!("{text} is blank; check the address, the probe and read protection"));
    }
    notation.parse(text)
}
