//! The flags, output and clocks that every subcommand receives.

use crate::global::Global;
use crate::terminal::Console;
use crate::world::World;

/// What every verb is given.
#[derive(Debug, Clone)]
pub struct Call {
    /// The flags that every verb takes.
    pub global: Global,
    /// Where to print.
    pub console: Console,
    /// The clocks.
    pub world: World,
}
