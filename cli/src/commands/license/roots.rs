//! The vendor root and terms of each license in `trine license list` and `show`.

use std::collections::BTreeMap;

use admin::report::License;
use admin::terminal::Page;
use admin::{summary, terms, validity};
use common::dates::show_date;
use serde::Serialize;
use trine_client::{CallError, Operator};
use wire::v2::Validity;

/// A license and the root that it is signed under.
#[derive(Debug, Serialize)]
pub(super) struct WithRoot<'a> {
    #[serde(flatten)]
    license: &'a License,
    /// As `trine trust list` shows it; null if the license was removed meanwhile.
    root_fingerprint: Option<String>,
    /// Null if the license was removed meanwhile.
    terms: Option<serde_json::Value>,
    /// The exclusive end, counting a running usage period; null if it has none so far.
    end: Option<String>,
    /// Whether the vendor revoked it.
    revoked: bool,
    #[serde(skip)]
    described: Vec<String>,
}

impl WithRoot<'_> {
    /// The license with its counting as the vendor states it, such as `per-user`.
    pub(super) fn as_counted(&self) -> License {
        let station = self.terms.as_ref().and_then(|terms| terms["station"].as_str());
        let counting = self.license.counting.replace("station", station.unwrap_or("station"));
        License { counting, ..self.license.clone() }
    }
}

pub(super) async fn fetch<'a>(
    operator: &Operator,
    licenses: &'a [License],
    all: &[Validity],
) -> Result<Vec<WithRoot<'a>>, CallError> {
    let roots = operator.list_license_roots().await?.roots;
    let roots: BTreeMap<_, _> = roots.iter().map(|root| (&root.license, root)).collect();
    let all_terms = terms::fetch(operator).await?;
    let all_terms: BTreeMap<_, _> = all_terms.iter().map(|terms| (&terms.license, terms)).collect();
    let validities = validity::by_license(all);
    let with_root = |license: &'a License| {
        let (root, found) = (roots.get(&license.id), all_terms.get(&license.id).copied());
        let current = validities.get(license.id.as_str()).and_then(|it| it.current.as_ref());
        WithRoot {
            license,
            end: current.map_or(license.expiration.clone(), |it| validity::end(it).map(show_date)),
            revoked: current.is_some_and(|it| it.revoked),
            root_fingerprint: root.map(|root| root.fingerprint.clone()),
            terms: found.map(terms::to_json),
            described: found.map(terms::describe).unwrap_or_default(),
        }
    };
    Ok(licenses.iter().map(with_root).collect())
}

/// Terms and fingerprints are too wide for the table of licenses, so they follow it.
pub(super) fn show(licenses: &[WithRoot<'_>], page: &mut Page) {
    let described = licenses
        .iter()
        .filter(|it| !it.described.is_empty())
        .map(|it| (it.described.join(", "), format!("{} ({})", it.license.product, it.license.id)));
    summary::lines(described).iter().for_each(|line| page.line(format_args!("Terms of {line}")));
    let roots =
        licenses.iter().filter_map(|it| Some((it.root_fingerprint.as_ref()?, &it.license.id)));
    for (root, ids) in summary::groups(roots) {
        page.line(format_args!("Signed under vendor root {root}: {}", summary::some_of(&ids)));
    }
}
