//! Which requests may spend licenses.

use std::collections::BTreeSet;
use std::path::Path;

use axum::http::{HeaderMap, StatusCode};
use common::failure::Failure;
use web::secret::hash;

use super::Rejection;

const FILE_BYTES_MAX: u64 = 64 << 10;
const TOKEN_CHARS_MIN: usize = 16;

/// The tokens that the server accepts.
pub struct Access {
    /// Looking up a digest reveals nothing about a token. `None` admits everyone.
    digests: Option<BTreeSet<String>>,
}

impl Access {
    /// Admits every request.
    pub fn unauthenticated() -> Self {
        Self { digests: None }
    }

    /// Admits the tokens in a file, one on each line.
    ///
    /// # Errors
    /// The file is unreadable, has no token, or has a line that is not a token.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let tokens = read_tokens(path)
            .map_err(|failure| failure.next("make a token with `openssl rand -hex 24`"))?;
        Ok(Self { digests: Some(tokens.iter().map(|token| hash(token)).collect()) })
    }

    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        let Some(digests) = &self.digests else { return Ok(()) };
        // `lmp-device-register -H Authorization` sends the token without a scheme.
        let mut tokens = ["osf-token", "authorization"]
            .into_iter()
            .filter_map(|name| headers.get(name)?.to_str().ok()?.split(' ').next_back());
        if tokens.any(|token| digests.contains(&hash(token))) {
            return Ok(());
        }
        let message = "the token is missing or wrong; send one from the server's --token-file";
        Err(Rejection::new(StatusCode::UNAUTHORIZED, message))
    }
}

/// Reads at least one token. Empty lines and lines that begin with `#` are skipped.
pub(super) fn read_tokens(path: &Path) -> Result<Vec<String>, Failure> {
    let text = common::files::read_text("token file", path, FILE_BYTES_MAX)?;
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.len() < TOKEN_CHARS_MIN || !line.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Failure::usage(format!(
                "{}, line {number}: a token has at least {TOKEN_CHARS_MIN} ASCII characters and no spaces",
                path.display()
            )));
        }
        tokens.push(line.to_owned());
    }
    if tokens.is_empty() {
        return Err(Failure::usage(format!("{} holds no token", path.display())));
    }
    Ok(tokens)
}
