//! A generated level-2 history on disk: 10 products, 50,000 users, about 4,000 live leases.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write as _;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use common::failure::Failure;
use ledger::command::{Ending, Token};
use ledger::name::{HolderName, Name, Subject};
use ledger::reason::Reason;
use ledger::time::{ClusterTime, Ttl};
use ledger::usage::detail::{Detail, DetailedPage, RequestDetail, SeatDetail};
use ledger::usage::{Denial, Denied, Fact, Held, Licensed, Page, Record};
use ledger::view::Service;
use license::product::{ClusterId, LicenseId, LicenseSerial, ProductName, WallTime};
use license::terms::Counting;
use reports::{Extent, History, Period};

pub(crate) const DAYS: u64 = 100;
const DAY_MS: u64 = 86_400_000;
const START_MS: u64 = 20_000 * DAY_MS;
/// Ten grants, ten releases and a denial.
const RECORDS_PER_PAGE: u64 = 21;

type Entry = (Option<Fact>, Option<Detail>);

pub(crate) struct Archive {
    file: File,
    /// Where each page starts, and the last ends.
    offsets: Vec<u64>,
    /// The first page of each day, and the page after the last.
    days: Vec<u64>,
    pub(crate) records: u64,
    pub(crate) grants_per_day: u64,
}

pub(crate) fn date(day: u64) -> WallTime {
    WallTime((START_MS + day * DAY_MS) as i64)
}

impl Archive {
    pub(crate) fn generate(records: u64) -> Self {
        let pages = records.div_ceil(DAYS * (RECORDS_PER_PAGE - 1));
        let (file, grants_per_day) = (tempfile::tempfile().expect("a file"), pages * 10);
        let mut this = Self { file, offsets: vec![0], days: vec![0], records: 0, grants_per_day };
        let (mut live, mut token) = (VecDeque::new(), 0);
        let ttl = Ttl::from_millis(60_000).expect("a TTL");
        for day in 0..DAYS {
            for entries in opening(token, &live).chunks(200) {
                this.write(ClusterTime(day * DAY_MS), entries.to_vec());
            }
            for page in 0..pages {
                let time = ClusterTime(day * DAY_MS + page * DAY_MS / pages);
                let mut entries = vec![denial(token * 7, time)];
                for _ in 0..10 {
                    token += 1;
                    let (seat, detail) = lease(token);
                    live.push_back((seat.clone(), time, detail.clone()));
                    let granted = Fact::Granted { seat, ttl, waited_ms: None };
                    entries.push((Some(granted), Some(Detail::Seat(detail))));
                }
                for (seat, since, detail) in
                    live.drain(..live.len().saturating_sub(pages.min(4_000) as usize))
                {
                    let ended = Fact::Ended { seat, ending: Ending::Released, since };
                    entries.push((Some(ended), Some(Detail::Seat(detail))));
                }
                this.write(time, entries);
            }
            this.days.push(this.offsets.len() as u64 - 1);
        }
        this
    }

    fn write(&mut self, time: ClusterTime, entries: Vec<Entry>) {
        let number = self.offsets.len() as u64 - 1;
        let mut page = DetailedPage::new(Page {
            previous: [0; 32],
            number,
            first_record: self.records,
            epoch: 0,
            index: number,
            time,
            date: Some(WallTime((START_MS + time.0) as i64)),
            records: Vec::new(),
        });
        for (fact, detail) in entries {
            page.push(fact.map(|fact| Record { position: 0, fact }), detail);
        }
        let bytes = page.encode();
        self.file.write_all(&bytes).expect("room in the temporary directory");
        self.offsets.push(self.offsets[number as usize] + bytes.len() as u64);
        self.records += page.page.records.len() as u64;
    }
}

impl History for Archive {
    async fn extent(&mut self, period: Period, _: bool) -> Result<Extent, Failure> {
        let days_before = |at| (0..DAYS).filter(|day| Some(date(*day)) < at).count();
        let dated = self.days[days_before(period.from)]..self.days[days_before(period.to)];
        let (kept, time) = (0..self.days[DAYS as usize], ClusterTime(DAYS * DAY_MS));
        Ok(Extent { kept, dated, time, leases: Vec::new() })
    }

    async fn pages(&mut self, range: Range<u64>) -> Result<Vec<Vec<u8>>, Failure> {
        let bounds = self.offsets[range.start as usize..=range.end as usize].windows(2);
        let read = |bounds: &[u64]| {
            let mut page = vec![0; (bounds[1] - bounds[0]) as usize];
            self.file.read_exact_at(&mut page, bounds[0]).map(|()| page).map_err(Failure::failed)
        };
        bounds.take(500).map(read).collect()
    }
}

fn lease(token: u64) -> (Held, SeatDetail) {
    let (product, user) = (token % 10, format!("user-{}", token * 7_919 % 50_000));
    let seat = Held {
        token: Token(token),
        product: ProductName::parse(&format!("product-{product}")).expect("a name"),
        license: LicenseId::parse(&format!("1:{product}:1")).expect("an id"),
        subject: Subject::parse("application/site").expect("a name"),
        holder: HolderName::parse(&user).expect("a name"),
    };
    let mut detail = SeatDetail::default();
    (detail.count, detail.requester.user) = (1 + (token % 3) as u32, Name::parse(&user).ok());
    (seat, detail)
}

fn denial(number: u64, since: ClusterTime) -> Entry {
    let (Held { product, subject, holder, .. }, seat) = lease(number);
    let (product, subject, holder) = (Some(product), Some(subject), Some(holder));
    let denial = Denial { subject, product, holder, reason: Reason::NoSeatFree };
    let mut detail = RequestDetail::default();
    (detail.user, detail.count) = (seat.requester.user, seat.count);
    (Some(Fact::Denied(Denied { denial, since, times: 1 })), Some(Detail::Request(detail)))
}

fn opening(token: u64, live: &VecDeque<(Held, ClusterTime, SeatDetail)>) -> Vec<Entry> {
    let begun = Fact::PartBegun { cluster: ClusterId([1; 16]), last_token: Token(token) };
    let mut entries = vec![(Some(begun), None)];
    for (Held { product, license, .. }, _) in (0..10).map(lease) {
        let (serial, counting, service) =
            (LicenseSerial(1), Counting::PerInstance, Service::Serving);
        let licensed =
            Licensed { license, serial, product, counting, seats: 1_000, again: true, service };
        entries.push((Some(Fact::Licensed(licensed)), None));
    }
    entries.push((None, Some(Detail::Opening { leases: live.len() as u64, restated: true })));
    let carried = |(seat, since, detail)| (None, Some(Detail::Carried { seat, since, detail }));
    entries.extend(live.iter().cloned().map(carried));
    entries
}
