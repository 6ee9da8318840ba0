//! The text format of a join code: `HOSTS/HEX`. The hex digits encode a secret, a prefix of each
//! CA certificate's SHA-256 digest, and a checksum.

use std::fmt;

use common::code::Code as Cause;
use sha2::{Digest, Sha256};

use super::endpoints::Endpoint;
use super::error::{Failure, Reason, refused};

const BYTES_MAX: usize = 8_192;

/// A parsed join code: a server's addresses, a secret, and pins of the server's CAs.
#[derive(Clone, PartialEq, Eq)]
pub struct Code {
    pub(crate) endpoints: Vec<Endpoint>,
    /// The secret that authorizes the join.
    pub secret: [u8; 16],
    pins: Vec<[u8; 16]>,
}

fn short_digest<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let digest = Sha256::digest(bytes);
    std::array::from_fn(|at| digest[at])
}

impl Code {
    pub(crate) fn new(endpoints: Vec<Endpoint>, secret: [u8; 16], cas: &[Vec<u8>]) -> Self {
        Self { endpoints, secret, pins: cas.iter().map(|ca| short_digest(ca)).collect() }
    }

    /// Parses a code. It tolerates the line breaks, quotes and leading words of a pasted email.
    pub fn parse(pasted: &str) -> Result<Self, Failure> {
        let read = || {
            let text = input::to_plain(Some(pasted).filter(|it| it.len() <= BYTES_MAX)?);
            let (before, digits) = text.rsplit_once('/')?;
            let hosts = before.split_whitespace().next_back()?.rsplit('/').next()?;
            let hosts =
                hosts.trim_start_matches(|it: char| !it.is_ascii_alphanumeric() && it != '[');
            let bytes = hex::decode(digits.replace(|it: char| !it.is_alphanumeric(), "")).ok()?;
            let (body, checksum) = bytes.split_last_chunk::<2>()?;
            let ([secret, pins @ ..], []) = body.as_chunks() else { return None };
            let endpoints = Endpoint::parse_list(hosts).ok()?;
            let is_valid =
                short_digest(body) == *checksum && endpoints.iter().all(|it| it.socket().is_none());
            is_valid.then(|| Self { endpoints, secret: *secret, pins: pins.to_vec() })
        };
        let message = "the join code is mistyped or incomplete; copy all of it, from the server's name to the last digit";
        read().ok_or_else(|| refused(Reason::JoinRefused, message).because(Cause::JoinCodeMistyped))
    }

    /// Returns the secret as a slice.
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    pub(crate) fn hosts(&self) -> String {
        self.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn pins(&self, ca: &[u8]) -> bool {
        self.pins.contains(&short_digest(ca))
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = [&self.secret, self.pins.as_flattened()].concat();
        write!(
            f,
            "{}/{}{}",
            self.hosts(),
            hex::encode(&body),
            hex::encode(short_digest::<2>(&body))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_pasted_from_an_email_parses_and_a_mistyped_one_does_not() {
        let code = Code::new(
            Endpoint::parse_list("[fd00::1],lic-2:7").unwrap(),
            [7; 16],
            &[vec![1], vec![2]],
        );
        let text = code.to_string();
        let (start, end) = text.split_at(60);
        for pasted in [
            format!("Run: trine join “{text}”.\r\n"),
            format!("{start}\n> \u{200b}{}", end.to_uppercase()),
            format!("<http://{text}>"),
        ] {
            assert!(Code::parse(&pasted).unwrap() == code, "{pasted}");
        }
        for wrong in ["", start, end, &text.replace("0707", "0708"), &text[..text.len() - 32]] {
            assert!(Code::parse(wrong).is_err(), "{wrong}");
        }
    }
}
