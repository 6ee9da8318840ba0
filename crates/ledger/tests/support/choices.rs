//! Reads from a log entry's records which licenses the ledger has chosen, for the reference model.
//! The simulator uses this file too.

use std::collections::BTreeMap;

use ledger::command::{Outcome, Refusal};
use ledger::policy::PolicyRefusal;
use ledger::usage::Fact;
use ledger::usage::detail::{Detail, DetailedPage};
use ledger::{Applied, Event};
use license::product::LicenseId;
use paper::{Choices, Placed};

/// Returns the choices at the beginning of an entry, and then those of each command. `number` gives
/// the model's id of a license.
pub(crate) fn choices(applied: &Applied, number: impl Fn(LicenseId) -> u32) -> Vec<Choices> {
    let of_reply = |outcome: &Outcome| {
        let is_reserved = matches!(outcome, Outcome::Refused(Refusal::Policy(it)) if matches!(**it, PolicyRefusal::Reserved(..)));
        Choices { is_reserved, ..Choices::default() }
    };
    let mut steps = vec![Choices::default()];
    steps.extend(applied.replies.iter().map(|reply| of_reply(&reply.outcome)));
    let waiters = BTreeMap::from_iter(applied.events.iter().filter_map(|event| match event {
        Event::Settled { lease, reply } if let Outcome::Granted(grant, _) = &reply.outcome => {
            Some((grant.token, lease.0))
        }
        _ => None,
    }));
    let mut paid = BTreeMap::new();
    for page in
        applied.pages.iter().map(|it| DetailedPage::decode(&it.bytes).expect("a valid page"))
    {
        for (record, detail) in page.entries() {
            let (token, first, seat) = match (record.map(|it| &it.fact), detail) {
                (Some(Fact::Granted { seat, .. }), Some(Detail::Seat(it))) => {
                    (seat.token, seat.license, it)
                }
                (Some(Fact::Moved { seat, to }), Some(Detail::Seat(it))) => (seat.token, *to, it),
                (_, Some(Detail::Paid { seat, payments })) => {
                    paid.insert(
                        *seat,
                        Vec::from_iter(payments.iter().flat_map(|it| it.licenses.clone())),
                    );
                    continue;
                }
                (_, Some(Detail::UnitsConsumed { license, units, .. })) => {
                    steps[0].units.push((number(*license), *units));
                    continue;
                }
                _ => continue,
            };
            let rest = seat.count - seat.spill.iter().map(|it| it.1).sum::<u32>();
            let own = [vec![(first, rest)], seat.spill.clone()].concat();
            let parts = paid.remove(&token).filter(|it| !it.is_empty()).unwrap_or(own);
            let parts = parts.into_iter().map(|(id, count)| (number(id), count.into())).collect();
            let position = record.map_or(0, |it| it.position);
            let step = applied.replies.partition_point(|it| it.log_id.position <= position);
            let waiter = waiters.get(&token).copied();
            steps[step].seats.push(Placed { token: token.0, waiter, parts });
        }
    }
    steps
}
