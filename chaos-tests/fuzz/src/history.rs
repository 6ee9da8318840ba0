//! Usage history: the export file, the audit and the reports.

use std::fs;
use std::ops::Range;

use admin::usage::file::{MAGIC, Reader};
use common::failure::Failure;
use ledger::usage::audit::Ends;
use ledger::usage::detail::DetailedPage;
use ledger::usage::{self, Page};
use reports::{Extent, History, Period, Query, View};

use crate::ledgers::{BUSY, GOLDEN};
use crate::{
    RELEASES, SEPARATOR, Seeds, block_on, files, ok_or_format, read, scratch, split, support,
};

/// Where a page has the hash of the previous page.
const PREVIOUS: Range<usize> = 7..39;
const MONTH_MS: i64 = 31 * 24 * 3_600_000;

pub(crate) fn seeds() -> Seeds {
    let exports = RELEASES.map(|it| read(format!("cli/tests/fixtures/{it}/history.usage")));
    let ends = support::ends(&BUSY.ledger);
    let mut histories = Vec::from(exports.each_ref().map(|file| read_export(file).unwrap()));
    histories.push((ends.clone(), BUSY.pages.iter().map(|page| page.bytes.clone()).collect()));
    for file in files(GOLDEN, "page") {
        let pages = split(&file, b"TRLU").into_iter().skip(1).map(|it| [b"TRLU", it].concat());
        histories.push((ends.clone(), pages.collect()));
    }
    let join = |(ends, pages): (Ends, Seeds)| [vec![ends.encode()], pages].concat().join(SEPARATOR);
    histories.into_iter().map(join).chain(exports).collect()
}

fn read_export(file: &[u8]) -> Option<(Ends, Seeds)> {
    let path = scratch("history.usage");
    fs::write(&path, file).unwrap();
    let (mut reader, mut pages) = (ok_or_format(Reader::open(&path))?, Vec::new());
    while let Some(page) = ok_or_format(reader.page())? {
        pages.push(page);
    }
    Some((reader.ends, pages))
}

/// The input is an export, or its parts. The hash chain of the pages is repaired.
pub(crate) fn check(data: &[u8]) -> Option<()> {
    let (mut ends, mut pages) = if data.starts_with(MAGIC) {
        read_export(data)?
    } else {
        let parts = split(data, SEPARATOR);
        (ok_or_format(Ends::decode(parts[0]))?, parts[1..].iter().map(|it| it.to_vec()).collect())
    };
    (ends.head, ends.pages) = (ends.previous, ends.first.checked_add(pages.len() as u64)?);
    for bytes in &mut pages {
        bytes.get_mut(PREVIOUS)?.copy_from_slice(&ends.head);
        ends.head = usage::hash(bytes);
        let page = ok_or_format(DetailedPage::decode(bytes))?;
        assert_eq!(DetailedPage::decode(&page.encode()).as_ref(), Ok(&page));
        assert_eq!(Page::decode(bytes), Ok(page.page));
    }
    let slices: Vec<_> = pages.iter().map(Vec::as_slice).collect();
    ok_or_format(support::audit_bytes(ends.clone(), &slices));

    // A report visits every hour of up to 100 years, which takes seconds here.
    let mut query = Query::default();
    let decoded: Vec<_> = pages.iter().flat_map(|bytes| Page::decode(bytes)).collect();
    let times = decoded.iter().map(|page| page.time).chain([ends.time]);
    if times.clone().max()?.millis_since(times.min()?) > MONTH_MS as u64 {
        query.from = Some(decoded.iter().find_map(|page| page.date)?);
        query.to = query.from.map(|from| from.plus_millis(MONTH_MS));
    }
    // Reports do not audit their pages first.
    let (history, period) = (&mut Pages { ends, pages }, Period { from: query.from, to: query.to });
    ok_or_format(block_on(reports::accesses(history, period, &mut |_| true)));
    let report = ok_or_format(block_on(reports::report(history, &query, &|_, _| Vec::new())))?;
    use View::{Denial, Group, Hour, Machine, Month, Product, Project, Time, User};
    for view in [Product, User, Group, Denial, Hour, Time, Project, Machine, Month] {
        report.csv(view);
    }
    Some(())
}

struct Pages {
    ends: Ends,
    pages: Seeds,
}

impl History for Pages {
    async fn extent(&mut self, _: Period, _: bool) -> Result<Extent, Failure> {
        let kept = self.ends.first..self.ends.pages;
        Ok(Extent { dated: kept.clone(), kept, time: self.ends.time, leases: Vec::new() })
    }

    async fn pages(&mut self, range: Range<u64>) -> Result<Seeds, Failure> {
        Ok(range.map(|number| self.pages[(number - self.ends.first) as usize].clone()).collect())
    }
}
