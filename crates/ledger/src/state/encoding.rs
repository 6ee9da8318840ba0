//! The canonical encoding of ledger values (postcard), and its hash.

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use sha2::{Digest, Sha256};

/// An encoding in chunks. It is boxed, so that the code that reads it is compiled only once.
pub(crate) type Pieces = Box<dyn Iterator<Item = Vec<u8>> + Send + Sync>;

/// Appends the encoding of `value` to `bytes`.
pub(crate) fn encode(bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, bytes)
        .expect("the ledger's own types always encode, and writing to a vector cannot fail")
}

/// Returns the SHA-256 of a value's encoding, without allocating the encoding.
pub(crate) fn digest(value: &impl Serialize) -> [u8; 32] {
    let hashing = Hashing { hash: Sha256::new(), buffer: [0; BUFFER_BYTES], length: 0 };
    postcard::serialize_with_flavor(value, hashing)
        .expect("the ledger's own types always encode, and hashing them cannot fail")
}

/// The size of the hash's input buffer. The encoder emits mostly single bytes, and each call to the
/// hash has an overhead that the buffer amortizes.
const BUFFER_BYTES: usize = 256;

struct Hashing {
    hash: Sha256,
    /// Its first `length` bytes are not hashed yet.
    buffer: [u8; BUFFER_BYTES],
    length: usize,
}

impl Hashing {
    fn flush_buffer(&mut self) {
        self.hash.update(&self.buffer[..self.length]);
        self.length = 0;
    }
}

impl Flavor for Hashing {
    type Output = [u8; 32];

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        // Most numbers and lengths have one byte, which is not worth a call of `memcpy`.
        if let [byte] = bytes {
            return self.try_push(*byte);
        }
        if bytes.len() > BUFFER_BYTES - self.length {
            self.flush_buffer();
        }
        match self.buffer[self.length..].get_mut(..bytes.len()) {
            Some(room) => {
                room.copy_from_slice(bytes);
                self.length += bytes.len();
            }
            None => self.hash.update(bytes),
        }
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        if self.length == BUFFER_BYTES {
            self.flush_buffer();
        }
        self.buffer[self.length] = byte;
        self.length += 1;
        Ok(())
    }

    fn finalize(mut self) -> postcard::Result<[u8; 32]> {
        self.flush_buffer();
        Ok(self.hash.finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_equals_the_sha256_of_the_encoding_at_any_length() {
        for length in [
            0,
            1,
            BUFFER_BYTES - 3,
            BUFFER_BYTES - 2,
            BUFFER_BYTES - 1,
            BUFFER_BYTES,
            3 * BUFFER_BYTES,
        ] {
            let value = (7_u8, "x".repeat(length), [1_u64 << 60; 32]);
            assert_eq!(
                digest(&value),
                <[u8; 32]>::from(Sha256::digest(encode(Vec::new(), &value)))
            );
        }
    }
}
