//! `trine acquire`: seats by hand.

use std::collections::BTreeMap;
use std::path::PathBuf;

use admin::connection;
use admin::terminal::{Page, Tone};
use admin::terms::license_end;
use clap::Args;
use common::dates::show_millis;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use launcher::request::{Name, Wish, default_holder, notices, take};
use serde::Serialize;
use trine_client::Seat;
use trine_client::proof::ReleaseSecret;

use super::Call;
use super::proof::Proved;

/// Acquire a seat
///
/// Prints the lease id and token needed to renew and release the seat. The lease
/// expires after its TTL unless renewed; `trine run` renews automatically. With --wait,
/// the request joins a fair queue when all seats are taken. Its position is shown on
/// stderr and survives a failover. Ctrl-C cancels the request.
///
/// Several products are granted all or none, each with its own lease. With --or, the
/// first product that is free is granted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine acquire cad-pro
  trine acquire cad-pro --ttl 10m --holder \"night build\"
  trine acquire cad-pro --wait 30s
  trine acquire solver --count 8 --user alice
  trine acquire cad-pro@3.1 solver:8
  trine acquire cad-pro --or cad-basic --project bridge
  trine acquire cad-pro --vendor-root vendor.root --save-proof seat.proof
  trine --json acquire cad-pro | jq -r '.lease, .token'

To retry a request whose response was lost, repeat all arguments, including --id
and --not-after; this returns the same grant. A request with --wait cannot be
retried: cancel it with `trine release` without a token.")]
pub struct Acquire {
    #[command(flatten)]
    wish: Wish,
    #[command(flatten)]
    name: Name,
    /// Write the proof to this file, replacing it, for `trine proof verify`
    #[arg(long, value_name = "FILE", requires = "vendor_root")]
    save_proof: Option<PathBuf>,
    /// Secret that releases the proved seat: 32 hexadecimal digits; required with --id
    /// [default: random]
    #[arg(long, value_name = "HEX", requires = "vendor_root")]
    release_secret: Option<ReleaseSecret>,
}

/// `trine acquire --json`
#[derive(Debug, Serialize)]
struct Acquired {
    /// The lease: 32 hexadecimal digits. Keep it to yourself.
    lease: String,
    /// The fencing token; names the seat to operators.
    token: u64,
    /// The product.
    product: String,
    /// The license it was charged to: FIRM:PRODUCT:TMR
    license: String,
    /// How long it lived from the grant on, in milliseconds.
    ttl_ms: u64,
    /// Until when, in cluster time (milliseconds).
    deadline_ms: u64,
    /// Where in history it was granted: EPOCH.INDEX.POSITION
    log_id: String,
    /// What the license switches on: 32 bits.
    feature_map: u32,
    /// What else it tells the application.
    feature_text: String,
    /// Seats held by the lease.
    count: u32,
    /// The product's name as the vendor spells it.
    display_name: String,
    /// When the license or its usage period ends (RFC 3339), or null.
    license_end: Option<String>,
    /// Its last valid day in UTC, or null.
    valid_through: Option<String>,
    licensee: String,
    fields: BTreeMap<String, String>,
    trial: bool,
    overdraft: bool,
    emergency: bool,
    outage_tolerance_ms: u128,
    /// The leases of the further products.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    also: Vec<Acquired>,
    /// With --vendor-root: what the proof states.
    #[serde(skip_serializing_if = "Option::is_none")]
    proof: Option<Proved>,
    /// With --vendor-root: needed to release the seat.
    #[serde(skip_serializing_if = "Option::is_none")]
    release_secret: Option<String>,
}

impl Acquire {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.save_proof.is_some() && self.wish.products.len() > 1 {
            return Err(Failure::usage("--save-proof takes a request for one product"));
        }
        connection::block_on(async {
            let connection = self.wish.pinned.connect(call, self.release_secret).await?;
            let secret = connection.client.release_secret();
            if self.name.id.is_some() && secret != self.release_secret {
                return Err(Failure::usage("--id with --vendor-root needs --release-secret")
                    .next("a retry must repeat the secret; make one with `openssl rand -hex 16`"));
            }
            let holder = self.wish.holder.clone().unwrap_or_else(default_holder);
            let mut seats = take(
                &connection,
                call.console,
                &self.wish,
                &holder,
                &self.name,
                connection::interrupted(),
            )
            .await?;
            if let Some((path, proof)) = self.save_proof.as_ref().zip(seats[0].proof())
                && let Err(failure) =
                    files::write("proof", path, proof.as_bytes(), Access::Shared, Existing::Replace)
            {
                // If this fails too, the seat ends with its TTL.
                let _ = seats.remove(0).release().await;
                return Err(failure);
            }
            let mut acquired = Acquired::of(&seats[0], secret);
            acquired.also = seats[1..].iter().map(|seat| Acquired::of(seat, secret)).collect();
            for seat in seats {
                notices(&seat.details()).for_each(|notice| call.console.progress(notice));
                // It outlives this process: that is what `acquire` is for.
                seat.detach();
            }
            call.console.result(&acquired, |page| acquired.show(page))?;
            Ok(Exit::Done)
        })
    }
}

impl Acquired {
    fn of(seat: &Seat, secret: Option<ReleaseSecret>) -> Self {
        let (grant, details) = (seat.grant(), seat.details());
        Self {
            lease: grant.lease.to_string(),
            token: grant.token,
            product: grant.product.clone(),
            license: grant.license.clone(),
            ttl_ms: grant.deadline_ms.saturating_sub(grant.at.stamp_ms),
            deadline_ms: grant.deadline_ms,
            log_id: grant.at.to_string(),
            feature_map: grant.feature_map,
            feature_text: grant.feature_text.clone(),
            count: details.count,
            license_end: license_end(&details),
            valid_through: details.valid_through(),
            licensee: details.licensee,
            fields: details.fields,
            display_name: details.display_name,
            trial: details.trial,
            overdraft: details.overdraft,
            emergency: details.emergency,
            outage_tolerance_ms: details.outage_tolerance.as_millis(),
            also: Vec::new(),
            proof: seat.proof().as_deref().map(Proved::of),
            release_secret: secret.map(|secret| secret.to_string()),
        }
    }

    fn show(&self, page: &mut Page) {
        let Self { lease, token, product, .. } = self;
        let title = page.tone(Tone::Good, &format!("Seat {token} of {product}"));
        page.line(title);
        let mut facts = vec![
            ("lease", lease.clone()),
            ("token", token.to_string()),
            ("lives", format!("{} unless renewed", show_millis(self.ttl_ms))),
            ("license", self.license.clone()),
        ];
        facts.extend((self.count > 1).then(|| ("count", self.count.to_string())));
        page.facts(&facts);
        if let Some(proof) = &self.proof {
            page.line(format_args!("Verified: licensed by {}, signed by two nodes", proof.vendor));
        }
        let secret =
            self.release_secret.as_ref().map(|secret| format!(" --release-secret {secret}"));
        page.line(format_args!("trine renew {lease} --token {token}"));
        page.line(format_args!(
            "trine release {lease} --token {token}{}",
            secret.unwrap_or_default()
        ));
        for other in &self.also {
            page.line("");
            other.show(page);
        }
    }
}
