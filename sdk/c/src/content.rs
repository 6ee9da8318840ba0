//! Reading protected files.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

use trine_sdk::Reader;

use crate::cancel::block;
use crate::error::trine_status;
use crate::ffi::{check_array, output, required, text};
use crate::seat::trine_seat;

/// An open protected file. Use it from one thread at a time.
pub struct trine_reader(Reader);

/// Fetches the product's key and opens a file made by `trine vendor protect`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_seat_open(
    seat: Option<&trine_seat>,
    path: *const c_char,
    reader: Option<&mut MaybeUninit<Option<Box<trine_reader>>>>,
) -> trine_status {
    output(reader, || {
        let path = unsafe { text("path", path) }?;
        let key = block(|| required("seat", seat)?.seat.content_key())?;
        Ok(Some(Box::new(trine_reader(Reader::open(path.as_ref(), &key)?))))
    })
}

/// Reads up to `size` authenticated bytes, possibly fewer. `count` is 0 at the end of the file.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_reader_read(
    reader: Option<&mut trine_reader>,
    buffer: *mut c_void,
    size: usize,
    count: Option<&mut MaybeUninit<usize>>,
) -> trine_status {
    output(count, || {
        let buffer = buffer.cast::<u8>();
        check_array("buffer", buffer, size)?;
        let chunk = required("reader", reader)?.0.read(size)?;
        unsafe { buffer.copy_from_nonoverlapping(chunk.as_ptr(), chunk.len()) };
        Ok(chunk.len())
    })
}

/// Closes the file and frees the reader.
#[unsafe(no_mangle)]
pub extern "C" fn trine_reader_free(reader: Option<Box<trine_reader>>) {
    drop(reader);
}
