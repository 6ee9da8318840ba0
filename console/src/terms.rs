//! License terms in words, and what a license file would change.

use common::terms::{counting_name, model_facts};
use license::model::{Model, NamedUsers};
use license::package::Package;
use license::product::WallTime;
use license::terms::Terms;
use wire::v1;

use crate::inventory::{Inventory, License};
use crate::show::{self, Count, Date, Label, REVOKED};

type Facts = Vec<(&'static str, String)>;

impl License {
    /// What was sold, with the end that applies now, and how much of it is used.
    pub(crate) fn summary(&self) -> Facts {
        let period = self.validity.current.and_then(|it| it.unstarted_period_ms);
        let mut facts = self.facts();
        for (name, value) in facts.iter_mut().filter(|(name, _)| *name == "ends") {
            (*name, *value) = match self.end_ms() {
                Some(end) if self.is_revoked() => ("revoked", end.last_moment()),
                end => ("ends", show::ends(end, period)),
            };
        }
        facts.extend(self.usage());
        facts
    }

    /// What was sold.
    fn facts(&self) -> Facts {
        let terms = &self.terms;
        let mut model = Model::default();
        model.borrow_max_ms = terms.borrow_max_ms;
        model.units = terms.units;
        model.named_users =
            terms.named_users.map(|users| NamedUsers { users, devices: terms.devices_per_user });
        model.usage_period_ms = terms.usage_period_ms;
        model.trial = terms.trial;
        model.maintenance_until = terms.maintenance_until_ms.map(WallTime);
        model.linger_ms = terms.linger_ms;
        model.overdraft = terms.overdraft;
        model.outage_tolerance_ms = terms.outage_tolerance_ms;
        model.idle_timeout_min_ms = terms.idle_timeout_min_ms;
        let mut status = self.status.clone();
        if !terms.station.is_empty() {
            status.counting = status.counting.replace("station", &terms.station);
        }
        let mut addendum = license::addendum::Addendum::default();
        (addendum.licensee, addendum.fields, addendum.prices) =
            (terms.licensee.clone(), terms.fields.clone(), terms.prices.clone());
        [facts(status, &model), addendum.facts()].concat()
    }

    /// How much of it is used.
    fn usage(&self) -> Facts {
        let terms = &self.terms;
        let emergencies = Some(terms.emergencies_left).filter(|left| *left > 0);
        present([
            ("seats in use", Some(self.status.seats_held.grouped())),
            ("units used", terms.units.map(|_| terms.units_used.grouped())),
            ("users assigned", terms.named_users.map(|_| terms.named_users_assigned.to_string())),
            ("emergency starts left", emergencies.map(|left| left.to_string())),
            ("emergency mode ends", terms.emergency_end_ms.map(|end| end.last_moment())),
        ])
    }
}

/// One package of an uploaded file. The cluster verifies its signature on installation.
pub(crate) struct Preview {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) vendor: String,
    pub(crate) kind: Label,
    pub(crate) installable: bool,
    pub(crate) warnings: Vec<String>,
    pub(crate) rows: Vec<Row>,
}

pub(crate) struct Row {
    pub(crate) term: &'static str,
    pub(crate) installed: String,
    pub(crate) offered: String,
}

impl Preview {
    pub(crate) fn new(package: &Package, inventory: &Inventory) -> Self {
        let terms = package.claimed_terms();
        let id = terms.license.to_string();
        let current =
            inventory.licenses_of(terms.pool().as_str()).iter().find(|it| it.status.id == id);
        let newest = current.map(|it| it.validity.pending.map_or(it.status.serial, |it| it.serial));
        let (installable, kind) = match newest {
            _ if terms.cluster.to_string() != inventory.status.cluster_id => {
                (false, Label::new("bad", "Issued for another cluster"))
            }
            None => (true, Label::new("good", "New license")),
            Some(serial) if serial < terms.serial.0 => (true, Label::new("accent", "Update")),
            Some(serial) if serial == terms.serial.0 => {
                (false, Label::new("", "Already installed"))
            }
            Some(_) => (false, Label::new("bad", "Older than the installed license")),
        };
        let warnings = installable.then(|| warnings(terms, current, inventory.now_ms));
        let mut installed = current.map(License::facts).unwrap_or_default();
        // The cluster reports the starts that are left, and the file those allowed in all.
        if let Some(left @ 1..) = current.map(|it| it.terms.emergencies_left) {
            installed.push(("emergency starts", format!("{left} left")));
        }
        Self {
            name: admin::accounts::display_name(terms.pool().as_str(), &terms.display_name()),
            id,
            vendor: package.claimed_certificate().vendor().to_owned(),
            kind,
            installable,
            warnings: warnings.unwrap_or_default(),
            rows: compare(&installed, &[offered(terms), terms.addendum().facts()].concat()),
        }
    }
}

fn warnings(terms: &Terms, current: Option<&License>, now_ms: i64) -> Vec<String> {
    let mut warnings = Vec::new();
    let held = current.map_or(0, |it| it.status.seats_held);
    let allowed = u64::from(terms.seats) + u64::from(terms.model().overdraft);
    if terms.seats > 0 && held > allowed {
        warnings.push(format!(
            "{held} seats are in use and this license allows {allowed}. The newest holders lose \
             theirs unless another license has free seats."
        ));
    }
    if let Some(start) = terms.activation.filter(|start| start.0 > now_ms) {
        warnings.push(format!("These terms take effect on {}.", start.0.moment()));
    }
    if terms.is_revocation() {
        warnings.push(format!("{REVOKED}. Installing this file ends the license."));
    } else if let Some(end) = terms.expiration.filter(|end| end.0 <= now_ms) {
        warnings.push(format!("This license ended after {}.", end.0.last_moment()));
    }
    if let Some(pending) = current.and_then(|it| it.validity.pending) {
        warnings.push(format!("It replaces the pending renewal, serial {}.", pending.serial));
    }
    warnings
}

fn compare(installed: &Facts, offered: &Facts) -> Vec<Row> {
    let find =
        |facts: &Facts, term: &str| facts.iter().find(|it| it.0 == term).map(|it| it.1.clone());
    let dropped = installed.iter().filter(|(term, _)| find(offered, term).is_none());
    let row = |&(term, _): &(&'static str, String)| {
        let [installed, offered] =
            [installed, offered].map(|facts| find(facts, term).unwrap_or_else(|| "–".into()));
        Row { term, installed, offered }
    };
    offered.iter().chain(dropped).map(row).collect()
}

fn offered(terms: &Terms) -> Facts {
    let model = terms.model();
    let license = v1::License {
        serial: terms.serial.0,
        seats: terms.seats.into(),
        counting: counting_name(terms.counting, &model).to_owned(),
        activation_ms: terms.activation.map(|date| date.0),
        expiration_ms: terms.expiration.map(|date| date.0),
        version_max: terms.version_max.map(|version| version.to_string()).unwrap_or_default(),
        feature_map: terms.feature.map,
        feature_text: terms.feature.text.clone(),
        ..v1::License::default()
    };
    facts(license, &model)
}

fn facts(license: v1::License, model: &Model) -> Facts {
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    let seats =
        if license.counting == "unlimited" { "Unlimited".into() } else { license.seats.grouped() };
    let mut facts = present([
        ("seats", Some(seats)),
        ("counting", Some(license.counting)),
        ("starts", license.activation_ms.map(|start| start.moment())),
        ("ends", Some(show::ends(license.expiration_ms, model.usage_period_ms))),
        ("highest version", text(license.version_max)),
        ("feature map", (license.feature_map != 0).then(|| format!("{:#x}", license.feature_map))),
        ("feature text", text(license.feature_text)),
        ("serial", Some(license.serial.to_string())),
    ]);
    facts.extend(model_facts(model));
    facts
}

fn present(facts: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Facts {
    facts.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
