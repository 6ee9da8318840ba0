//! Policy files and FlexNet options files, judged by the decisions that they produce.

mod conditions;
mod decisions;
mod file;
mod flexnet;
mod licenses;
mod vendors;

use std::sync::Arc;

use license::product::ProductName;
use policy::{Compiled, Explanation, Who};

const EXAMPLE: &str = include_str!("../../../../deploy/policy.example.toml");

fn compile(text: &str) -> Compiled {
    let (policy, licenses) = policy::parse(text).unwrap();
    Compiled::new(Arc::new(policy), licenses)
}

fn product(name: &str) -> ProductName {
    ProductName::parse(name).unwrap()
}

/// A requester written as `USER [MACHINE [ADDRESS]]`.
fn who(text: &str) -> Who<'_> {
    let mut words = text.split(' ');
    let (user, machine) = (words.next(), words.next());
    let address = words.next().map(|address| address.parse().unwrap());
    Who { subject: "app:test", user, machine, address, ..Who::default() }
}

fn ask(policy: &Compiled, name: &str, requester: &str) -> Explanation {
    policy::explain(policy, &who(requester), &product(name), policy::Context::default())
}

#[track_caller]
fn check(policy: &Compiled, name: &str, allowed: &[&str], denied: &[&str]) {
    for requester in allowed.iter().chain(denied) {
        let found = ask(policy, name, requester);
        assert_eq!(found.allowed, allowed.contains(requester), "{requester}: {found:?}");
    }
}
