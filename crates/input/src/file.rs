//! Reading a file with a size limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::text::to_utf8;

/// Reads a whole file, pipe or device of at most `bytes_max` bytes.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] above the limit, or the operating system's error.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || {
        let message =
            format!("it is larger than {bytes_max} bytes; check that it is the right file");
        io::Error::new(io::ErrorKind::FileTooLarge, message)
    };
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() > bytes_max {
        return Err(too_large());
    }
    // Pipes and devices report no length, and a file can grow.
    let mut bytes = Vec::new();
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(too_large());
    }
    Ok(bytes)
}

/// Reads a UTF-8 or UTF-16 text file of at most `bytes_max` bytes.
///
/// # Errors
/// As [`read`], or [`io::ErrorKind::InvalidData`] with the first line in another encoding.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    String::from_utf8(to_utf8(&read(path, bytes_max)?).into_owned()).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not UTF-8 or UTF-16; save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_inclusive() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"four").unwrap();
        assert_eq!(read(file.path(), 4).unwrap(), b"four");
        assert_eq!(read(file.path(), 3).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn another_encoding_is_reported_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"id = 1\ndata = \"b\xfcro\"\n").unwrap();
        assert!(read_text(file.path(), 99).unwrap_err().to_string().starts_with("line 2 "));
    }
}
