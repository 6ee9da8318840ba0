//! `trine device provision`: a license from the quota into a connected device.

use std::time::Duration;

use clap::{Args, ValueEnum};
use common::dates::parse_short_duration;
use common::failure::Failure;
use trine_device::provision::{Chip, Command, Commands, Programmer};

use super::format::{self, FormatArgs};
use super::ids::NotationArgs;
use super::issue;
use super::source::Source;
use crate::commands::{Call, product_name};

/// Read a device's id, issue its license, flash it and read it back
///
/// Give a preset or three commands; a command replaces that step of a preset. Commands run
/// without a shell, and may use {file}, {address}, {size} and, after the first step, {id}.
/// A failed or blank id costs nothing, and a repeated device is not counted again.
///
/// The presets have not been tried on hardware.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device provision sensor --id-address 0x10000060 --id-bytes 8 --address 0xff000 \\
      --preset pyocd -- --target nrf52840
  trine device provision sensor --id-address 0x10000060 --id-bytes 8 --address 0xff000 \\
      --preset openocd -- -f interface/cmsis-dap.cfg -f target/nrf52.cfg
  trine device provision sensor --id-bytes 12 --address 0xff000 --read-id './jig id' \\
      --flash './jig write {file}' --read-back './jig read {address} {size} {file}'")]
pub(super) struct Provision {
    /// The product
    #[arg(value_parser = product_name)]
    product: String,
    /// The length of the id in bytes, as the firmware reads it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    id_bytes: u8,
    /// The address of the id, such as 0x10000060
    #[arg(long, value_name = "ADDRESS", value_parser = format::address)]
    id_address: Option<u32>,
    #[command(flatten)]
    notation: NotationArgs,
    /// Use this programmer's commands
    #[arg(long, requires = "address")]
    preset: Option<Preset>,
    /// The command that writes the id's bytes to {file}, or prints them in hexadecimal
    #[arg(long, value_name = "COMMAND")]
    read_id: Option<Command>,
    /// The command that writes {file} to the device
    #[arg(long, value_name = "COMMAND")]
    flash: Option<Command>,
    /// The command that reads the flashed bytes into {file}, or to stdout
    #[arg(long, value_name = "COMMAND")]
    read_back: Option<Command>,
    /// The time limit of each command
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_short_duration)]
    timeout: Duration,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    source: Source,
    /// Options for the preset's program that select the probe and target
    #[arg(last = true, requires = "preset")]
    preset_options: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Preset {
    Pyocd,
    Openocd,
}

impl Provision {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let format = self.format.resolve(None)?;
        let preset = self.preset.map(|preset| match preset {
            Preset::Pyocd => Commands::pyocd(&self.preset_options),
            Preset::Openocd => Commands::openocd(&self.preset_options),
        });
        let commands = match (preset, self.read_id, self.flash, self.read_back) {
            (Some(_), _, None, _) if format.extension() != "hex" => {
                return Err(Failure::usage("a preset flashes Intel HEX; omit --format"));
            }
            (Some(preset), read_id, flash, read_back) => Commands {
                read_id: read_id.unwrap_or(preset.read_id),
                flash: flash.unwrap_or(preset.flash),
                read_back: read_back.unwrap_or(preset.read_back),
            },
            (_, Some(read_id), Some(flash), Some(read_back)) => {
                Commands { read_id, flash, read_back }
            }
            _ => {
                return Err(Failure::usage("give --preset, or --read-id, --flash and --read-back"));
            }
        };
        let chip = Chip {
            id_bytes: self.id_bytes.into(),
            id_address: self.id_address,
            address: self.format.address,
            format,
        };
        let programmer =
            Programmer::new(commands, chip, self.timeout)?.notation(self.notation.of_chip())?;
        let issuer = self.source.issuer(call).await?;
        let work = programmer.provision(&issuer, &self.product, |step| call.console.progress(step));
        let (id, issued) = issue::repeatable(work).await?;
        issue::show(call, &self.product, id, &issued, None)
    }
}
