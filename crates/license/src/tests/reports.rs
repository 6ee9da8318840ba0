//! Signed reports and series of them.

use super::{World, more_randomness};
use crate::product::{ClusterId, WallTime};
use crate::report::{self, Body, Devices, Issue, Report, ReportError, Statement, Usage};
use crate::share::{Share, SignRefusal};

fn statement(from: i64, to: i64) -> Statement {
    let body = Body::Usage(Usage { granted: 7, units: 300, ..Usage::default() });
    Statement { from: WallTime(from), to: WallTime(to), epoch: 0, incomplete_before: None, body }
}

/// Each node signs its own statement; the report carries the first.
fn sign(world: &mut World, statements: &[Statement]) -> Result<Vec<u8>, SignRefusal> {
    let (package, mut rng) = (world.issue().encode(), more_randomness());
    let license = world.install(&package).unwrap();
    let shares = world.containers.each_ref().map(|it| Share::open(&license, it).unwrap());
    let signers = shares.iter().zip(statements);
    let (nonces, commitments): (Vec<_>, Vec<_>) =
        signers.clone().map(|(share, _)| share.commit(&mut rng).unwrap()).unzip();
    let parts = signers
        .zip(nonces)
        .map(|((share, statement), nonces)| statement.sign(&package, share, nonces, &commitments))
        .collect::<Result<Vec<_>, _>>()?;
    statements[0].clone().into_report(&package, &license, &commitments, &parts)
}

#[test]
fn a_report_needs_two_nodes_that_agree() {
    let world = &mut World::new(1);
    assert!(sign(world, &[statement(0, 10)]).is_err());
    assert!(sign(world, &[statement(0, 10), statement(0, 11)]).is_err());
    let file = sign(world, &[statement(0, 10), statement(0, 10)]).unwrap();
    let reports = report::verify(&file.repeat(2), std::slice::from_ref(world.root.root())).unwrap();
    assert_eq!((reports.len(), &reports[1].statement), (2, &statement(0, 10)));
    let other = report::verify(&file, std::slice::from_ref(World::new(2).root.root()));
    assert!(matches!(other, Err(ReportError::OtherRoot(_))), "{other:?}");
}

#[test]
fn a_changed_or_truncated_report_is_refused() {
    let world = &mut World::new(1);
    let file = sign(world, &[statement(0, 10), statement(0, 10)]).unwrap();
    let roots = [world.root.root().clone()];
    // A sample of the package, and every byte of the statement and signature.
    for at in (0..file.len()).filter(|at| at % 16 == 0 || at + 100 > file.len()) {
        let mut changed = file.clone();
        changed[at] ^= 1;
        assert!(report::verify(&changed, &roots).is_err(), "byte {at}");
        assert!(report::verify(&file[..at], &roots).is_err(), "{at} bytes");
    }
    assert_eq!(report::verify(&[&file[..], &[0]].concat(), &roots), Err(ReportError::Malformed));
}

#[test]
fn a_series_shows_gaps_overlaps_restores_and_missing_records() {
    let terms = World::new(1).terms();
    let of =
        |from, to| Report { terms: terms.clone(), statement: statement(from, to), package: vec![] };
    let check = |reports: &[Report]| -> Vec<_> {
        let found = report::check_series(reports, Some(WallTime(0)), Some(WallTime(30)));
        found.iter().map(|it| (it.issue, it.from.0, it.to.0)).collect()
    };
    assert_eq!(check(&[of(10, 30), of(0, 10)]), []);
    assert_eq!(check(&[of(0, 10), of(20, 30)]), [(Issue::Missing, 10, 20)]);
    assert_eq!(check(&[of(0, 25), of(5, 9), of(25, 30)]), [(Issue::Overlap, 5, 9)]);
    assert_eq!(check(&[of(0, 30), of(0, 30)]), [(Issue::Overlap, 0, 30)]);

    let mut restored = of(10, 30);
    (restored.statement.epoch, restored.statement.incomplete_before) = (9, Some(WallTime(14)));
    let expected = [(Issue::Incomplete, 10, 14), (Issue::Restored, 10, 30)];
    assert_eq!(check(&[of(0, 10), restored]), expected);

    let mut other = of(10, 30);
    other.terms.cluster = ClusterId([0xff; 16]);
    assert_eq!(check(&[of(0, 10), other]), [(Issue::Missing, 10, 30), (Issue::Missing, 0, 10)]);
}

#[test]
fn a_chain_of_device_reports_shows_gaps_forks_truncation_and_excess() {
    let terms = World::new(1).terms();
    let next = |before: Option<&Report>, issued, excess| {
        let mut devices = Devices { number: 1, latest: 3, ..Devices::default() };
        if let Some(Report { statement, .. }) = before {
            let before = statement.devices().unwrap();
            (devices.number, devices.opening) = (before.number + 1, before.closing);
            devices.previous = statement.digest();
        }
        (devices.closing.issued, devices.closing.excess) = (issued, excess);
        let period = statement(devices.number.into(), (devices.number + 1).into());
        Report {
            package: vec![],
            terms: terms.clone(),
            statement: Statement { body: Body::Devices(devices), ..period },
        }
    };
    let check = |reports: &[&Report]| -> Vec<_> {
        let reports: Vec<_> = reports.iter().copied().cloned().collect();
        report::check_series(&reports, None, None).iter().map(|it| it.issue).collect()
    };
    let one = next(None, 5, 0);
    let (two, fork) = (next(Some(&one), 9, 0), next(Some(&one), 6, 0));
    let three = next(Some(&two), 9, 0);
    assert_eq!(check(&[&three, &one, &two]), []);
    assert_eq!(check(&[&one, &three]), [Issue::Missing, Issue::BrokenChain]);
    assert_eq!(check(&[&two, &three]), [Issue::BrokenChain]);
    assert_eq!(check(&[&one, &two]), [Issue::Truncated]);
    assert_eq!(check(&[&one, &fork, &two, &three]), [Issue::Overlap, Issue::BrokenChain]);
    assert_eq!(check(&[&one, &two, &next(Some(&two), 8, 0)]), [Issue::BrokenChain]);
    assert_eq!(check(&[&one, &two, &next(Some(&two), 10, 1)]), [Issue::StationExcess]);
}
