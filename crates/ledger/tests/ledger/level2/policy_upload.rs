//! A policy is replaced completely or not at all.

use ledger::command::{Command, Refusal};
use ledger::policy::{Effect, Policy, PolicyRefusal, Rule};

use super::cluster::Cluster;
use crate::support::subject;

/// Returns the commands that upload a policy in two parts and apply it.
fn upload(letter: &str, revision: u64) -> Vec<Command> {
    Policy { source: letter.repeat(140_000), ..Policy::default() }.commands(
        &Default::default(),
        revision,
        &subject("ops"),
    )
}

fn send(cluster: &mut Cluster, commands: &[Command]) -> Result<u64, Refusal> {
    commands.iter().try_for_each(|command| cluster.apply(command.clone()).map(drop))?;
    Ok(cluster.ledger.stored_policy().map_or(0, |stored| stored.revision))
}

#[test]
fn a_retry_is_harmless_and_a_stale_revision_is_refused() {
    let mut cluster = Cluster::new();
    assert_eq!(send(&mut cluster, &upload("a", 0)), Ok(1));
    assert_eq!(send(&mut cluster, &upload("a", 0)), Ok(1));
    assert_eq!(send(&mut cluster, &upload("b", 0)), Err(PolicyRefusal::Changed(1).into()));
    assert_eq!(send(&mut cluster, &upload("b", 1)), Ok(2));
}

#[test]
fn mixed_parts_and_invalid_policies_change_nothing() {
    let mut cluster = Cluster::new();
    assert_eq!(send(&mut cluster, &upload("a", 0)[..2]), Ok(0));
    assert_eq!(send(&mut cluster, &upload("b", 0)[1..]), Err(PolicyRefusal::Incomplete.into()));
    let rules = vec![Rule { groups: vec![7], ..Rule::new(1, Effect::Deny) }];
    let dangling =
        Policy { rules, ..Policy::default() }.commands(&Default::default(), 0, &subject("ops"));
    assert_eq!(send(&mut cluster, &dangling), Err(PolicyRefusal::Invalid.into()));
    assert_eq!(cluster.ledger.stored_policy(), None);
}
