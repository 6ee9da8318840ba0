//! Policy files, and the FlexNet and RLM options files that are converted to them.

use ledger::command::Outcome;
use license::product::{FirmCode, ProductName};
use policy::flexnet::{self, Format, Source};
use policy::{Capacities, Policy, Who};

use crate::ledgers::{self, BUSY};
use crate::support::subject;
use crate::{SEPARATOR, Seeds, files, read, split};

/// The valid examples among the string literals of the tests and the manual's code blocks.
fn examples(is_valid: fn(&str) -> bool) -> Seeds {
    let manual = ["policy", "flexnet"].map(|page| read(format!("docs/operate/{page}.md")));
    let mut found = Vec::new();
    for file in files("crates/policy/tests/policy", ".rs").into_iter().chain(manual) {
        let text = String::from_utf8(file).unwrap().replace("\\n", "\n").replace("```toml", "```");
        let pieces = text.split("```").chain(text.split('"'));
        let raw = text.split("r#\"").filter_map(|rest| rest.split("\"#").next());
        found
            .extend(pieces.chain(raw).filter(|it| it.len() < 2_000 && is_valid(it)).map(Vec::from));
    }
    found
}

pub(crate) fn policy_seeds() -> Seeds {
    let mut seeds = examples(|text| policy::parse(text).is_ok_and(|it| !it.0.rules.is_empty()));
    seeds.push(read("deploy/policy.example.toml"));
    seeds.extend(options_seeds().iter().flat_map(|it| import(it)).map(|it| it.source.into()));
    seeds
}

/// A ledger must accept every policy that parses, and keep its invariants under it.
pub(crate) fn policy(data: &[u8]) -> Option<()> {
    let (parsed, licenses) = policy::parse(str::from_utf8(data).ok()?).ok()?;
    policy::warnings(&parsed, &Policy::default(), &Capacities::from([("cad".into(), Some(6))]));
    parsed.rules.iter().for_each(|rule| _ = policy::describe_requesters(&parsed, rule));
    let mut ledger = BUSY.ledger.clone();
    for reply in
        ledgers::apply(&mut ledger, 1, parsed.commands(&licenses, 1, &subject("ops"))).replies
    {
        assert_eq!(reply.outcome, Outcome::Done);
    }
    let (user, machine, address) = (Some("alice"), Some("render01"), "10.20.0.1".parse().ok());
    let who = Who { subject: "app:test", user, machine, address, ..Who::default() };
    for product in ledger.policy().products().chain([&ProductName::parse("cad").unwrap()]) {
        policy::explain(ledger.policy(), &who, product, policy::Context::default()).facts();
    }
    ledgers::apply(&mut ledger, 1, ledgers::workload(10));
    assert_eq!(ledger.check(), Ok(()));
    Some(())
}

pub(crate) fn options_seeds() -> Seeds {
    let has_rules = |text: &str| {
        let source = Source { bytes: text.as_bytes(), ..Source::default() };
        flexnet::import(&[source], &[]).is_ok_and(|it| !it.policy.rules.is_empty())
    };
    let site = read("crates/policy/tests/policy/site.opt");
    let mut seeds = examples(has_rules);
    seeds.extend([[&site[..], &seeds[0], &seeds[1]].join(SEPARATOR), site]);
    seeds
}

pub(crate) fn options(data: &[u8]) -> Option<()> {
    assert_eq!(import(data)?.validate(), Ok(()));
    Some(())
}

/// Imports up to three files. The second has a vendor, and the third is for RLM.
fn import(data: &[u8]) -> Option<Policy> {
    let kinds = [(None, None), (Some(FirmCode(7)), None), (None, Some(Format::Rlm))];
    let source = |(bytes, (vendor, format))| Source { name: "site.opt", bytes, vendor, format };
    let sources: Vec<_> = split(data, SEPARATOR).into_iter().zip(kinds).map(source).collect();
    match flexnet::import(&sources, &[]) {
        Ok(import) => Some(import.policy),
        Err((name, problems)) => {
            // Line 0 means that the policy as a whole exceeds a limit.
            let is_expected = name == "site.opt" || problems.iter().all(|it| it.line == 0);
            assert!(is_expected, "the importer wrote an invalid policy: {problems:?}");
            None
        }
    }
}
