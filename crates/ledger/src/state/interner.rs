//! Shares equal parts of a table's values while a snapshot is read.
//!
//! The next value then reuses the freed memory. A later pass would first allocate all copies.

use std::any::Any;

use crate::seats::recent_rows::RecentRows;
use crate::seats::requests::Names;

#[derive(Default)]
pub(super) struct Interner {
    names: Names,
    rows: RecentRows,
}

impl Interner {
    /// Changes how a request or a checkout lies in memory, never its value.
    pub(super) fn share(&mut self, value: &mut dyn Any) {
        if let Some(request) = value.downcast_mut() {
            self.names.share(request);
        } else if let Some(row) = value.downcast_mut() {
            self.rows.share(row);
        }
    }
}
