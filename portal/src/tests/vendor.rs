//! A vendor's directory and its real portal on SQLite, which listens on loopback.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use clap::Parser;
use common::files::Existing;
use license::keyfile::Cost;
use license::product::FirmCode;
use license::trust::VendorRoot;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt as _;
use trine_activation::File;
use vendor::directory::VendorDir;

use super::model::CAM;
use super::time::{self, Time};
use crate::domain::{Actor, KeyInput, Scope};
use crate::functions::Functions;
use crate::issuing::{Import, Passphrase};
use crate::portal::Portal;

const PASSPHRASE: &str = "a passphrase for tests";

/// The routes that have answered a change with success, in any test of this process.
pub(super) static ROUTES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

thread_local! {
    /// How many changes were asked for in this thread's runs.
    pub(super) static CHANGES: Cell<u64> = const { Cell::new(0) };
}

#[derive(Parser)]
struct Flags<T: clap::Args> {
    #[command(flatten)]
    flags: T,
}

pub(super) struct Vendor {
    dir: PathBuf,
    time: Arc<Time>,
    listener: std::net::TcpListener,
    pub url: String,
    /// Oldest first, with their files. Applications pin them all.
    pub roots: Vec<(VendorRoot, Vec<u8>)>,
    running: Option<(Portal, Router, AbortOnDropHandle<std::io::Result<()>>)>,
    /// The API keys of the two customers' administrators, and of the vendor's.
    keys: Vec<String>,
    /// Counts replies down. The one that takes it to 0 is lost.
    pub replies_until_loss: Arc<AtomicI64>,
    counter: AtomicI64,
    /// The changes since the backup that no site learns of.
    private: Mutex<Vec<Call>>,
    /// The newest root in the backup.
    saved_root: usize,
}

/// Its caller, route and body, and the id in its reply.
type Call = (usize, String, Value, Value);

/// The routes of those changes, and their fields for a past time.
const PRIVATE: [(&str, Option<&str>); 12] = [
    ("PUT products/{}", Some("royalty_since")),
    ("POST tickets/{}/customer", Some("since")),
    ("POST tickets/{}/code", None),
    ("PUT tickets/{}/assignment", None),
    ("PUT customers/{}", None),
    ("POST users", None),
    ("PUT users/{}", None),
    ("POST users/{}/erase", None),
    ("PUT groups/{}/members/{}", None),
    ("DELETE groups/{}/members/{}", None),
    ("DELETE keys/{}", None),
    ("POST accounts/{}/root", None),
];

/// Who calls the API, besides customers 0 and 1.
pub(super) const STAFF: usize = 2;

impl Vendor {
    /// With the items 1 to 4, a reseller, and the customers 1 and 2, each with a group of that id.
    pub(super) async fn start(dir: PathBuf, firm: u32, time: &Arc<Time>) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("passphrase"), PASSPHRASE).unwrap();
        let mut it = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            dir,
            time: time.clone(),
            listener,
            roots: Vec::new(),
            running: None,
            keys: vec![String::new(); 3],
            replies_until_loss: Arc::default(),
            counter: 0.into(),
            private: Mutex::default(),
            saved_root: 0,
        };
        it.serve(it.dir.join("data")).await;
        it.new_root(firm).await;
        it.add_key(STAFF, json!({"email": "staff@example.com", "role": "admin"})).await;
        it.must("POST product-groups", json!({"name": "CAD"})).await;
        for (item, royalty) in [(0, 100), (1, 0), (2, 0), (CAM, 30)] {
            it.must("POST products", Self::item(item, royalty)).await;
        }
        for (customer, id) in [(0, 1), (1, 2)] {
            it.must("POST customers", json!({"name": format!("customer-{customer}")})).await;
            it.must("POST groups", json!({"customer_id": id, "name": "design"})).await;
            let email = format!("admin-{customer}@example.com");
            it.add_key(
                customer,
                json!({"email": email, "role": "customer-admin", "customer_id": id}),
            )
            .await;
        }
        let module = File(include_bytes!("../../examples/functions/example.wat").to_vec());
        for product in ["cad", "cam"] {
            it.must("POST modules", json!({"product": product, "content": module})).await;
        }
        it.must("POST resellers", json!({"name": "shop"})).await;
        it
    }

    pub(super) fn item(item: usize, royalty: u64) -> Value {
        json!({
            "product_group_id": 1, "item": format!("item-{item}"),
            "name": if item == CAM { "cam" } else { "cad" },
            "unrestricted": true, "royalty": royalty, "currency": "EUR",
        })
    }

    pub(super) fn portal(&self) -> &Portal {
        &self.running.as_ref().unwrap().0
    }

    fn flags<T: clap::Args>(&self, arguments: &[&str]) -> T {
        let file = self.dir.join("passphrase");
        let own = ["portal", "--passphrase-file", file.to_str().unwrap()];
        Flags::<T>::parse_from(own.iter().chain(arguments)).flags
    }

    async fn serve(&mut self, data: PathBuf) {
        let (hold, time) = (time::hold(), self.time.clone());
        let mut portal = Portal::open(&data, None).await.unwrap();
        time::hold_during_transactions(&portal.db);
        drop(hold);
        portal.clock = Arc::new(move || time.date());
        portal.functions = Functions::new(1_000_000).into();
        portal.unlock(&self.flags::<Passphrase>(&[])).await.unwrap();
        let until_loss = self.replies_until_loss.clone();
        let watch = from_fn(move |request: Request, next: Next| {
            let route = format!("{} {}", request.method(), request.uri().path());
            let (route, until_loss) = (without_ids(&route), until_loss.clone());
            async move {
                CHANGES.set(CHANGES.get() + u64::from(!route.starts_with("GET")));
                let reply = next.run(request).await;
                if route.starts_with("GET") || !reply.status().is_success() {
                    return reply;
                }
                ROUTES.lock().unwrap().insert(route);
                let is_lost = until_loss.fetch_sub(1, Ordering::Relaxed) == 1;
                if is_lost { StatusCode::BAD_GATEWAY.into_response() } else { reply }
            }
        });
        let router = crate::api::router(portal.clone()).route_layer(watch);
        let listener =
            tokio::net::TcpListener::from_std(self.listener.try_clone().unwrap()).unwrap();
        let service = router.clone().into_make_service_with_connect_info::<SocketAddr>();
        let server = tokio::spawn(axum::serve(listener, service).into_future());
        self.running = Some((portal, router, AbortOnDropHandle::new(server)));
    }

    async fn add_key(&mut self, caller: usize, user: Value) {
        let mut tx = self.portal().write(&Actor::portal()).await.unwrap();
        let user = tx.save_user(None, serde_json::from_value(user).unwrap()).await.unwrap();
        let key =
            KeyInput { name: "test".into(), user_id: Some(user.id), scopes: Scope::ALL.into() };
        self.keys[caller] = tx.create_key(key).await.unwrap().secret;
        tx.commit().await.unwrap();
    }

    fn key_dir(&self, root: usize) -> PathBuf {
        self.dir.join(format!("keys-{root}"))
    }

    pub(super) async fn new_root(&mut self, firm: u32) {
        let dir = VendorDir::new(self.key_dir(self.roots.len()));
        dir.create(Cost::Minimal, "ACME", FirmCode(firm), PASSPHRASE, Existing::Keep).unwrap();
        let file = std::fs::read(dir.root_file()).unwrap();
        self.roots.push((VendorRoot::decode(&file).unwrap(), file));
        self.import(self.roots.len() - 1).await;
    }

    pub(super) async fn new_firm_key(&self) {
        let dir = VendorDir::new(self.key_dir(self.roots.len() - 1));
        dir.replace_key(Cost::Minimal, &dir.root_key(), (PASSPHRASE, PASSPHRASE)).unwrap();
        self.import(self.roots.len() - 1).await;
    }

    async fn import(&self, root: usize) {
        let dir = self.key_dir(root);
        let import: Import = self.flags(&[dir.to_str().unwrap(), "--replace-key"]);
        import.run(self.portal(), &Actor::portal()).await.unwrap();
    }

    fn data(&self) -> PathBuf {
        std::fs::canonicalize(self.dir.join("data")).unwrap()
    }

    pub(super) async fn backup(&mut self) {
        (self.private, self.saved_root) = (Mutex::default(), self.roots.len() - 1);
        let (_hold, file) = (time::hold(), self.dir.join("backup"));
        crate::db::backup(&self.data(), None, &file, Existing::Replace, self.time.date())
            .await
            .unwrap();
    }

    /// Returns the ids of the API keys that the restore names.
    pub(super) async fn restore(&mut self) -> Vec<i64> {
        // This ends only when no transaction is left, which `close` would sleep for.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        let (hold, data) = (time::hold(), self.data());
        self.running.take().unwrap().0.db.close().await;
        std::fs::remove_dir_all(&data).unwrap();
        let contents = crate::db::restore(&data, None, &self.dir.join("backup"), self.time.date())
            .await
            .unwrap();
        drop(hold);
        self.serve(data).await;
        // As the command does.
        let mut tx = self.portal().write(&Actor::portal()).await.unwrap();
        tx.audit("portal.restore", 0, json!({})).await.unwrap();
        tx.record_restore(&contents.created_at).await.unwrap();
        let access = tx.restored_access(false).await.unwrap();
        tx.commit().await.unwrap();
        access.keys.iter().map(|it| it.id).collect()
    }

    /// The manual's steps after a restore. Returns the new id of each user who was added again.
    pub(super) async fn repeat_changes(&self) -> BTreeMap<i64, i64> {
        for root in self.saved_root..self.roots.len() {
            self.import(root).await;
        }
        let (calls, mut ids) =
            (std::mem::take(&mut *self.private.lock().unwrap()), BTreeMap::new());
        for (caller, mut route, mut body, id) in calls {
            for (old, new) in &ids {
                for parent in ["users", "members"] {
                    route = format!("{route}/")
                        .replace(&format!("{parent}/{old}/"), &format!("{parent}/{new}/"));
                    route.pop();
                }
                if body["user_id"] == *old {
                    body["user_id"] = json!(new);
                }
            }
            // This fails for what was created after the backup. The checks show any other failure.
            let reply = self.call(caller, &route, body).await.unwrap_or_default();
            ids.extend(id.as_i64().zip(reply["id"].as_i64()).filter(|_| route == "POST users"));
        }
        ids
    }

    fn note_if_private(&self, (caller, route, mut body, id): Call) {
        let Some((_, since)) = PRIVATE.iter().find(|it| it.0 == without_ids(&route)) else {
            return;
        };
        if let Some(field) = since.filter(|it| body[it].is_null()) {
            body[field] = common::dates::show_date(self.time.date()).into();
        }
        self.private.lock().unwrap().push((caller, route, body, id));
    }

    /// Calls a route such as `POST tickets/1/renew`, and repeats the call if its reply is lost.
    pub(super) async fn call(
        &self,
        caller: usize,
        route: &str,
        body: Value,
    ) -> Result<Value, String> {
        let (method, path) = route.split_once(' ').unwrap();
        let key = self.counter.fetch_add(1, Ordering::Relaxed);
        loop {
            let request = Request::builder()
                .method(method)
                .uri(format!("/v1/{path}"))
                .header("authorization", format!("Bearer {}", self.keys[caller]))
                .header("idempotency-key", key);
            let request = request.body(Body::from(body.to_string())).unwrap();
            let reply = self.running.as_ref().unwrap().1.clone().oneshot(request).await.unwrap();
            let status = reply.status();
            let (asked, body) =
                (&body, axum::body::to_bytes(reply.into_body(), usize::MAX).await.unwrap());
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            match status {
                StatusCode::BAD_GATEWAY => {}
                _ if status.is_success() => {
                    self.note_if_private((caller, route.into(), asked.clone(), body["id"].clone()));
                    return Ok(body);
                }
                _ if status.is_client_error() => {
                    return Err(format!("{route}: {}", body["message"]));
                }
                _ => panic!("{route}: {status}"),
            }
        }
    }

    pub(super) async fn must(&self, route: &str, body: Value) -> Value {
        self.call(STAFF, route, body).await.unwrap()
    }

    /// The items or rows at a path.
    pub(super) async fn list(&self, caller: usize, path: &str) -> Vec<Value> {
        let reply = self.call(caller, &format!("GET {path}"), Value::Null).await.unwrap();
        reply["items"].as_array().or(reply["rows"].as_array()).unwrap().clone()
    }

    /// Does the work that the portal does in the background, until none is due.
    pub(super) async fn work(&self, clusters: &[i64], checks: bool) {
        let portal = self.portal();
        portal.run_due_work().await.unwrap();
        for cluster in clusters.iter().filter(|_| checks) {
            portal.check_cluster(*cluster).await.unwrap();
        }
        let mut is_due = !clusters.is_empty();
        while std::mem::take(&mut is_due) {
            for cluster in [0].iter().chain(clusters) {
                is_due |= portal.sync_next(*cluster).await.unwrap();
            }
        }
    }
}

/// A route with `{}` for each id or placeholder.
pub(super) fn without_ids(route: &str) -> String {
    let is_id = |it: &str| it.starts_with('{') || it.parse::<i64>().is_ok();
    Vec::from_iter(route.split('/').map(|it| if is_id(it) { "{}" } else { it })).join("/")
}
