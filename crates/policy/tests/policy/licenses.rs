//! Rules that name licenses, and the qualified features of options files.

use license::product::{FirmCode, LicenseId};
use policy::flexnet::Impact::{Changed, Wider};
use policy::flexnet::{self, Import, Mapping, Source};
use policy::{Compiled, Explanation, Problem};

use crate::{ask, compile, product, who};

const KEPT: &str = r#"
[[deny]]
licenses = "7:1:1"
users = ["eve"]

[[allow]]
licenses = ["7:1:2"]
users = ["design-*"]
except = { users = ["design-intern"] }
"#;

fn explain(policy: &Compiled, user: &str) -> Explanation {
    let licenses = ["7:1:1", "7:1:2"].map(|id| LicenseId::parse(id).unwrap());
    ask(policy, "cad", user).on_licenses(policy, &who(user), &product("cad"), &licenses)
}

fn import(text: &str, mappings: &[&str]) -> Result<Import, Problem> {
    let source = Source { bytes: text.as_bytes(), vendor: Some(FirmCode(7)), ..Source::default() };
    let mappings: Vec<_> = mappings.iter().map(|it| Mapping::parse(it).unwrap()).collect();
    flexnet::import(&[source], &mappings).map_err(|(_, mut all)| all.remove(0))
}

#[test]
fn a_rule_closes_its_licenses_and_no_product() {
    let policy = compile(KEPT);
    let denied = |user| explain(&policy, user).denied_licenses;
    assert!(denied("design-ann").is_empty());
    assert_eq!([denied("bob"), denied("design-intern")], [["7:1:2"], ["7:1:2"]]);
    assert_eq!(denied("eve@corp.test"), ["7:1:1", "7:1:2"]);
    assert_eq!(["bob", "eve"].map(|user| explain(&policy, user).allowed), [true, false]);
    assert!(ask(&policy, "fem", "eve").allowed);
}

#[test]
fn a_license_does_not_open_a_closed_product() {
    let policy = compile(&format!("{KEPT}[[allow]]\nproducts = ['cad']\nusers = ['bob']"));
    assert!(!explain(&policy, "design-ann").allowed);
}

#[test]
fn other_rules_and_selectors_are_refused() {
    for (rule, expected) in [
        ("[[max]]\nlicenses = ['7:1:2']\nseats = 1", "applies to whole products"),
        ("[[deny_borrow]]\nlicenses = ['7:1:2']", "applies to whole products"),
        ("[[allow]]\nlicenses = ['7:1:2']\nproducts = ['cad']", "remove `products`"),
        ("[[deny]]\nlicenses = ['7:1:2']\nversions = ['2']", "remove `versions`"),
        ("[[deny]]\nlicenses = []", "is empty"),
        ("[[deny]]\nlicenses = ['Premium']", "FIRM:PRODUCT:TMR"),
        ("[[deny]]\nlicense = '7:1:2'", "did you mean"),
    ] {
        let problem = policy::parse(rule).unwrap_err().remove(0);
        assert!(problem.line == 2 && problem.message.contains(expected), "{rule}: {problem}");
    }
}

#[test]
fn a_mapped_feature_names_its_license() {
    for (line, mapping) in [
        ("INCLUDE cad:VERSION=2.000 USER ann", "cad:version=2.0=7:1:2"),
        ("INCLUDE \"CAD EXPDATE=31-dec-2027\" USER ann", "cad:EXPDATE=31-DEC-2027=7:1:2"),
        ("INCLUDE cad:SIGN=\"00AB 12CD\" USER ann", "cad SIGN=00AB 12CD=7:1:2"),
        ("INCLUDE cad:VENDOR_STRING=vi=0:at=2 USER ann", "cad:VENDOR_STRING=vi=0:at=2=7:1:2"),
        ("EXCLUDE cad:asset_info=17 USER bob", "cad:asset_info=17=7:1:2"),
        ("INCLUDE cad user ann _id=4", "cad:id=4=7:1:2"),
    ] {
        let imported = import(line, &[mapping]).unwrap();
        assert_eq!(imported.notes, [], "{line}");
        let policy = compile(&imported.policy.source);
        assert!(explain(&policy, "ann").denied_licenses.is_empty(), "{line}");
        let other = explain(&policy, "bob");
        assert!(other.allowed && other.denied_licenses == ["7:1:2"], "{line}");
    }
}

#[test]
fn what_cannot_be_mapped_is_reported() {
    let mapping = ["cad:SIGN=AB=7:1:2"];
    for (text, mappings, impact, expected) in [
        ("INCLUDE cad:SIGN=AB USER a", &[][..], Wider, "--license \"cad:SIGN=AB=ID\""),
        ("RESERVE 1 cad:SIGN=AB USER a", &mapping, Wider, "only INCLUDE and EXCLUDE"),
        ("INCLUDE_BORROW cad:SIGN=AB USER a", &mapping, Wider, "only INCLUDE and EXCLUDE"),
        ("INCLUDE cad:SIGN=AB USER a\nINCLUDE cad USER b", &mapping, Changed, "both lists"),
    ] {
        let note = import(text, mappings).unwrap().notes.remove(0);
        assert!(note.impact == impact && note.message.contains(expected), "{text}: {note}");
    }
    let unused = import("INCLUDE cad:SIGN=AC USER a", &mapping).unwrap_err();
    assert!(unused.message.contains("cad:SIGN=AB"), "{unused}");
    assert!(["cad=7:1:2", "cad:SIGN=AB", "7:1:2"].iter().all(|it| Mapping::parse(it).is_err()));
}
