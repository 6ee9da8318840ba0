//! Several servers, of which only some have returned from an outage.

use license::product::ProductName;
use tokio::time::{sleep, timeout};
use trine_client::{Client, Item, Reason, Standing};

use super::site::{OURS, PRODUCT, Place, Site, TTL, request};

const FIRST: Place = Place::Server(0);
const SECOND: Place = Place::Server(1);

async fn client(site: &Site, via_agent: bool) -> Client {
    Client::connect(if via_agent { site.agent().await } else { site.options() }).await.unwrap()
}

fn connect_both(site: &Site, is_up: bool) {
    site.connect(0, is_up);
    site.connect(1, is_up);
}

#[tokio::test(start_paused = true)]
async fn a_seat_is_not_lost_to_a_full_server_while_another_is_down() {
    for (via_agent, is_second_back) in [(false, true), (true, true), (false, false), (true, false)]
    {
        let mut site = Site::new(2).await;
        site.sell(OURS, FIRST, |terms, _| terms.feature.map = 3).await;
        site.sell(OURS, SECOND, |terms, _| terms.feature.map = 3).await;
        let seat = request(&client(&site, via_agent).await).send().await.unwrap();
        connect_both(&site, false);
        // Fewer features do not suit a running program.
        site.sell(OURS, Place::Local, |_, _| {}).await;
        sleep(3 * TTL).await;
        let colleague = request(&site.colleague(0).await).send().await.unwrap();
        site.connect(0, true);
        sleep(5 * TTL).await;
        assert!(matches!(seat.standing(), Standing::Overdue { .. }), "{:?}", seat.standing());
        if is_second_back {
            site.connect(1, true);
        } else {
            drop(colleague);
        }
        timeout(3 * TTL, seat.until_usable()).await.unwrap().unwrap();
        assert_eq!(seat.current_grant().feature_map, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_seat_queues_if_all_servers_answer_and_none_has_a_free_one() {
    let mut site = Site::new(2).await;
    site.sell(OURS, FIRST, |_, _| {}).await;
    let seat = request(&site.client().await).send().await.unwrap();
    site.connect(0, false);
    sleep(3 * TTL).await;
    let colleague = request(&site.colleague(0).await).send().await.unwrap();
    site.connect(0, true);
    sleep(5 * TTL).await;
    let is_queued = |why: &trine_client::Failure| why.reason == Reason::NoSeatFree;
    assert!(matches!(seat.standing(), Standing::Overdue { why: Some(why) } if is_queued(&why)));
    drop(colleague);
    timeout(TTL, seat.until_usable()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_check_of_several_products_has_the_same_result_as_their_start() {
    for via_agent in [false, true] {
        let mut site = Site::new(2).await;
        site.sell(OURS, FIRST, |_, _| {}).await;
        site.sell(OURS, SECOND, |terms, _| terms.name = ProductName::parse("mesh").unwrap()).await;
        let client = client(&site, via_agent).await;
        let requests = || {
            [
                request(&client).and(Item::new("mesh")),
                request(&client).and(Item::new("missing")),
                client.acquire("missing").or(Item::new(PRODUCT)).and_all([]),
            ]
        };
        for (is_up, expected) in [
            (true, [None, Some(Reason::UnknownProduct), None]),
            (false, [Some(Reason::Unreachable), Some(Reason::Unreachable), None]),
        ] {
            site.connect(1, is_up);
            for ((check, start), expected) in requests().into_iter().zip(requests()).zip(expected) {
                let explained = check.check().await.unwrap().result.err().map(|it| it.reason());
                let started = start.send().await.err().map(|it| it.reason());
                assert_eq!((explained, started), (expected, expected), "agent: {via_agent}");
                sleep(TTL / 3).await;
            }
        }
    }
}
