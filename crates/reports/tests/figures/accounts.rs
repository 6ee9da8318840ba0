//! The use of one account.

use futures_util::FutureExt as _;
use ledger::command::{Command, IssueToken};
use ledger::level::Level;
use license::product::WallTime;
use license::terms::Terms;

use crate::site::{Site, date, query};
use crate::support::{digest_of, subject, terms};

fn hosted(account: &str, tmr: u32) -> Terms {
    let mut terms = terms("cad", 1, tmr, 1, 2);
    terms.set_account(account.parse().ok().as_ref());
    terms
}

#[test]
fn a_report_of_one_account_has_nothing_of_another() {
    let site = &mut Site::new(Level::THREE, hosted("acme", 1));
    site.license(hosted("beta", 2));
    for (name, count) in [("acct:acme/ann", 1), ("acct:beta/bob", 2)] {
        let (digest, expires) = (digest_of(name.as_bytes()), WallTime(i64::MAX));
        let issue = IssueToken { digest, subject: subject(name), expires, by: subject("ops") };
        site.must(Command::IssueToken(issue));
        site.ask(name, count);
    }
    site.ask("acct:beta/bob", 1);
    site.at(2);

    let mut of_acme = query(0..2);
    of_acme.account = "acme".parse().ok();
    let report = site.report(&of_acme);
    let products = report.products.iter().map(|it| (it.product.as_str(), it.granted, it.denied));
    assert_eq!(Vec::from_iter(products), [("acme/cad", 1, 0)]);
    assert_eq!(Vec::from_iter(report.users.iter().map(|it| it.name.as_str())), ["acct:acme/ann"]);

    let all = reports::usage_by_pool(site, date(0), date(2)).now_or_never().unwrap().unwrap();
    let peaks = all.iter().map(|(pool, usage)| (pool.as_str(), usage.0.peak_seats));
    assert_eq!(Vec::from_iter(peaks), [("acme/cad", 1), ("beta/cad", 2)]);
}
