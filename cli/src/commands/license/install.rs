//! `trine license install`: one license or many, and whether they serve.

use std::collections::BTreeMap;
use std::path::PathBuf;

use admin::connection::{Connection, SERVING_MAX};
use admin::terminal::Page;
use admin::{summary, validity};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::bundle;
use license::package::Package;
use serde::Serialize;
use serde_json::json;
use trine_client::{CallError, Reason};
use wire::v1;
use wire::v2::Validity;

use super::{Call, batch};

/// Install or update licenses
///
/// A license that is refused does not hold up the others in the file. After an interruption,
/// run the command again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license install cad-pro.license")]
pub(super) struct Install {
    /// The vendor's file, with one license or up to 100,000
    file: PathBuf,
}

/// `trine license install --json`
#[derive(Debug, Serialize)]
pub(super) struct Installed {
    /// Whether two shares of it serve already.
    pub(super) serving: bool,
    /// FIRM:PRODUCT:TMR
    pub(super) license: String,
    /// Which update.
    serial: u64,
    /// By its dates: not-yet-active, active or expired; null if the leader does not say.
    phase: Option<&'static str>,
    /// Why it does not serve, or null.
    pub(super) reason: Option<String>,
    #[serde(skip)]
    product: String,
    /// Whether it may start to serve within moments.
    #[serde(skip)]
    is_awaited: bool,
    /// The seats held and sold, if more are held.
    #[serde(skip)]
    surplus: Option<(u64, u64)>,
}

impl Install {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let file = vendor::file::read("license package", &self.file)?;
        let packages = bundle::split(&file)
            .map_err(|why| Failure::usage(format!("{}: {why}", self.file.display())))?;
        let numbered: Vec<_> = (1..).zip(packages).collect();
        let install = async |&(number, package): &(usize, &[u8])| match connection
            .operator()
            .install_license(package.to_vec())
            .await
        {
            Ok(reply) => Ok((reply.license, reply.serial)),
            Err(error) => Err((not_installed(connection, &error), name(number, package))),
        };
        let batch = batch::run(call, "Installing", &numbered, install).await;
        batch.check("installed")?;
        let is_bundle = file.starts_with(bundle::MAGIC);
        let done = match &batch.done[..] {
            [(id, serial)] if !is_bundle => format!("License {id} serial {serial} is installed"),
            all => format!("{0} of {0} licenses are installed", all.len()),
        };
        let licenses = Installed::await_all(call, connection, &batch.done).await;
        let licenses = licenses.map_err(|it| it.after(&done.replace("License", "license")))?;
        if is_bundle {
            call.console.result(&json!({ "licenses": licenses }), |page| {
                page.line(&done);
                show(&licenses, page);
            })?;
        } else {
            call.console.result(&licenses[0], |page| {
                page.line(&done);
                page.line(match &licenses[0].reason {
                    None => "and serves".to_owned(),
                    Some(reason) => format!("and does not serve: {reason}"),
                });
            })?;
        }
        Ok(Exit::Done)
    }
}

fn name(number: usize, package: &[u8]) -> String {
    match Package::decode(package).as_ref().map(Package::claimed_terms) {
        Ok(terms) => format!("{} ({})", terms.display_name(), terms.license),
        Err(_) => format!("license {number} in the file"),
    }
}

fn not_installed(connection: &Connection, error: &CallError) -> Failure {
    let failure = connection.failed(error);
    // A vendor who simply issues again would get past this refusal, with outdated terms.
    if failure.message().contains("is not newer than the installed serial") {
        return failure.next(
            "if this file is new, the vendor's records lack your license; send them the file from `trine license receipt` for `trine vendor recover`",
        );
    }
    // Release 0.1.1 tells the caller to try again.
    match failure.message().strip_suffix("licenses; ask again later") {
        Some(limit) if error.reason() == Reason::LedgerFull => {
            Failure::refused(failure.reason(), format!("{limit}licenses"))
                .next("upgrade the nodes, then run `trine cluster upgrade`")
        }
        _ => failure,
    }
}

fn show(licenses: &[Installed], page: &mut Page) {
    if licenses.len() <= summary::ROWS_MAX {
        let rows = licenses.iter().map(|it| {
            let status = it.reason.clone().unwrap_or_else(|| "serves".to_owned());
            vec![it.product.clone(), it.license.clone(), it.serial.to_string(), status]
        });
        return page.table(&["product", "license", "serial", "status"], rows);
    }
    let serving = licenses.iter().filter(|it| it.serving).count();
    page.line(format_args!("{serving} serve; see `trine license list`"));
    let others = licenses.iter().filter_map(|it| Some((it.reason.clone()?, it.product.clone())));
    summary::lines(others).iter().for_each(|line| page.line(line));
}

impl Installed {
    /// Waits for each revision, a license id with a serial, to serve, unless its dates rule that
    /// out. Warns if a license now has fewer seats than are held.
    pub(super) async fn await_all(
        call: &Call,
        connection: &Connection,
        revisions: &[(String, u64)],
    ) -> Result<Vec<Self>, Failure> {
        let operator = match revisions {
            [] => return Ok(Vec::new()),
            [(license, _)] => connection.operator().only(license),
            _ => connection.operator(),
        };
        let look = async || {
            let unread = |error| connection.unread(&error);
            let validities = validity::fetch_as(&operator).await.map_err(unread)?;
            let validities = validity::by_license(&validities);
            let licenses = operator.status().await.map_err(unread)?.licenses;
            let licenses: BTreeMap<_, _> = licenses.iter().map(|it| (&it.id, it)).collect();
            let judge = |(id, serial): &(String, u64)| {
                Self::of(
                    id,
                    *serial,
                    licenses.get(id).copied(),
                    validities.get(id.as_str()).copied(),
                )
            };
            let all: Vec<Self> = revisions.iter().map(judge).collect();
            let awaited = all.iter().filter(|it| it.is_awaited).count();
            Ok((all, awaited))
        };
        let step = ("Waiting for shares", revisions.len());
        let (all, _) = batch::settle(call, step, SERVING_MAX, look).await?;
        for (product, (held, seats)) in all.iter().filter_map(|it| Some((&it.product, it.surplus?)))
        {
            call.console.progress(format_args!(
                "warning: {held} seats are held and the license has {seats}; the newest holders of {product} lose theirs unless another license has free seats"
            ));
        }
        Ok(all)
    }

    fn of(id: &str, serial: u64, listed: Option<&v1::License>, dates: Option<&Validity>) -> Self {
        let (current, pending) = dates.map_or((None, None), |it| (it.current, it.pending));
        let revision = current.into_iter().chain(pending).find(|it| it.serial == serial);
        let starts_soon = revision.and_then(|revision| {
            let millis = revision.activation_ms?.checked_sub(dates?.date_ms?)?;
            Some(u128::try_from(millis).ok()? < SERVING_MAX.as_millis())
        });
        let inactive = revision.as_ref().and_then(validity::why_inactive);
        let inactive = inactive.filter(|_| starts_soon != Some(true));
        let other = listed.map(|it| it.serial).filter(|in_force| *in_force != serial);
        let reason = match (&inactive, other, listed) {
            (Some(why), Some(other), _) => {
                Some(format!("it {why}; serial {other} is still in effect"))
            }
            (Some(why), None, _) => Some(format!("it {why}")),
            (None, Some(other), _) => Some(format!("serial {other} is still in effect")),
            (None, None, Some(listed)) => Some(listed.reason.clone()).filter(|_| !listed.serving),
            (None, None, None) => Some("it is not listed".to_owned()),
        };
        let serving = reason.is_none();
        Self {
            serving,
            license: id.to_owned(),
            serial,
            phase: if serving {
                Some("active")
            } else {
                revision.as_ref().map(validity::phase_name)
            },
            reason,
            product: listed.map(|it| it.product.clone()).unwrap_or_default(),
            is_awaited: !serving && inactive.is_none(),
            surplus: listed
                .map(|it| (it.seats_held, it.seats))
                .filter(|it| (1..it.0).contains(&it.1)),
        }
    }
}
