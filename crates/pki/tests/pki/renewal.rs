//! What a renewal keeps, and which certificates get none.

use std::time::Duration;

use pki::{Authority, Credentials, Issued, Pem, Summary, UnixTime, Validity};

fn day(day: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000 + day * 86_400))
}

fn until(end: u64) -> Validity {
    Validity { not_before: day(0), not_after: day(end) }
}

fn pem(text: &str) -> Pem<'_> {
    Pem::new("file", text.as_bytes())
}

fn node(ca: &Authority) -> (Issued, Summary, Credentials) {
    let issued = ca.issue_node(2, &["licenses.example", "10.0.0.2"], until(300)).unwrap();
    let (certificate, key) = (pem(&issued.certificate_pem), pem(&issued.key_pem));
    let own = Credentials::parse(pem(&ca.pem().certificate_pem), certificate, key).unwrap();
    let summary = Summary::read(certificate).unwrap();
    (issued, summary, own)
}

#[test]
fn renewals_keep_key_names_lifetime_and_fingerprint_until_the_ca_ends() {
    let ca = Authority::create("ca", until(900)).unwrap();
    let (_, first, own) = node(&ca);
    assert_eq!([199, 201, 301].map(|at| first.is_due(day(at))), [false, true, false]);
    let mut current = first.clone();
    for (at, end) in [(250, 550), (500, 800), (750, 900)] {
        assert!(current.is_due(day(at)));
        current = ca.renew(&current, day(at)).unwrap().unwrap();
        assert_eq!((current.expires, current.fingerprint), (day(end), first.fingerprint));
        own.renewed(&current).unwrap().check(day(end)).unwrap();
    }
    assert_eq!(ca.renew(&current, day(850)).unwrap(), None);
}

#[test]
fn an_expired_or_foreign_certificate_is_not_renewed() {
    let [ca, other] = [(); 2].map(|()| Authority::create("ca", until(900)).unwrap());
    let (_, old, _) = node(&ca);
    assert_eq!(ca.renew(&old, day(301)).unwrap(), None);
    assert_eq!(other.renew(&old, day(250)).unwrap(), None);
}

#[test]
fn a_holder_takes_only_a_later_renewal_of_its_own_certificate() {
    let ca = Authority::create("ca", until(900)).unwrap();
    let ((_, old, own), (_, namesake, _)) = (node(&ca), node(&ca));
    let renew = |old, at| ca.renew(old, day(at)).unwrap().unwrap();
    assert!(own.renewed(&renew(&namesake, 250)).is_none());
    assert!(own.renewed(&renew(&old, 260)).unwrap().renewed(&renew(&old, 250)).is_none());
}

#[test]
fn only_the_certificate_changes_in_its_file() {
    let ca = Authority::create("ca", until(900)).unwrap();
    let (issued, old, _) = node(&ca);
    let new = ca.renew(&old, day(250)).unwrap().unwrap();
    let file = |own: &str| format!("# note\n{}{own}{}", ca.pem().certificate_pem, issued.key_pem);
    let windows = file(&issued.certificate_pem).replace('\n', "\r\n");
    assert_eq!(old.replaced_in(windows.as_bytes(), &new), file(&new.to_pem()));
}
