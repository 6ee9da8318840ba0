//! Device quotas, and one quota's devices, stations and deny list.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Redirect;
use common::failure::Failure;
use license::device::DeviceId;
use serde::Deserialize;
use web::{Form, Page, Problem, Visitor};
use wire::v2::{Device, DeviceQuota, ListDevicesRequest};

use super::ROWS_MAX;
use crate::cache::{Loaded, TICK};
use crate::show::{self, Count, Date, Label, Text};
use crate::{App, problem};

const PATH: &str = "/devices";

#[derive(Default)]
pub(crate) struct Devices {
    quotas: Vec<DeviceQuota>,
    selected: Option<DeviceQuota>,
    /// Newest first.
    devices: Vec<Device>,
    denied: Vec<DeviceId>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    license: String,
    q: String,
}

#[derive(Template)]
#[template(path = "devices.html")]
struct DevicesPage<'a> {
    visitor: Visitor,
    search: &'a str,
    is_invalid: bool,
    loaded: &'a Loaded<Devices>,
}

impl DevicesPage<'_> {
    fn stock(&self, quota: &DeviceQuota) -> Label {
        match quota {
            DeviceQuota { installed: false, .. } => Label::new("", "Removed"),
            DeviceQuota { remaining: 0, .. } => Label::new("bad", "Empty"),
            DeviceQuota { low: true, .. } => Label::new("warn", "Low stock"),
            _ => Label::new("good", "In stock"),
        }
    }
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(Filter { license, q }): Query<Filter>,
) -> Page {
    let search = q.trim();
    let id = DeviceId::parse(search).ok();
    let key = format!("{id:?} {license}");
    let loaded = app.devices.get(&key, |_| read(app.clone(), license, id)).await;
    let is_invalid = id.is_none() && !search.is_empty();
    let page = DevicesPage { visitor, search, is_invalid, loaded: &loaded };
    Page::new("Devices", &page).section(PATH).refresh(3 * TICK)
}

/// Puts an id on the deny list, or takes it off.
pub(super) async fn deny(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
) -> Result<Redirect, Problem> {
    let id = DeviceId::parse(form.text("device").trim()).map_err(Problem::invalid)?;
    let (product, denied) = (form.text("product"), form.text("change") != "remove");
    let notice =
        format!("{id} is {} the deny list of {product}.", if denied { "on" } else { "off" });
    app.change(&visitor, |it| async move { it.deny_devices(&product, &[id], denied).await })
        .await
        .map_err(problem)?;
    let back = format!("{PATH}?{}", show::query(&[("license", &form.text("license"))]));
    Ok(visitor.done(&back, notice))
}

async fn read(app: Arc<App>, license: String, id: Option<DeviceId>) -> Result<Devices, Failure> {
    let (operator, unread) = (app.connection.operator(), |error| app.connection.unread(&error));
    let quotas = operator.device_quotas(None).await.map_err(unread)?;
    let selected = quotas.iter().find(|quota| quota.license == license).or(quotas.first());
    let Some(quota) = selected.cloned() else { return Ok(Devices::default()) };
    let request = ListDevicesRequest {
        license: quota.license.clone(),
        after: if id.is_some() { 0 } else { quota.issued.saturating_sub(ROWS_MAX as u32) },
        limit: ROWS_MAX as u32,
        id: id.map(|id| id.to_string()).unwrap_or_default(),
    };
    let (mut devices, denied) =
        tokio::try_join!(operator.list_devices(&request), operator.denied_devices(&quota.product))
            .map_err(unread)?;
    devices.reverse();
    let denied = denied.iter().copied().filter(|it| id.is_none_or(|id| id == *it)).collect();
    Ok(Devices { quotas, selected: Some(quota), devices, denied })
}
