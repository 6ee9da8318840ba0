//! `feature:KEYWORD=value`, which selects some of a feature's licenses by an attribute of their
//! FlexNet license lines. Trine's licenses lack those attributes, so the operator says which are meant.

use common::text::parse_product;
use license::product::{LicenseId, ProductName, Version};

use super::Impact;
use super::importer::Importer;
use super::output::string;
use crate::reader::quoted;

/// A feature as an options file names it. Equal values select the same licenses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Feature {
    pub(super) product: ProductName,
    /// `keyword=value` in lower case.
    pub(super) qualifier: Option<String>,
    /// Set if the qualifier is a version.
    pub(super) version: Option<Version>,
}

impl Feature {
    /// Reads `feature`, `feature:keyword=value` or `feature keyword=value`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parts = text
            .split_once('=')
            .and_then(|(before, value)| Some((before.rsplit_once([':', ' ', '\t'])?, value)));
        let name = parts.map_or(text, |((name, _), _)| name.trim());
        let product = parse_product(name)
            .map_err(|_| format!("{} cannot be a product name; rename it", quoted(name)))?;
        let version = parts.filter(|((_, keyword), _)| keyword.eq_ignore_ascii_case("VERSION"));
        let version = version.and_then(|(_, value)| Version::parse(value).ok());
        let qualifier = parts.map(|((_, keyword), value)| {
            let value = version.map_or(value.replace('"', ""), |it| it.to_string());
            // RLM writes `id` or `_id`.
            format!("{}={value}", keyword.trim_start_matches('_')).to_lowercase()
        });
        Ok(Self { product, qualifier, version })
    }
}

/// A license that a qualified feature stands for.
#[derive(Debug, Clone)]
pub struct Mapping {
    pub(super) text: String,
    feature: Feature,
    license: LicenseId,
}

impl Mapping {
    /// Reads `feature:KEYWORD=value=LICENSE`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let form = "write FEATURE:KEYWORD=VALUE=LICENSE, as in cad:VERSION=2.0=6000010:201:1";
        let (name, license) = text.rsplit_once('=').ok_or(form)?;
        let feature = Feature::parse(name.trim_start_matches('"')).ok();
        let feature = feature.filter(|it| it.qualifier.is_some()).ok_or(form)?;
        let license = LicenseId::parse(license).map_err(|why| why.to_string())?;
        Ok(Self { text: name.to_owned(), feature, license })
    }
}

impl Importer {
    /// The positions of the mappings for a feature.
    pub(super) fn mappings_of(&self, feature: &str) -> Vec<usize> {
        let feature = Feature::parse(feature).ok();
        let is_for = |at: &usize| Some(&self.mappings[*at].feature) == feature.as_ref();
        (0..self.mappings.len()).filter(is_for).collect()
    }

    /// Begins a rule for the licenses that a feature stands for, if it is mapped and the rule can
    /// name licenses.
    pub(super) fn license_head(
        &mut self,
        table: &str,
        feature: &str,
        title: &str,
    ) -> Option<String> {
        let found = self.mappings_of(feature);
        self.used_mappings.extend(&found);
        let product = self.mappings[*found.first()?].feature.product.to_string();
        match table {
            "allow" => self.license_includes.push((product, self.line)),
            "deny" => {}
            _ => return None,
        }
        let ids: Vec<_> =
            found.iter().map(|at| string(&self.mappings[*at].license.to_string())).collect();
        Some(format!("[[{table}]]\nname = {title}\nlicenses = [{}]", ids.join(", ")))
    }

    /// FlexNet joins a license's `INCLUDE` list with those of its feature, and a policy needs both.
    pub(super) fn note_joined_includes(&mut self) {
        for (product, line) in std::mem::take(&mut self.license_includes) {
            let own = format!("\nproducts = [\"{product}\"]");
            let closes = |head: &str| head.starts_with("[[allow]]") && head.contains(&own);
            if self.admits_to_all.is_some() || self.tables.iter().any(|it| closes(&it.head)) {
                let why = format!(
                    "INCLUDE: other lines restrict all of {product}, and a requester must be in both \
                     lists to use this license; add the missing ones to each"
                );
                self.note_at(line, Impact::Changed, why);
            }
        }
    }
}

/// What the operator can do about a qualifier that a rule of this table has lost.
pub(super) fn remedy(table: &str, feature: &str) -> String {
    match table {
        "allow" | "deny" => {
            format!("to name the license, add --license {}", quoted(&format!("{feature}=ID")))
        }
        _ => "only INCLUDE and EXCLUDE can name a license".to_owned(),
    }
}
