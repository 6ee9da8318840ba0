//! The site policy of `trine bench --policy-rules`.

use std::collections::BTreeSet;

use admin::context::Target;
use admin::policy::uploader;
use common::failure::Failure;

use super::plan::Step;

/// Named as `--users` names them.
const USERS: u32 = 50_000;

/// Applies a policy that refuses nobody. Each group has five rules: every user matches an
/// allow rule, a shared maximum, a personal maximum and an idle timeout. The fifth rule is
/// either a priority that they match or a deny rule that they miss.
pub(super) async fn apply(operator: Target, rules: u32, steps: &[Step]) -> Result<(), Failure> {
    let products = Vec::from_iter(steps.iter().map(|step| &step.product).collect::<BTreeSet<_>>());
    let groups = rules.div_ceil(5);
    let mut source = String::new();
    for group in 0..groups {
        let users = (group..USERS).step_by(groups as usize).map(|user| format!("user-{user}"));
        source += &format!("[groups.g{group}]\nusers = {:?}\n", Vec::from_iter(users));
    }
    for rule in 0..rules {
        let group = rule / 5;
        let members = format!("groups = ['g{group}']");
        source += &match rule % 5 {
            // This one also admits users outside the groups.
            _ if rule == 0 => format!("[[allow]]\n{members}\nsubnets = ['127.0.0.0/8']"),
            0 => format!("[[allow]]\n{members}"),
            1 => format!("[[max]]\n{members}\nseats = 1000000"),
            2 => format!("[[max]]\n{members}\nseats = 1000000\nper = 'user'"),
            3 => format!(
                "[[idle]]\n{members}\ntimeout = '30m'\nonly_if_waiting = {}",
                group % 3 == 0
            ),
            _ if group % 2 == 0 => format!("[[priority]]\n{members}\nlevel = 1"),
            _ => format!("[[deny]]\nhosts = ['kiosk{group}-*']\nsubnets = ['fd00:{group}::/32']"),
        };
        source += &format!("\nproducts = {products:?}\n");
    }
    let connection = uploader(operator).await?;
    let applied = connection.operator().apply_policy(&source, 0).await;
    applied.map(drop).map_err(|error| connection.failed(&error))
}
