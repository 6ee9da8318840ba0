//! A client's places in memory that forked children share. One mapping for each seat would slow
//! every acquire.

use std::sync::{Arc, Mutex};

use trine_os::fork::{Process, SharedPage};

use super::lock;

/// A page, and the index of two words in it.
pub(crate) type Place = (Arc<SharedPage>, usize);

pub(crate) struct Places {
    pub(crate) owner: Process,
    free: Mutex<Vec<Place>>,
}

impl Places {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { owner: Process::current(), free: Mutex::default() })
    }

    pub(crate) fn take(&self) -> Place {
        let mut free = lock(&self.free);
        if free.is_empty() {
            let page = Arc::new(SharedPage::new());
            free.extend((0..page.len()).step_by(2).map(|index| (Arc::clone(&page), index)));
        }
        free.pop().expect("a page has places")
    }

    pub(crate) fn give_back(&self, place: Place) {
        lock(&self.free).push(place);
    }
}
