//! Which license serves, from level 7.

mod check;
mod examples;
mod history;
mod old_levels;
mod placements;
