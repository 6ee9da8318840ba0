//! Types that erase generic code, which keeps the C library small.

use std::pin::Pin;

pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A value of any type. Code that takes it is compiled once.
pub(crate) type Erased = Box<dyn std::any::Any + Send>;
