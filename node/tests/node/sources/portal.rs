//! A portal on loopback that answers every machine with the latest revisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::routing::{get, post};
use axum::{Json, Router};
use license::local::{Answer, Confirmation};
use license::product::{LicenseId, WallTime};
use license::request::ClusterRequest;
use license::vendor::{RootKey, Vendor};
use tokio::net::TcpListener;
use trine_activation::{Activated, CheckIn, File, Roots};
use trine_client::clock::Clock;
use trine_client::local;

pub(super) struct Portal {
    pub(super) address: local::Portal,
    pub(super) packages: Arc<Mutex<BTreeMap<LicenseId, Vec<u8>>>>,
}

impl Portal {
    pub(super) async fn start(vendor: Arc<(RootKey, Vendor)>, clock: Arc<impl Clock>) -> Self {
        let packages = Arc::<Mutex<BTreeMap<_, Vec<u8>>>>::default();
        let (root, latest) = (vendor.0.root_file(), packages.clone());
        let answer = post(async move |Json(CheckIn { request, .. })| {
            let (request, latest) = (ClusterRequest::decode(&request.0).unwrap(), latest.lock());
            let (machine, latest) = (request.machine().unwrap(), latest.unwrap());
            let known = machine.licenses.iter().filter(|it| latest.contains_key(&it.license));
            let confirmation = vendor.1.confirm(&Confirmation {
                cluster: request.cluster(),
                nonce: machine.nonce,
                date: WallTime(clock.date_ms().cast_signed()),
                licenses: known.cloned().collect(),
            });
            let packages = latest.values().map(Vec::as_slice).collect();
            let answer = Answer { packages, confirmation: Some(&confirmation) };
            Json(Activated { license: File(answer.encode()) })
        });
        let routes = Router::new()
            .route("/site/v1/roots", get(async move || Json(Roots { roots: vec![File(root)] })))
            .route("/site/v1/activate", answer.clone())
            .route("/site/v1/check-in", answer);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = local::Portal::new(&format!("http://{}", listener.local_addr().unwrap()));
        tokio::spawn(axum::serve(listener, routes).into_future());
        Self { address, packages }
    }
}
