//! `trine usage`: the records, as a table, JSON or CSV.

use std::collections::VecDeque;
use std::io::IsTerminal as _;

use admin::report;
use admin::terminal::{Cell, Page, Tone};
use admin::usage::listing::{Entry, Listing};
use admin::usage::row::later;
use admin::usage::source::{Dates, Source};
use common::dates::show_millis;
use common::exit::Exit;
use common::failure::Failure;
use jiff::tz::TimeZone;
use serde::Serialize;

use super::progress::Progress;
use super::{List, source, verify};
use crate::commands::Call;

/// `trine usage --json`
#[derive(Debug, Serialize)]
struct Listed {
    /// The last record it includes is of this moment: log id and cluster time.
    as_of: String,
    as_of_ms: u64,
    /// How many records were asked for; more than `records` when those are the last.
    matched: u64,
    /// In order.
    records: VecDeque<Entry>,
}

impl List {
    pub(super) async fn run(mut self, call: &Call) -> Result<Exit, Failure> {
        if let (Some(from), Some(to)) = (self.from, self.to)
            && from > to
        {
            return Err(Failure::usage("--from is later than --to"));
        }
        if self.csv && call.console.json() {
            return Err(Failure::usage("--csv and --json cannot be used together"));
        }
        if let (Some(account), Some(product)) = (&self.account, &mut self.product)
            && product.account().is_none()
        {
            *product = product.in_account(Some(account.as_str()));
        }
        let source = source(call, self.file.take()).await?;
        let is_report = self.summary || self.by.is_some();
        if let Source::Cluster(connection) = &source
            && self.time_zone.is_none()
            && (is_report || self.month.is_some())
        {
            self.time_zone = admin::policy::time_zone(&connection.operator()).await?;
        }
        if let Some(months) = self.month {
            (self.from, self.to) = months.period(self.time_zone.get_or_insert(TimeZone::UTC));
        }
        // A grant after `to` may follow a denial before it.
        let told = source.told(Dates { from: self.from, to: later(self.to, self.window) }).await?;
        if let Source::File(_) = &source {
            verify::require_sound(&source, &told, &Progress::new(call)).await?;
        }
        if is_report {
            return self.summarize(call, &source, &told).await;
        }
        let mut listing = Listing::new(self.filter(), self.window);
        let (pseudonyms, mut out) = (self.key.open(call)?, Out::new(&self, call)?);
        let mut print = |mut entry| {
            pseudonyms.iter().for_each(|it| it.hide(&mut entry));
            out.row(entry)
        };
        let (progress, pages) = (Progress::new(call), &told.dated);
        let shows_rows = self.csv && std::io::stdout().is_terminal();
        source
            .each(pages.clone(), |bytes| {
                let page = reports::decode(bytes)?;
                if !shows_rows {
                    progress
                        .set(page.page.number.saturating_sub(pages.start), pages.end - pages.start);
                }
                listing.read(&page).into_iter().try_for_each(&mut print)
            })
            .await?;
        drop(progress);
        listing.finish().try_for_each(print)?;
        let (as_of, as_of_ms) = (told.ends.log_id.to_string(), told.ends.time.0);
        match out {
            Out::Csv { mut writer, .. } => {
                let flushed = writer.flush();
                flushed.map_err(|error| csv_failure(csv::Error::from(error)))?;
            }
            Out::Kept { rows: records, matched, .. } => {
                let listed = Listed { as_of, as_of_ms, matched, records };
                call.console.result(&listed, |page| show(&listed, page))?;
            }
        }
        Ok(Exit::Done)
    }
}

/// Where rows go.
enum Out {
    Csv { writer: Box<csv::Writer<std::io::Stdout>>, details: bool },
    Kept { rows: VecDeque<Entry>, matched: u64, most: usize },
}

impl Out {
    fn new(list: &List, call: &Call) -> Result<Self, Failure> {
        if !list.csv {
            let most = if call.console.json() { usize::MAX } else { list.last };
            return Ok(Self::Kept { rows: VecDeque::new(), matched: 0, most });
        }
        let mut writer =
            csv::WriterBuilder::new().has_headers(false).from_writer(std::io::stdout());
        let more = DETAIL_COLUMNS.iter().filter(|_| list.details);
        writer.write_record(COLUMNS.iter().chain(more)).map_err(csv_failure)?;
        Ok(Self::Csv { writer: Box::new(writer), details: list.details })
    }

    fn row(&mut self, mut entry: Entry) -> Result<(), Failure> {
        match self {
            Self::Csv { writer, details } => {
                escape_formulas(&mut entry);
                // They have no column, and the writer refuses a map.
                entry.details.tokens.clear();
                match details {
                    true => writer.serialize((entry.row, entry.details)).map_err(csv_failure),
                    false => writer.serialize(entry.row).map_err(csv_failure),
                }
            }
            Self::Kept { rows, matched, most } => {
                *matched += 1;
                rows.push_back(entry);
                if rows.len() > *most {
                    rows.pop_front();
                }
                Ok(())
            }
        }
    }
}

/// The header of `--csv`, there even when no record is: the fields of `Row`.
const COLUMNS: [&str; 20] = [
    "record",
    "log_id",
    "time_ms",
    "date",
    "what",
    "seat",
    "product",
    "license",
    "subject",
    "holder",
    "reason",
    "times",
    "waited_ms",
    "held_ms",
    "silent_ms",
    "seats",
    "by",
    "served_later",
    "later_product",
    "later_ms",
];

const DETAIL_COLUMNS: [&str; 9] =
    ["user", "machine", "count", "flags", "units", "rule", "project", "idle_ms", "paid_for"];

/// Keeps the fields that users chose from being evaluated as formulas.
fn escape_formulas(Entry { row, details, .. }: &mut Entry) {
    let texts = [&mut row.holder, &mut row.subject, &mut row.by, &mut row.reason];
    let more = [&mut details.user, &mut details.machine, &mut details.rule, &mut details.project];
    for text in texts.into_iter().chain(more).flatten() {
        *text = common::text::csv_field(text);
    }
}

fn csv_failure(error: csv::Error) -> Failure {
    match error.kind() {
        csv::ErrorKind::Io(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Failure::closed_pipe()
        }
        _ => Failure::failed(format!("cannot write to stdout: {error}")),
    }
}

fn show(listed: &Listed, page: &mut Page) {
    if listed.records.is_empty() {
        return page.line("No records.");
    }
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let rows = listed.records.iter().map(|entry| {
        let row = &entry.row;
        let what = match row.what {
            "denied" | "gave-up" if row.served_later == Some("no") => {
                Cell::toned(Tone::Bad, row.what)
            }
            "denied" | "gave-up" | "expired" | "renewed-late" | "revoked" | "reclaimed" => {
                Cell::toned(Tone::Warning, row.what)
            }
            _ => row.what.to_owned().into(),
        };
        vec![
            Cell::from(row.date.clone().unwrap_or_else(|| format!("{} ms", row.time_ms))),
            what,
            row.seat.map(|seat| seat.to_string()).unwrap_or_default().into(),
            text(&row.product).into(),
            text(&row.holder).into(),
            text(&row.subject).into(),
            details(entry).into(),
        ]
    });
    page.table(&["date", "what", "seat", "product", "holder", "subject", ""], rows);
    let shown = listed.records.len() as u64;
    if shown < listed.matched {
        page.line(format_args!(
            "The last {shown} of {} records; --last N shows more, --csv all of them",
            listed.matched
        ));
    }
}

/// What is particular to a record, in words.
fn details(Entry { row, details, .. }: &Entry) -> String {
    let mut words = Vec::new();
    words.extend(row.reason.as_ref().map(|reason| match row.served_later {
        Some(_) => reason.replace('_', " "),
        None => reason.clone(),
    }));
    words.extend(details.rule.clone());
    words.extend(details.count.filter(|count| *count > 1).map(|count| format!("{count} seats")));
    words.extend(details.units.map(|units| format!("{units} units")));
    words.extend(details.paid_for.as_ref().map(|product| format!("for {product}")));
    words.extend(details.flags.clone());
    words.extend(details.user.as_ref().map(|user| format!("user {user}")));
    words.extend(details.machine.as_ref().map(|machine| format!("on {machine}")));
    words.extend(details.project.as_ref().map(|project| format!("project {project}")));
    words.extend(details.idle_ms.map(|ms| format!("idle for {}", show_millis(ms))));
    words.extend(row.times.filter(|times| *times > 1).map(|times| format!("{times} times")));
    words.extend(row.seats.map(report::seats));
    words.extend(row.waited_ms.map(|ms| format!("waited {}", show_millis(ms))));
    words.extend(row.held_ms.map(|ms| format!("held {}", show_millis(ms))));
    words.extend(row.silent_ms.map(|ms| format!("silent {}", show_millis(ms))));
    words.extend(row.by.as_ref().map(|by| format!("by {by}")));
    if let (Some(product), Some(ms)) = (&row.later_product, row.later_ms) {
        words.push(format!("served from {product} {} later", show_millis(ms)));
    }
    words.join(", ")
}
