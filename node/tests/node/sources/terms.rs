//! Every term and every call has the same result on every source that supports it.

use std::time::{Duration, UNIX_EPOCH};

use license::hosting::{Hosting, Term};
use license::model::{DeviceQuota, Model, NamedUsers};
use license::product::{ProductName, Version, WallTime};
use license::terms::{Counting, Terms};
use tokio::time::sleep;
use trine_client::{Acquire, Client, LeaseId, Seat};

use super::site::{OURS, Place, Site, TTL};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Source {
    Local,
    Borrowed,
    Server,
}

struct Suite {
    source: Source,
    site: Site,
    client: Client,
    /// The name of the latest product, and its index in `Site::sales`.
    sold: (String, usize),
}

impl Suite {
    /// Sells a new product. A borrowed one is then used without the server.
    async fn sell(&mut self, edit: impl FnOnce(&mut Terms, &mut Model)) {
        let (product, source) = (format!("p{}", self.site.sales.len()), self.source);
        let place = if source == Source::Local { Place::Local } else { Place::Server(0) };
        let sold = self.site.sell(OURS, place, |terms, model| {
            terms.name = ProductName::parse(&product).unwrap();
            model.borrow_max_ms = (source == Source::Borrowed).then_some(3_600_000);
            edit(terms, model);
        });
        self.sold = (product.clone(), sold.await);
        if source == Source::Borrowed {
            self.site.connect(0, true);
            assert!(self.site.borrow(&product, 3_600 * SECOND).await);
            self.site.connect(0, false);
        }
    }

    fn request(&self) -> Acquire {
        self.client.acquire(&self.sold.0).ttl(TTL)
    }

    async fn seat(&self, request: Acquire) -> Seat {
        let seat = request.send().await.unwrap();
        assert_eq!(seat.details().borrowed, self.source == Source::Borrowed);
        seat
    }

    async fn grants(&self, request: Acquire) {
        self.seat(request).await.release().await.unwrap();
    }

    async fn refuses(&self, request: Acquire, code: &str) {
        // If a borrow does not cover a request, the client asks the server, which is unreachable.
        let code = if self.source == Source::Borrowed { "UNREACHABLE" } else { code };
        assert_eq!(request.send().await.unwrap_err().code(), code);
    }

    async fn consume(&self, units: u64, id: u128) -> Result<u64, &'static str> {
        let consumed = self.client.consume(&self.sold.0, units).id(LeaseId(id)).send().await;
        consumed.map(|consumed| consumed.remaining).map_err(|error| error.code())
    }
}

async fn check(source: Source) {
    let site = Site::new(usize::from(source != Source::Local)).await;
    let mut suite = Suite { source, client: site.client().await, site, sold: Default::default() };

    suite
        .sell(|terms, model| {
            (terms.feature.map, terms.feature.text) = (5, "gold".into());
            terms.version_max = Version::parse("3.1").ok();
            model.maintenance_until = Some(WallTime(2_000));
        })
        .await;
    let released = |seconds: u32| suite.request().release_date(UNIX_EPOCH + seconds * SECOND);
    let seat = suite.seat(released(1).version("3.1.4").features(4)).await;
    assert_eq!((seat.grant().feature_map, &*seat.grant().feature_text), (5, "gold"));
    assert_eq!(seat.proof().unwrap().terms().feature.map, 5);
    seat.release().await.unwrap();
    suite.refuses(suite.request().version("3.2"), "VERSION_TOO_HIGH").await;
    suite.refuses(suite.request().features(6), "FEATURE_MISSING").await;
    suite.refuses(released(2), "MAINTENANCE_EXPIRED").await;
    suite.refuses(suite.request().count(2), "COUNT_TOO_HIGH").await;

    let end = suite.site.date(4 * SECOND);
    suite.sell(|terms, _| terms.expiration = Some(end)).await;
    let seat = suite.seat(suite.request()).await;
    assert_eq!(seat.details().end, Some(UNIX_EPOCH + Duration::from_millis(end.0 as u64)));
    sleep(4 * SECOND + 2 * TTL).await;
    assert!(!seat.standing().is_usable());
    suite.refuses(suite.request(), "LICENSE_EXPIRED").await;

    suite.sell(|_, model| (model.trial, model.usage_period_ms) = (true, Some(3_000))).await;
    assert!(suite.seat(suite.request()).await.details().trial);
    sleep(6 * SECOND).await;
    suite.refuses(suite.request(), "TRIAL_ENDED").await;

    suite.sell(|terms, _| terms.set_borrow_content(source == Source::Borrowed)).await;
    suite.seat(suite.request()).await.content_key().await.unwrap();
    // A borrow is a copy of a grant. It counts no instances or units, and receives no updates.
    if source == Source::Borrowed {
        return;
    }

    let start = suite.site.date(2 * SECOND);
    suite.sell(|terms, _| terms.activation = Some(start)).await;
    suite.refuses(suite.request(), "NOT_YET_ACTIVE").await;
    sleep(5 * SECOND).await;
    suite.grants(suite.request()).await;

    suite.sell(|terms, _| (terms.seats, terms.counting) = (0, Counting::Unlimited)).await;
    suite.grants(suite.request().count(1_000)).await;
    assert_eq!(suite.consume(1, 1).await, Err("NO_UNIT_COUNTER"));

    suite.sell(|terms, _| (terms.seats, terms.feature.map) = (2, 7)).await;
    let seat = suite.seat(suite.request().count(2)).await;
    suite.refuses(suite.request(), "NO_SEAT_FREE").await;
    let listed = &suite.client.products_named(&suite.sold.0).await.unwrap()[0];
    assert_eq!((listed.total, listed.used, listed.free), (Some(2), 2, Some(0)));
    let waiter = tokio::spawn(suite.request().features(1).wait(60 * SECOND).send());
    sleep(SECOND).await;
    drop(seat);
    let seat = waiter.await.unwrap().unwrap();

    let unpinned = Client::connect(suite.site.options()).await.unwrap();
    let unproved = unpinned.acquire(&suite.sold.0).ttl(TTL).features(1).send().await.unwrap();
    suite.site.update(suite.sold.1, |terms, _| terms.seats = 3).await;
    let reading = suite.seat(suite.request()).await;
    suite.site.update(suite.sold.1, |terms, _| terms.feature.map = 1).await;
    // The next renewal is refused, and a notice period of one TTL follows.
    sleep(2 * TTL).await;
    assert_eq!([&seat, &unproved].map(|seat| seat.current_grant().feature_map), [1, 1]);
    assert!(!reading.standing().is_usable(), "it named no features, so it needs those it read");
    suite.site.update(suite.sold.1, |terms, _| terms.feature.map = 7).await;
    tokio::time::timeout(120 * SECOND, reading.until_usable()).await.unwrap().unwrap();
    suite.site.update(suite.sold.1, |terms, _| terms.revoke()).await;
    seat.lost().await;
    suite.refuses(suite.request(), "LICENSE_REVOKED").await;

    suite.sell(|_, model| model.units = Some(10)).await;
    assert_eq!([suite.consume(7, 2).await, suite.consume(7, 2).await], [Ok(3), Ok(3)]);
    assert_eq!(suite.consume(1, 2).await, Err("ID_REUSED"));
    assert_eq!(suite.consume(4, 3).await, Err("UNITS_EXHAUSTED"));
    suite.site.update(suite.sold.1, |_, model| model.units = Some(15)).await;
    assert_eq!(suite.consume(4, 3).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn terms_are_enforced_on_a_node_locked_license() {
    check(Source::Local).await;
}

#[tokio::test(start_paused = true)]
async fn terms_are_enforced_on_a_borrowed_seat() {
    check(Source::Borrowed).await;
}

#[tokio::test(start_paused = true)]
async fn terms_are_enforced_on_a_server() {
    check(Source::Server).await;
}

/// The ledger's own tests cover the terms that only a server enforces.
#[tokio::test(start_paused = true)]
async fn a_node_locked_license_refuses_the_terms_that_it_does_not_enforce() {
    let mut site = Site::new(0).await;
    let sale = site.sell(OURS, Place::Local, |_, _| {}).await;
    let plain = &site.sales[sale].terms;
    for (term, ..) in Term::used(plain, &plain.placement()) {
        let (mut terms, mut model, mut placement) =
            (plain.clone(), plain.model(), plain.placement());
        match term {
            Term::Contact => placement.contact_ms = Some(1_000),
            Term::Stations => terms.counting = Counting::PerStation,
            Term::Borrowing => model.borrow_max_ms = Some(1_000),
            Term::NamedUsers => model.named_users = Some(NamedUsers { users: 1, devices: 1 }),
            Term::Linger => model.linger_ms = 1,
            Term::IdleTimeout => model.idle_timeout_min_ms = 1,
            Term::Overdraft => model.overdraft = 1,
            Term::OutageTolerance => model.outage_tolerance_ms = 1,
            Term::Emergencies => model.emergencies = 1,
            Term::Devices => {
                model.devices = Some(DeviceQuota { total: 1, development: false, stations: false })
            }
            Term::Units => model.units = Some(1),
            Term::UsagePeriod => model.usage_period_ms = Some(1_000),
            Term::Maintenance => model.maintenance_until = Some(WallTime(1)),
            _ => panic!("{term:?} has no test"),
        }
        terms.set_model(&model);
        terms.set_placement(&placement);
        assert_eq!(terms.validate().is_ok(), Hosting::Machine.enforces(term), "{term:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_is_proved_even_if_the_price_rises_before_its_proof() {
    let pool = |seats, price| {
        move |terms: &mut Terms, _: &mut Model| {
            let mut addendum = terms.addendum();
            addendum.prices = [("solver".to_owned(), price)].into();
            terms.set_addendum(&addendum);
            terms.seats = seats;
        }
    };
    let mut site = Site::new(1).await;
    let sale = site.sell(OURS, Place::Server(0), pool(1, 1)).await;
    let client = site.client().await;
    let _holder = client.acquire("solver").send().await.unwrap();
    let (waiter, ()) = tokio::join!(client.acquire("solver").wait(60 * SECOND).send(), async {
        sleep(SECOND).await;
        site.connect(0, false);
        site.update(sale, pool(3, 1)).await;
        sleep(SECOND).await;
        assert_eq!(site.used().await, [(2, 0)]);
        site.update(sale, pool(3, 2)).await;
        sleep(SECOND).await;
        site.connect(0, true);
    });
    let _seat = waiter.unwrap();
    assert_eq!(site.used().await, [(3, 0)]);
}
