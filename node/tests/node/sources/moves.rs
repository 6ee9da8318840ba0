//! The choice between sources, and the moves of a running program.

use std::sync::atomic::Ordering;
use std::time::Duration;

use license::product::ProductName;
use tokio::time::sleep;
use trine_client::clock::Clock as _;
use trine_client::{Client, Item, LeaseId, Reason, Seat, Standing};

use super::site::{OTHER, OURS, PRODUCT, Place, Site, TTL, request};

const HOUR: Duration = Duration::from_secs(3_600);
const LOCAL: Place = Place::Local;
const FIRST: Place = Place::Server(0);
const SECOND: Place = Place::Server(1);

/// Returns the index in `sales` of the seat's current license.
fn sale_of(site: &Site, seat: &Seat) -> usize {
    let license = seat.current_grant().license;
    site.sales.iter().position(|sale| sale.terms.license.to_string() == license).unwrap()
}

async fn stays_usable(seat: &Seat, span: Duration) {
    let stopped = tokio::time::timeout(span, seat.must_stop()).await;
    assert!(stopped.is_err(), "{stopped:?}");
}

/// Returns the verdict of `trine why`, and asserts that it agrees with the sources' answers.
async fn would_start(client: &Client, count: u32) -> bool {
    let checked = request(client).count(count).and_all([]).check().await.unwrap();
    let is_offered = checked.answers.iter().any(|(_, answer)| answer.reason.is_empty());
    assert_eq!(is_offered, checked.result.is_ok(), "{checked:?}");
    is_offered
}

/// Provides a seat at `place`. For `None`, borrows one from the second server for `period`.
async fn provide(site: &mut Site, place: Option<Place>, period: Duration) -> usize {
    let sale = site.sell(OURS, place.unwrap_or(SECOND), |_, model| {
        model.borrow_max_ms = place.is_none().then_some(3_600_000);
    });
    let sale = sale.await;
    if place.is_none() {
        // Disconnect the first server, so that the borrow comes from the second.
        site.connect(0, false);
        assert!(site.borrow(PRODUCT, period).await);
        site.connect(0, true);
        site.connect(1, false);
    }
    sale
}

#[tokio::test(start_paused = true)]
async fn a_program_moves_between_any_two_sources_without_a_pause() {
    let places = [Some(LOCAL), None, Some(FIRST)];
    let pairs = places.into_iter().flat_map(|from| places.map(|to| (from, to)));
    for (from, to) in pairs.filter(|pair| *pair != (None, None)) {
        let to = if (from, to) == (Some(FIRST), Some(FIRST)) { Some(SECOND) } else { to };
        let mut site = Site::new(2).await;
        let old = provide(&mut site, from, 3 * TTL).await;
        let seat = request(&site.client().await).send().await.unwrap();
        let new = if from == Some(FIRST) && to.is_none() {
            // The first server has no seat to lend.
            let sale =
                site.sell(OURS, SECOND, |_, model| model.borrow_max_ms = Some(3_600_000)).await;
            assert!(site.borrow(PRODUCT, HOUR).await);
            sale
        } else {
            provide(&mut site, to, HOUR).await
        };
        match from {
            Some(LOCAL) => site.update(old, |terms, _| terms.revoke()).await,
            Some(_) => site.connect(0, false),
            None => {}
        }
        stays_usable(&seat, if from.is_none() { 4 * TTL } else { 2 * TTL }).await;
        assert_eq!(
            (sale_of(&site, &seat), seat.details().borrowed),
            (new, to.is_none()),
            "{from:?} to {to:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_moves_when_its_servers_license_expires() {
    let mut site = Site::new(1).await;
    let end = site.date(2 * TTL);
    site.sell(OURS, FIRST, |terms, _| terms.expiration = Some(end)).await;
    let seat = request(&site.client().await).send().await.unwrap();
    let local = site.sell(OURS, LOCAL, |_, _| {}).await;
    stays_usable(&seat, 4 * TTL).await;
    assert_eq!(sale_of(&site, &seat), local);
}

#[tokio::test(start_paused = true)]
async fn a_move_keeps_the_features_and_the_vendor() {
    let mut site = Site::new(1).await;
    site.sell(OURS, FIRST, |terms, _| terms.feature.map = 3).await;
    let seat = request(&site.client().await).send().await.unwrap();
    site.sell(OURS, LOCAL, |_, _| {}).await;
    site.sell(OTHER, LOCAL, |terms, _| terms.feature.map = 3).await;
    site.connect(0, false);
    seat.must_stop().await;
    let fitting = site.sell(OURS, LOCAL, |terms, _| terms.feature.map = 7).await;
    seat.until_usable().await.unwrap();
    assert_eq!(sale_of(&site, &seat), fitting);
}

#[tokio::test(start_paused = true)]
async fn during_an_outage_a_program_that_reacquires_continues_with_fewer_features() {
    for via_agent in [false, true] {
        let mut site = Site::new(2).await;
        site.sell(OURS, FIRST, |terms, _| terms.feature.map = 3).await;
        let options = if via_agent { site.agent().await } else { site.options() };
        let client = Client::connect(options).await.unwrap();
        let seat = request(&client).reacquire().send().await.unwrap();
        let basic = site.sell(OURS, LOCAL, |_, _| {}).await;
        let Standing::Held { until } = seat.standing() else { panic!("the seat is not held") };
        site.connect(0, false);
        // The seat may be overdue for no simulated time at all, so `must_stop` can miss that.
        while sale_of(&site, &seat) != basic {
            assert!(site.clock.now() < until + TTL, "it has not moved");
            sleep(Duration::from_millis(100)).await;
        }
        assert!(site.clock.now() >= until, "it lost features while its seat was usable");
        assert!(seat.standing().is_usable());
    }
}

#[tokio::test(start_paused = true)]
async fn bought_seats_with_the_most_features_are_chosen_first_and_trials_last() {
    let mut site = Site::new(2).await;
    let trial = |_: &mut _, model: &mut license::model::Model| {
        (model.trial, model.usage_period_ms) = (true, Some(3_600_000));
    };
    let local_trial = site.sell(OURS, LOCAL, trial).await;
    let server_trial = site.sell(OURS, FIRST, trial).await;
    let server = site.sell(OURS, SECOND, |_, _| {}).await;
    let pro = site.sell(OURS, LOCAL, |terms, _| terms.feature.map = 3).await;
    let basic = site.sell(OURS, LOCAL, |_, _| {}).await;
    let (client, mut seats) = (site.client().await, Vec::new());
    for expected in [pro, basic, server, server_trial, local_trial] {
        let has_begun = site.local.status().iter().any(|it| it.trial && it.end.is_some());
        assert!(!has_begun);
        let seat = seats.push_mut(request(&client).send().await.unwrap());
        assert_eq!(sale_of(&site, seat), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_trial_seat_that_was_not_chosen_is_free_when_the_request_returns() {
    let mut site = Site::new(2).await;
    site.sell(OURS, FIRST, |_, model| {
        (model.trial, model.usage_period_ms) = (true, Some(3_600_000))
    })
    .await;
    site.sell(OURS, SECOND, |_, _| {}).await;
    let _seat = request(&site.client().await).send().await.unwrap();
    site.connect(0, false);
    assert_eq!(site.used().await, [(0, 0), (1, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_whichever_seat_comes_free_and_leaves_the_other_queues() {
    let mut site = Site::new(2).await;
    let (client, mut seats) = (site.client().await, Vec::new());
    for place in [LOCAL, FIRST, SECOND] {
        site.sell(OURS, place, |_, _| {}).await;
        seats.push(request(&client).send().await.unwrap());
    }
    for sale in 0..3 {
        let waiter = tokio::spawn(request(&client).wait(HOUR).send());
        sleep(TTL).await;
        drop(seats.remove(0));
        let seat = seats.push_mut(waiter.await.unwrap().unwrap());
        assert_eq!(sale_of(&site, seat), sale);
    }
    drop(seats);
    sleep(TTL / 3).await;
    assert_eq!(site.used().await, [(0, 0); 3]);
}

#[tokio::test(start_paused = true)]
async fn a_count_spans_licenses_and_a_request_spans_servers() {
    let mut site = Site::new(2).await;
    for (vendor, place, name) in [
        (OURS, LOCAL, PRODUCT),
        (OURS, LOCAL, PRODUCT),
        (OTHER, FIRST, "mesh"),
        (OURS, SECOND, "fem"),
    ] {
        site.sell(vendor, place, |terms, _| terms.name = ProductName::parse(name).unwrap()).await;
    }
    let client = Client::connect(site.options()).await.unwrap();
    let seats = request(&client).count(2).and(Item::new("mesh")).and(Item::new("fem")).send();
    let seats = seats.await.unwrap();
    let granted = seats.iter().map(|seat| (&*seat.grant().product, seat.details().count));
    assert_eq!(Vec::from_iter(granted), [(PRODUCT, 2), ("mesh", 1), ("fem", 1)]);
    stays_usable(&seats[0], TTL).await;
    assert_eq!(site.used().await, [(1, 0); 4]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_request_for_units_goes_to_the_source_that_has_charged_it() {
    let mut site = Site::new(2).await;
    let consume = async |site: &Site, id| {
        let consumed = site.client().await.consume(PRODUCT, 10).id(LeaseId(id)).send().await;
        consumed.map(drop).map_err(|error| error.reason())
    };
    site.sell(OTHER, FIRST, |_, model| model.units = Some(100)).await;
    site.sell(OURS, SECOND, |_, model| model.units = Some(100)).await;
    assert_eq!(consume(&site, 1).await, Ok(()));
    site.sell(OURS, LOCAL, |_, model| model.units = Some(100)).await;
    assert_eq!(consume(&site, 1).await, Ok(()));
    site.connect(1, false);
    assert_eq!(
        [consume(&site, 1).await, consume(&site, 2).await],
        [Err(Reason::Unreachable), Ok(())]
    );
    assert_eq!(site.used().await, [(0, 0), (0, 10), (0, 10)]);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_listing_waits_long_for_a_dead_server() {
    let mut site = Site::new(2).await;
    site.sell(OURS, FIRST, |terms, _| terms.name = ProductName::parse("mesh").unwrap()).await;
    site.sell(OURS, SECOND, |_, _| {}).await;
    let client = site.client().await;
    let names =
        async || Vec::from_iter(client.products().await.unwrap().into_iter().map(|it| it.name));
    site.connect(0, false);
    assert_eq!(names().await, [PRODUCT]);
    assert_eq!(tokio::time::timeout(TTL / 10, names()).await.unwrap(), [PRODUCT]);
    site.connect(0, true);
    sleep(TTL / 3).await;
    assert_eq!(names().await, [PRODUCT, "mesh"]);
}

/// The restore sets cluster time back, so the server still counts the borrow for two minutes.
#[tokio::test(start_paused = true)]
async fn a_borrow_that_ends_in_an_outage_is_returned_and_followed_by_a_lease() {
    let (mut site, period) = (Site::new(1).await, Duration::from_secs(120));
    site.sell(OURS, FIRST, |terms, model| {
        (terms.seats, model.borrow_max_ms) = (1, Some(3_600_000))
    })
    .await;
    assert!(site.borrow(PRODUCT, period).await);
    site.back_up(0).await;
    let seat = request(&site.client().await).send().await.unwrap();
    site.connect(0, false);
    sleep(period + period / 4).await;
    assert!(!seat.standing().is_usable());
    site.restore(0, Some(Duration::ZERO)).await;
    sleep(Duration::from_secs(5)).await;
    site.connect(0, true);
    tokio::time::timeout(period / 2, seat.until_usable()).await.unwrap().unwrap();
    assert!(!seat.details().borrowed);
}

#[tokio::test(start_paused = true)]
async fn a_check_counts_a_borrowed_seat_with_the_free_ones() {
    let mut site = Site::new(1).await;
    site.sell(OURS, FIRST, |terms, model| {
        (terms.seats, model.borrow_max_ms) = (2, Some(3_600_000))
    })
    .await;
    assert!(site.borrow(PRODUCT, HOUR).await);
    let client = site.client().await;
    for (count, starts) in [(3, false), (2, true)] {
        assert_eq!(would_start(&client, count).await, starts);
        assert_eq!(request(&client).count(count).send().await.is_ok(), starts);
    }
}

#[tokio::test(start_paused = true)]
async fn behind_the_agent_another_vendor_does_not_hide_a_pinned_programs_product() {
    let mut site = Site::new(2).await;
    site.sell(OTHER, FIRST, |_, _| {}).await;
    site.sell(OURS, SECOND, |terms, _| terms.seats = 7).await;
    site.sell(OURS, LOCAL, |terms, _| terms.name = ProductName::parse("mesh").unwrap()).await;
    let client = Client::connect(site.agent().await.vendor_root(site.root(OURS))).await.unwrap();
    let products = client.products().await.unwrap();
    let listed = Vec::from_iter(products.iter().map(|it| (&*it.name, it.total)));
    assert_eq!(listed, [(PRODUCT, Some(7)), ("mesh", Some(1))]);
}

#[tokio::test(start_paused = true)]
async fn behind_the_agent_a_pinned_program_does_not_ask_another_vendors_hosted_seats() {
    let mut site = Site::new(2).await;
    site.sign_in(OTHER).await;
    let client = Client::connect(site.agent().await.vendor_root(site.root(OURS))).await.unwrap();
    site.connect(1, false);
    assert_eq!(request(&client).send().await.unwrap_err().reason(), Reason::UnknownProduct);
}

#[tokio::test(start_paused = true)]
async fn a_borrowed_seat_combines_with_a_free_seat_only_if_it_has_that_seats_features() {
    let cases = [FIRST, LOCAL].map(|place| [(place, 3, 1, Some(1)), (place, 1, 3, None)]);
    for (place, borrowed, free, expected) in cases.concat() {
        let mut site = Site::new(1).await;
        site.sell(OURS, FIRST, |terms, model| {
            (terms.feature.map, model.borrow_max_ms) = (borrowed, Some(3_600_000))
        })
        .await;
        assert!(site.borrow(PRODUCT, HOUR).await);
        site.sell(OURS, place, |terms, _| terms.feature.map = free).await;
        let client = site.client().await;
        assert_eq!(would_start(&client, 2).await, expected.is_some());
        let seat = request(&client).count(2).send().await;
        assert_eq!(seat.ok().map(|seat| seat.grant().feature_map), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pinned_program_leaves_another_vendors_licenses_and_borrows_alone() {
    let mut site = Site::new(1).await;
    site.sell(OTHER, LOCAL, |_, _| {}).await;
    site.sell(OTHER, FIRST, |_, model| model.borrow_max_ms = Some(3_600_000)).await;
    let theirs = Client::connect(site.options()).await.unwrap();
    theirs.borrow(&trine_client::borrow::Borrow::new(PRODUCT, HOUR), &site.borrowed).await.unwrap();

    let store = site.local.clone().vendor_root(site.root(OURS));
    assert_eq!(store.status(), []);
    assert_eq!(store.deactivate_offline(PRODUCT).unwrap_err().reason(), Reason::UnknownProduct);
    assert_eq!(store.request(&site.root(OTHER)).unwrap_err().reason(), Reason::PackageRefused);
    let ours = site.client().await;
    assert_eq!(
        ours.return_borrowed(PRODUCT, &site.borrowed).await.unwrap_err().reason(),
        "BORROW_INVALID"
    );
    assert_eq!(ours.products().await.unwrap(), []);
    assert_eq!((site.local.status()[0].problem.clone(), site.used().await[1]), (None, (1, 0)));
}

#[tokio::test(start_paused = true)]
async fn setting_the_clock_back_up_to_a_day_is_allowed_but_does_not_extend_a_license() {
    let mut site = Site::new(0).await;
    let set_clock =
        |site: &Site, hours: i64| site.clock.offset_ms.store(hours * 3_600_000, Ordering::Relaxed);
    let end = site.date(HOUR);
    site.sell(OURS, LOCAL, |terms, _| terms.expiration = Some(end)).await;
    let client = site.client().await;
    let start = || client.acquire(PRODUCT).send();
    drop(start().await.unwrap());
    set_clock(&site, -25);
    assert_eq!(start().await.unwrap_err().reason(), Reason::ClockSetBack);
    set_clock(&site, -2);
    // Restarting the program does not stop the time either.
    for _ in 0..2 {
        stays_usable(&start().await.unwrap(), HOUR / 3).await;
    }
    let seat = start().await.unwrap();
    assert!(tokio::time::timeout(HOUR / 2, seat.must_stop()).await.is_ok());
    assert_eq!(start().await.unwrap_err().reason(), Reason::LicenseExpired);
}
