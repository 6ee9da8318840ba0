//! Units come only from the pinned vendor, and with a proof, with or without the agent.

use trine_client::{CallError, Client, LeaseId, Options, Reason};

use super::site::{OTHER, OURS, PRODUCT, Place, Site};

const SERVER: Place = Place::Server(0);

async fn sell(site: &mut Site, vendor: usize, place: Place, units: u64) -> usize {
    site.sell(vendor, place, |_, model| model.units = Some(units)).await
}

async fn pinned(site: &Site, options: Options) -> Client {
    Client::connect(options.vendor_root(site.root(OURS))).await.unwrap()
}

/// Consumes units. Returns the units left, and whether the charge was proved.
async fn consume(client: &Client, units: u64, id: u128) -> Result<(u64, bool), Reason> {
    let consumed = client.consume(PRODUCT, units).id(LeaseId(id)).send().await;
    consumed.map(|it| (it.remaining, it.proved)).map_err(|error| error.reason())
}

async fn units_used(site: &Site) -> Vec<u64> {
    site.used().await.into_iter().map(|(_, units)| units).collect()
}

#[tokio::test(start_paused = true)]
async fn another_vendors_product_of_the_same_name_is_never_charged() {
    for (ours, theirs) in
        [(SERVER, Place::Local), (Place::Local, SERVER), (Place::Local, Place::Local)]
    {
        let mut site = Site::new(1).await;
        sell(&mut site, OTHER, theirs, 1_000).await;
        sell(&mut site, OURS, ours, 10).await;
        let (direct, behind) = (site.client().await, pinned(&site, site.agent().await).await);
        assert_eq!(consume(&direct, 3, 1).await, Ok((7, true)));
        assert_eq!(consume(&behind, 3, 2).await, Ok((4, true)));
        assert_eq!(consume(&behind, 3, 2).await, Ok((4, true)));
        assert_eq!(consume(&direct, 5, 3).await, Err(Reason::UnitsExhausted));
        assert_eq!(consume(&behind, 5, 4).await, Err(Reason::UnitsExhausted));
        assert_eq!(units_used(&site).await, [0, 6]);
    }
}

/// The program cannot use the agent's store itself, so the agent consumes for it.
#[tokio::test(start_paused = true)]
async fn the_agent_uses_its_store_under_the_roots_of_its_caller() {
    let mut site = Site::new(0).await;
    sell(&mut site, OTHER, Place::Local, 1_000).await;
    sell(&mut site, OURS, Place::Local, 10).await;
    let to_agent = Client::connect(site.agent().await).await.unwrap();
    let ask = async |id: u8, units, require_proof| {
        let request = wire::v2::ConsumeRequest {
            id: vec![id; 16],
            product: PRODUCT.to_owned(),
            require_proof,
            units,
            vendor_roots: vec![site.root(OURS).key.digest().to_vec()],
            nonce: vec![7; 32],
            ..Default::default()
        };
        to_agent.relay(wire::v2::session_request::Call::Consume(request)).await.is_ok()
    };
    assert_eq!(
        [ask(1, 11, false).await, ask(2, 1, true).await, ask(3, 10, false).await],
        [false, false, true]
    );
    assert_eq!(units_used(&site).await, [0, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_charge_of_several_licenses_is_proved_again_until_one_is_revoked() {
    let mut site = Site::new(1).await;
    let first = sell(&mut site, OURS, SERVER, 2).await;
    sell(&mut site, OURS, SERVER, 3).await;
    let client = site.client().await;
    let required = || client.consume(PRODUCT, 4).id(LeaseId(1)).send();
    assert!(required().await.unwrap().proved);
    site.update(first, |_, model| model.units = Some(20)).await;
    assert_eq!(consume(&client, 4, 1).await, Ok((1, true)));

    site.update(first, |terms, _| terms.revoke()).await;
    let unproved = client.consume(PRODUCT, 4).id(LeaseId(1)).allow_unproved().send().await.unwrap();
    assert_eq!((unproved.remaining, unproved.proved), (1, false));
    assert!(
        matches!(required().await, Err(CallError::Unknown(why)) if why.reason == Reason::ProofRefused)
    );
}

#[tokio::test(start_paused = true)]
async fn a_program_that_pins_no_root_gets_no_proof_and_cannot_require_one() {
    let mut site = Site::new(1).await;
    sell(&mut site, OURS, SERVER, 10).await;
    let client = Client::connect(site.options()).await.unwrap();
    let required = client.consume(PRODUCT, 1).require_proof().send().await;
    assert_eq!(required.unwrap_err().reason(), Reason::Invalid);
    assert_eq!(consume(&client, 1, 1).await, Ok((9, false)));
    assert_eq!(consume(&site.client().await, 1, 1).await, Ok((9, true)));
}
