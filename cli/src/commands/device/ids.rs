//! The flags that say how to read device ids.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use common::failure::Failure;
use license::device::DeviceId;
use serde::Serialize;
use trine_device::ids::{Dump, IdList, Notation, Reader};

const SAMPLE_IDS: usize = 3;

#[derive(Debug, Args)]
pub(super) struct NotationArgs {
    /// The id is a dump of the chip's memory, in this form
    #[arg(long, value_name = "FORM")]
    id_dump: Option<Form>,
    /// The order in which firmware passes that memory to the verifier [default: address]
    #[arg(long, value_name = "ORDER")]
    id_order: Option<Order>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Form {
    /// Bytes in address order
    Bytes,
    /// Little-endian 32-bit words, as debuggers print them
    Words,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Order {
    /// By ascending address
    Address,
    /// As Zephyr's hwinfo returns it on nRF and STM32
    Zephyr,
}

#[derive(Debug, Args)]
pub(super) struct CsvArgs {
    /// A CSV file of ids, or one id on each line
    #[arg(long, value_name = "FILE", conflicts_with = "id")]
    csv: Option<PathBuf>,
    /// The CSV column of the ids: a name, or a number from 1
    #[arg(long, conflicts_with = "id")]
    column: Option<String>,
    /// Accept ids of different lengths, and ids that look blank or like dates
    #[arg(long, conflicts_with = "id")]
    accept_unusual_ids: bool,
}

/// What was read from a CSV file, so that the user can see a wrong column or byte order.
#[derive(Debug, Serialize)]
pub(super) struct Sample {
    column: usize,
    header: Option<String>,
    sample: Vec<String>,
}

impl NotationArgs {
    /// For an id that is read from the chip.
    pub(super) fn of_chip(&self) -> Notation {
        let dump = self.id_dump.map(|form| match form {
            Form::Bytes => Dump::Bytes,
            Form::Words => Dump::Words,
        });
        Notation { dump, zephyr: self.id_order == Some(Order::Zephyr) }
    }

    /// For ids that the user gives. One that Zephyr printed must not be reversed again.
    fn of_text(&self) -> Result<Notation, Failure> {
        if self.id_order.is_some() && self.id_dump.is_none() {
            return Err(Failure::usage("--id-order converts a memory dump, so it needs --id-dump")
                .next("if the firmware printed the id, omit both"));
        }
        Ok(self.of_chip())
    }

    pub(super) fn parse(&self, text: &str) -> Result<DeviceId, Failure> {
        self.of_text()?.parse(text).map_err(|why| Failure::usage(format!("--id: {why}")))
    }
}

impl CsvArgs {
    /// `None` without `--csv`.
    pub(super) fn read(&self, notation: &NotationArgs) -> Result<Option<IdList>, Failure> {
        let reader = Reader {
            column: self.column.as_deref(),
            notation: notation.of_text()?,
            accept_unusual: self.accept_unusual_ids,
        };
        self.csv.as_deref().map(|path| reader.read(path)).transpose()
    }
}

impl Sample {
    pub(super) fn of(list: &IdList) -> Self {
        let sample = list.ids.iter().take(SAMPLE_IDS).map(DeviceId::to_string).collect();
        Self { column: list.column, header: list.header.clone(), sample }
    }
}

impl std::fmt::Display for Sample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let header = self.header.as_ref().map(|name| format!(" ({name:?})")).unwrap_or_default();
        write!(
            f,
            "Ids from column {}{header}, starting with {}",
            self.column,
            self.sample.join(", ")
        )
    }
}
