//! Windows has no fork, so nothing is shared.

use std::ops::Deref;
use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub struct SharedPage([AtomicU64; 2]);

impl SharedPage {
    pub fn new() -> Self {
        Self::default()
    }
}

impl Deref for SharedPage {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        &self.0
    }
}

#[derive(Debug)]
pub struct Process;

impl Process {
    pub fn current() -> Self {
        Self
    }

    pub fn is_current(&self) -> bool {
        true
    }

    pub fn is_alive(&self) -> bool {
        true
    }
}
