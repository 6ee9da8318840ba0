//! S21, amnesia: who lost data stops, and nobody else does.

use super::Law;

pub(super) struct Amnesia;

impl Law for Amnesia {
    fn name(&self) -> &'static str {
        "S21"
    }

    fn sentence(&self) -> &'static str {
        "A node with an older copy of its disk stops, and one that lost nothing comes back. The world checks it where it hands out the copies, and fails if a node stops for no fault of its disk; more is in tests/scenarios/amnesia.rs."
    }
}
