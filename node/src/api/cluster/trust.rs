//! Parses and lists the cluster's trust anchors: vendor roots and cluster CAs.

use std::collections::{BTreeMap, BTreeSet};

use ledger::command::{Anchor, AnchorId};
use ledger::view::CaView;
use license::product::LicenseId;
use license::trust::VendorRoot;
use pki::{Ca, Pem};
use wire::v1;

use crate::base::certificates::wall;
use crate::raft::service::Service;

/// Parses a trust anchor: a vendor's root file, or a CA certificate in PEM.
pub(super) fn read(file: &[u8]) -> Result<Anchor, String> {
    let file = &crate::api::convert::file(file)?;
    if file.starts_with(b"TRINE") {
        return VendorRoot::decode(file).map(Anchor::Vendor).map_err(|refusal| refusal.to_string());
    }
    let ca = Ca::parse(Pem::new("the file", file)).map_err(|error| error.to_string())?;
    Ok(Anchor::ClusterCa(ca.der().to_vec()))
}

/// Parses a trust anchor's id from its kind and its hexadecimal digest.
pub(super) fn read_id(kind: &str, digest: &str) -> Result<AnchorId, String> {
    let digest = unhex(digest).ok_or("the digest is not of 64 hexadecimal digits")?;
    match kind {
        VENDOR => Ok(AnchorId::Vendor(digest)),
        CA => Ok(AnchorId::ClusterCa(digest)),
        other => Err(format!("unknown kind of trust root {other:?}: use {VENDOR:?} or {CA:?}")),
    }
}

/// The names of the anchor kinds in the API.
const VENDOR: &str = "vendor";
const CA: &str = "ca";

/// Returns an anchor's kind and hexadecimal digest.
pub(in crate::api) fn kind_and_digest(anchor: &Anchor) -> (&'static str, String) {
    match anchor {
        Anchor::Vendor(root) => (VENDOR, hex::encode(root.key.digest())),
        Anchor::ClusterCa(certificate) => {
            (CA, hex::encode(ledger::cluster::membership::ca_digest(certificate)))
        }
    }
}

/// Lists all trust anchors: vendor roots, then CAs. `licenses` has each license's root digests.
pub(super) fn list(
    service: &Service,
    licenses: Vec<(LicenseId, BTreeSet<[u8; 32]>)>,
) -> Vec<v1::TrustAnchor> {
    let mut by_root = BTreeMap::<_, Vec<String>>::new();
    for (license, roots) in licenses {
        for root in roots {
            by_root.entry(root).or_default().push(license.to_string());
        }
    }
    let (roots, cas) = service
        .peek(|ledger| (ledger.charter().map(|it| it.vendor_roots.clone()), ledger.cluster_cas()));
    let vendor = |root: VendorRoot| v1::TrustAnchor {
        kind: VENDOR.to_owned(),
        digest: hex::encode(root.key.digest()),
        licenses: by_root.remove(&root.key.digest()).unwrap_or_default(),
        name: root.name,
        ..v1::TrustAnchor::default()
    };
    roots.into_iter().flatten().map(vendor).chain(cas.into_iter().map(ca)).collect()
}

fn ca(ca: CaView) -> v1::TrustAnchor {
    let certificate = Ca::of_der(ca.certificate);
    v1::TrustAnchor {
        kind: CA.to_owned(),
        digest: hex::encode(ca.digest),
        name: certificate.name().unwrap_or_default(),
        nodes: ca.nodes.iter().map(|node| node.0).collect(),
        expires_ms: certificate.expires().map(|expires| wall(expires).0),
        ..v1::TrustAnchor::default()
    }
}

pub(super) fn unhex(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_trust_anchors_and_ids_are_refused_with_a_reason() {
        assert!(read(b"").is_err_and(|why| why.contains("BEGIN CERTIFICATE")));
        assert!(read(b"TRINEX").is_err_and(|why| why.contains("not a Trine file")));
        assert!(read_id("vendor", "12").is_err_and(|why| why.contains("64")));
        assert!(read_id("ca", &"+f".repeat(32)).is_err());
        assert!(read_id("king", &"0f".repeat(32)).is_err_and(|why| why.contains("\"ca\"")));
        assert_eq!(read_id("ca", &"0f".repeat(32)), Ok(AnchorId::ClusterCa([15; 32])));
    }
}
