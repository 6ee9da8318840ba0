//! The text of `trine lmstat`. Scripts match it with regular expressions, so spacing matters.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use license::product::WallTime;
use trine_client::Endpoint;
use wire::v2;

use super::Users;
use super::servers::Server;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const DAY_MS: i64 = 86_400_000;

/// For any failure. Nagios counts a line with "license server " and without "UP" as down.
pub(super) const UNREACHABLE: &str =
    "Error getting status: Cannot connect to license server system. (-15,570)\n";
pub(super) const NO_SUCH_FEATURE: &str = "Error getting status: No such feature exists. (-5,147)\n";

pub(super) fn version() -> String {
    format!("lmstat v{VERSION} build 0 trine")
}

pub(super) struct Layout<'a> {
    pub(super) lines: Vec<String>,
    /// The server that holders are listed under.
    server: &'a Endpoint,
    now: WallTime,
    zone: TimeZone,
    /// The queued requests so far. Each gets its own handle, so that no two lines are equal.
    queued: u64,
}

impl<'a> Layout<'a> {
    pub(super) fn new(server: &'a Endpoint, now: WallTime) -> Self {
        Self { lines: Vec::new(), server, now, zone: TimeZone::system(), queued: 0 }
    }

    /// The heading and the status lines must name the same servers.
    pub(super) fn status(&mut self, servers: &[Server]) {
        let now = date(self.now.0, &self.zone, "%a %-m/%-d/%Y %H:%M");
        let names = names(servers);
        let named = || names.iter().zip(servers);
        let all = named().map(|(name, it)| format!("{}@{name}", it.address.port()));
        let master = named().find(|(_, it)| it.is_master);
        let master = master.map_or_else(|| host(self.server.host()), |(name, _)| name.clone());
        self.add(&format!("lmstat - Trine {VERSION}\nFlexible License Manager status on {now}\n"));
        self.add(&format!("License server status: {}", Vec::from_iter(all).join(",")));
        self.add(&format!("    License file(s) on {master}: trine:\n"));
        for (name, server) in named() {
            let state = match (server.is_master, server.is_up) {
                (true, _) => "UP (MASTER)",
                (_, true) => "UP",
                _ => "DOWN",
            };
            let version = if server.version.is_empty() { VERSION } else { &server.version };
            self.add(&format!("{name}: license server {state} v{version}"));
        }
        self.add(&format!("\nVendor daemon status (on {master}):\n\n     trine: UP v{VERSION}"));
    }

    pub(super) fn usage_heading(&mut self) {
        self.add("Feature usage info:\n");
    }

    pub(super) fn usage(&mut self, product: &v2::Product, users: Option<&Users>) {
        let (name, version) = (&product.display_name, feature_version(&product.version));
        // Schedulers subtract this from the total, so it includes all that they cannot get.
        let available = product.free.unwrap_or(0).saturating_sub(product.reserved);
        let used = product.used.max(product.total.unwrap_or(0).saturating_sub(available));
        // A scheduler must not start jobs for a product that grants nothing. An unsigned
        // term lasts only for a moment after an election.
        let serves = matches!(&*product.state, "serving" | "term-unsigned");
        // Always plural: many scripts do not match FlexNet's "1 license".
        self.add(&match if serves { product.total } else { Some(0) } {
            Some(total) => format!("Users of {name}:  (Total of {total} licenses issued;  Total of {used} licenses in use)\n"),
            None => format!("Users of {name}:  (Uncounted, node-locked)\n"),
        });
        let Some(users) = users else { return };
        let holders =
            users.holders.iter().filter_map(|it| self.holder(it, version, users.as_of_ms));
        let reservations = users.reservations.iter().filter_map(|it| self.reservation(it));
        let reservations = reservations.chain(self.shared_tokens(product, used, users));
        let waiters = users.waiters.iter().zip(self.queued + 1..);
        let waiters = waiters.filter_map(|(it, handle)| self.waiter(it, version, handle));
        let lines: Vec<String> = holders.chain(reservations).chain(waiters).collect();
        self.queued += users.waiters.len() as u64;
        if !lines.is_empty() {
            self.add(&format!(
                "  \"{name}\" v{version}, vendor: trine, expiry: {}",
                expiry(product.next_end_ms())
            ));
            self.add(&format!("  floating license\n\n{}\n", lines.join("\n")));
        }
    }

    pub(super) fn inventory(&mut self, products: &[&v2::Product]) {
        let row = |[name, version, count, vendor, expires]: [&str; 5]| {
            format!("{name:31} {version:11} {count:12} {vendor:13} {expires}")
        };
        self.add("");
        self.add(&row(["Feature", "Version", "#licenses", "Vendor", "Expires"]));
        self.add(&row(["_______"; 5]));
        for product in products {
            // Equal rows are added up, because flexlm_exporter misreads a repeated line.
            let mut rows = BTreeMap::<_, u64>::new();
            for license in &product.licenses {
                let day = license.ends_ms.map(|end| end.saturating_sub(1).div_euclid(DAY_MS));
                let key = (
                    day.unwrap_or(i64::MAX),
                    expiry(license.ends_ms),
                    feature_version(&license.version),
                );
                *rows.entry(key).or_default() += license.seats;
            }
            // A product that lists no licenses still gets its row.
            if rows.is_empty() {
                let key = (0, expiry(product.ends_ms), feature_version(&product.version));
                rows.insert(key, product.total.unwrap_or(0));
            }
            for ((_, expires, version), count) in rows {
                self.add(&row([
                    &product.display_name,
                    version,
                    &count.to_string(),
                    "trine",
                    &expires,
                ]));
            }
        }
    }

    fn holder(&self, holder: &v2::Holder, version: &str, as_of_ms: u64) -> Option<String> {
        let (seat, checkout) = (holder.seat.as_ref()?, holder.checkout.as_ref()?);
        let held_ms = as_of_ms.saturating_sub(seat.since_ms);
        let start =
            date(self.now.0.saturating_sub_unsigned(held_ms), &self.zone, "%a %-m/%-d %-H:%M");
        let (who, server) = (requester(checkout, &seat.subject), self.server());
        let mut line = format!("    {who} (v{version}) ({server} {}), start {start}", seat.seat);
        if checkout.count > 1 {
            line += &format!(", {} licenses", checkout.count);
        }
        if checkout.borrowed || holder.lingering {
            let period_ms = seat.until_ms.saturating_sub(seat.since_ms);
            line += &format!(" (linger: {} / {})", held_ms / 1_000, period_ms / 1_000);
        }
        Some(line)
    }

    /// flexlm_exporter expects the version twice in this line.
    fn waiter(&self, queued: &v2::QueuedRequest, version: &str, handle: u64) -> Option<String> {
        let (waiter, checkout) = (queued.waiter.as_ref()?, queued.checkout.as_ref()?);
        let (who, server) = (requester(checkout, &waiter.subject), self.server());
        let (count, plural) = (checkout.count, plural(checkout.count.into()));
        Some(format!(
            "    {who} {version} (v{version}) ({server} {handle}) queued for {count} license{plural}"
        ))
    }

    /// The unused seats, under the first requester that the rule names.
    fn reservation(&self, reservation: &v2::Reservation) -> Option<String> {
        let seats =
            u64::from(reservation.seats).checked_sub(reservation.used).filter(|it| *it > 0)?;
        let (kind, name) = match reservation.holders.split(", ").next()?.split_once(' ')? {
            ("group", name) => ("GROUP", word(name)),
            ("host", name) => ("HOST", word(name)),
            ("subnet", name) => ("INTERNET", name.to_owned()),
            (_, name) => ("USER", word(name)),
        };
        Some(self.reserved(seats, kind, &name))
    }

    /// The part of `shown` that other products of a token pool hold, wait for or reserve. It has the
    /// form of a reservation, because monitors would count a holder's row as use of this product.
    fn shared_tokens(&self, product: &v2::Product, shown: u64, users: &Users) -> Option<String> {
        let unused = |it: &v2::Reservation| u64::from(it.seats).saturating_sub(it.used);
        let (mut seats, mut pools) = (shown - product.used, Vec::from_iter(product.pools.keys()));
        if pools.is_empty() {
            // In the pool itself, only the reservations of its products have no row.
            (seats, pools) = (seats.min(product.reserved), vec![&product.name]);
        }
        let seats = seats.saturating_sub(users.reservations.iter().map(unused).sum());
        let group = pools.iter().fold("users_of".to_owned(), |name, pool| name + "_" + &word(pool));
        let is_frozen = product.freeze_ms.is_some_and(|left| left > 0);
        (seats > 0 && !is_frozen).then(|| self.reserved(seats, "GROUP", &group))
    }

    fn reserved(&self, seats: u64, kind: &str, name: &str) -> String {
        format!("\t{seats} RESERVATION{} for {kind} {name} ({})", plural(seats), self.server())
    }

    fn server(&self) -> String {
        format!("{}/{}", host(self.server.host()), self.server.port())
    }

    fn add(&mut self, text: &str) {
        self.lines.extend(text.split('\n').map(str::to_owned));
    }
}

/// Names whose first labels differ, because flexlm_exporter tells servers apart by them. They
/// are in lower case, because Nagios takes any line with "UP" for a running server.
fn names(servers: &[Server]) -> Vec<String> {
    let forms: [fn(&Endpoint) -> String; 3] = [
        |it| host(it.host()),
        |it| host(it.host()).replace('.', "-"),
        |it| format!("{}-{}", host(it.host()).replace('.', "-"), it.port()),
    ];
    let mut names = Vec::new();
    for form in forms {
        names = servers.iter().map(|it| form(&it.address).to_ascii_lowercase()).collect();
        let labels: BTreeSet<_> =
            names.iter().map(|name: &String| name.split('.').next()).collect();
        if labels.len() == names.len() {
            break;
        }
    }
    names
}

/// The user, the machine, and the machine again for FlexNet's display.
fn requester(checkout: &v2::Checkout, subject: &str) -> String {
    let user = word(if checkout.user.is_empty() { subject } else { &checkout.user });
    let host =
        host(if checkout.machine.is_empty() { &checkout.address } else { &checkout.machine });
    format!("{user} {host} {host}")
}

/// A name as one field. Clients choose their names, and must not be able to imitate other
/// fields or lines.
fn word(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-@".contains(c), "_")
}

/// The same for a host name, which scripts match more strictly.
fn host(name: &str) -> String {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let labels: Vec<&str> = name.split('.').filter(|label| !label.is_empty()).collect();
    if labels.is_empty() { "unknown".to_owned() } else { labels.join(".") }
}

fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

fn feature_version(version: &str) -> &str {
    if version.is_empty() { "1.0" } else { version }
}

/// The last valid day, in UTC. Year 0 means permanent.
fn expiry(ends_ms: Option<i64>) -> String {
    match ends_ms {
        Some(end) => date(end.saturating_sub(1), &TimeZone::UTC, "%d-%b-%Y").to_lowercase(),
        None => "1-jan-0".to_owned(),
    }
}

fn date(millis: i64, zone: &TimeZone, format: &str) -> String {
    let time = Timestamp::from_millisecond(millis).unwrap_or(Timestamp::MAX);
    time.to_zoned(zone.clone()).strftime(format).to_string()
}
