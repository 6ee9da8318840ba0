//! S12, shrink.

use super::{Held, Law, OneEntryAgo, Shown, Sight};

#[derive(Default)]
pub(super) struct Shrink {
    /// The seats granted, and the count.
    before: OneEntryAgo<(u64, u64)>,
}

impl Law for Shrink {
    fn name(&self) -> &'static str {
        "S12"
    }

    fn sentence(&self) -> &'static str {
        "Lowering a count drains: no entry grants a seat and leaves more seats taken than its license counts."
    }

    fn step(&mut self, sight: &Sight<'_>) -> Held {
        for node in sight.nodes.iter().filter(|node| node.moved) {
            let Shown { counters, .. } = node.shown();
            let Some(pool) = node.shown().seat_pool() else { continue };
            let count = pool.capacity.unwrap_or(0);
            let before = self.before.swap(node, (counters.granted, count));
            let Some((granted_before, count_before)) = before else { continue };
            if counters.granted > granted_before && pool.seats > count.max(count_before) {
                return Err(format!(
                    "node-{} at {:?} granted a seat with {} of {count} taken",
                    node.node, node.applied, pool.seats
                ));
            }
        }
        Ok(())
    }
}
