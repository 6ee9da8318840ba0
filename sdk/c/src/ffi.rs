//! Conversions of C arguments and results.

use std::ffi::{CStr, CString, c_char, c_void};
use std::mem::MaybeUninit;

use trine_sdk::{Error, Result};

use crate::error::{status, trine_status};

pub(crate) fn required<T>(name: &str, pointer: Option<T>) -> Result<T> {
    pointer.ok_or_else(|| Error::invalid(format!("{name} must not be NULL")))
}

pub(crate) unsafe fn text<'a>(name: &str, pointer: *const c_char) -> Result<&'a str> {
    let text = required(name, (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }))?;
    text.to_str().map_err(|_| Error::invalid(format!("{name} is not valid UTF-8")))
}

pub(crate) unsafe fn text_or_empty<'a>(name: &str, pointer: *const c_char) -> Result<&'a str> {
    unsafe { optional_text(name, pointer) }.map(Option::unwrap_or_default)
}

pub(crate) unsafe fn optional_text<'a>(
    name: &str,
    pointer: *const c_char,
) -> Result<Option<&'a str>> {
    (!pointer.is_null()).then(|| unsafe { text(name, pointer) }).transpose()
}

pub(crate) unsafe fn bytes<'a>(name: &str, data: *const c_void, size: usize) -> Result<&'a [u8]> {
    check_array(name, data.cast::<u8>(), size)?;
    Ok(unsafe { std::slice::from_raw_parts(data.cast(), size) })
}

/// Rejects NULL, and a negative length such as the result of a failed `read`.
pub(crate) fn check_array<T>(name: &str, data: *const T, length: usize) -> Result<()> {
    if std::alloc::Layout::array::<T>(length).is_err() {
        return Err(Error::invalid(format!("the size of {name} is negative or too large")));
    }
    required(name, (!data.is_null()).then_some(()))
}

/// Stores the result of `call` in `out`, or NULL or zero if it fails.
pub(crate) fn output<T: Default>(
    out: Option<&mut MaybeUninit<T>>,
    call: impl FnOnce() -> Result<T>,
) -> trine_status {
    status(|| {
        let out = required("the output pointer", out)?.write(T::default());
        *out = call()?;
        Ok(())
    })
}

pub(crate) fn c_string(text: &str) -> CString {
    CString::new(text.replace('\0', "\u{fffd}")).unwrap_or_default()
}

/// Owns the memory that a C struct points to.
#[derive(Default)]
pub(crate) struct Buffers(Vec<Vec<u8>>);

impl Buffers {
    pub(crate) fn text(&mut self, text: &str) -> *const c_char {
        self.bytes(c_string(text).into_bytes_with_nul()).cast()
    }

    pub(crate) fn bytes(&mut self, bytes: Vec<u8>) -> *const u8 {
        self.0.push_mut(bytes).as_ptr()
    }
}

/// A C struct followed by its buffers. C sees only the first field.
#[repr(C)]
struct Allocation<T>(T, Buffers);

pub(crate) fn allocate<T>(build: impl FnOnce(&mut Buffers) -> T) -> *mut T {
    let mut buffers = Buffers::default();
    Box::into_raw(Box::new(Allocation(build(&mut buffers), buffers))).cast()
}

/// `pointer` is null or comes from [`allocate`].
pub(crate) unsafe fn free<T>(pointer: *mut T) {
    if !pointer.is_null() {
        drop(unsafe { Box::from_raw(pointer.cast::<Allocation<T>>()) });
    }
}

/// Applies a setter. A failure replaces the value, so an ignored error cannot drop a setting.
pub(crate) fn update<T>(
    value: &mut Result<T>,
    set: impl FnOnce(&mut T) -> Result<()>,
) -> Result<()> {
    set(value.as_mut().map_err(|error| error.clone())?)
        .inspect_err(|error| *value = Err(error.clone()))
}

/// The argument of an application's callback.
#[derive(Clone, Copy)]
pub(crate) struct Context(pub(crate) *mut c_void);

// SAFETY: the library never dereferences it, and the header names each callback's thread.
unsafe impl Send for Context {}

impl Context {
    pub(crate) fn get(self) -> *mut c_void {
        self.0
    }
}
