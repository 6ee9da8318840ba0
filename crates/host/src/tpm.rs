//! A key that only this machine's TPM 2.0 can compute.
//!
//! The TPM derives an HMAC key from its endorsement seed, and the HMAC of a fixed label is the
//! key. Nothing is stored in the TPM and no PCR is read, so updates do not change the key, and
//! neither does `TPM2_Clear`. The commands are those of the TPM 2.0 Library, Part 3.

use std::sync::OnceLock;
use std::time::Duration;
use std::{io, thread};

use license::hostseal::{Opened, SealRefusal, SealedContainer};
use license::traits::Traits;

use crate::system::Tpm;

/// The TPM's key. A process asks for it once.
pub type TpmKey = &'static [u8; 32];

const LABEL: &[u8] = b"trine host binding v1";
/// The largest response of a TPM, in bytes.
#[cfg(not(target_os = "macos"))]
pub(crate) const RESPONSE_MAX: usize = 4096;

const ST_NO_SESSIONS: u16 = 0x8001;
const ST_SESSIONS: u16 = 0x8002;
const CC_CREATE_PRIMARY: u32 = 0x131;
const CC_HMAC: u32 = 0x155;
const CC_FLUSH_CONTEXT: u32 = 0x165;
const RH_ENDORSEMENT: [u8; 4] = [0x40, 0, 0, 0x0b];
const ALG_SHA256: [u8; 2] = [0, 0x0b];
/// An authorization area with an empty password.
const NO_PASSWORD: [u8; 13] = [0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0];
/// A `TPMT_PUBLIC` up to its unique field: a keyed hash with SHA-256; fixedTPM, fixedParent,
/// sensitiveDataOrigin, userWithAuth, noDA and sign; no policy; HMAC with SHA-256.
const TEMPLATE: [u8; 14] = [0, 8, 0, 0x0b, 0, 4, 4, 0x72, 0, 0, 0, 5, 0, 0x0b];
/// The response codes of warnings, such as `TPM_RC_RETRY` and `TPM_RC_TESTING`.
const WARNINGS: std::ops::Range<u32> = 0x900..0x980;
const ATTEMPTS: u32 = 5;

/// Why there is no key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TpmError {
    /// There is no TPM 2.0.
    #[error("no TPM 2.0 was found (check that it is enabled in the firmware settings)")]
    Absent,
    /// This user may not use it.
    #[error("this user may not use the TPM (on Linux, /dev/tpmrm0 usually needs the group tss)")]
    Forbidden,
    /// It refuses the commands, for example because its endorsement hierarchy has a password.
    #[error("the TPM refuses with code {0:#x} (its endorsement hierarchy must have no password)")]
    Refused(u32),
    /// It does not answer, or is busy.
    #[error("the TPM does not answer ({0})")]
    Failed(io::Error),
}

impl From<io::Error> for TpmError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Absent,
            io::ErrorKind::PermissionDenied => Self::Forbidden,
            _ => Self::Failed(error),
        }
    }
}

/// Why [`open`] fails.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another host or TPM, or a damaged file.
    #[error(transparent)]
    Seal(SealRefusal),
    /// The fingerprint matches, but the TPM cannot be asked.
    #[error("it is bound to a TPM, but {0}; nothing was changed")]
    Tpm(TpmError),
}

/// Opens a sealed container, and returns the TPM key if it is bound to one.
///
/// # Errors
/// See [`OpenError`].
pub fn open(
    sealed: &SealedContainer,
    traits: &Traits,
) -> Result<(Opened, Option<TpmKey>), OpenError> {
    let asked = sealed.needs_tpm().then(key).transpose();
    let tpm = asked.as_ref().ok().copied().flatten();
    match (sealed.open_bound(traits, tpm), asked) {
        (Ok(opened), _) => Ok((opened, tpm)),
        (Err(SealRefusal::OtherHost(other)), Err(error)) if other.lacks_only_tpm() => {
            Err(OpenError::Tpm(error))
        }
        (Err(refusal), _) => Err(OpenError::Seal(refusal)),
    }
}

/// The key of this machine's TPM.
///
/// # Errors
/// See [`TpmError`]. Errors are not cached.
pub fn key() -> Result<TpmKey, TpmError> {
    static KEY: OnceLock<[u8; 32]> = OnceLock::new();
    if let Some(key) = KEY.get() {
        return Ok(key);
    }
    let mut tpm = Tpm::open()?;
    let key = derive(&mut |command| tpm.submit(command))?;
    Ok(KEY.get_or_init(|| key))
}

type Submit<'a> = dyn FnMut(&[u8]) -> io::Result<Vec<u8>> + 'a;

fn derive(submit: &mut Submit<'_>) -> Result<[u8; 32], TpmError> {
    let label = sized(LABEL);
    let public = sized(&[&TEMPLATE[..], &label].concat());
    // No secret of ours, no outside information and no PCRs.
    let create: [&[u8]; 5] = [&RH_ENDORSEMENT, &NO_PASSWORD, &sized(&[0; 4]), &public, &[0; 6]];
    let handle: [u8; 4] = field(&call(submit, ST_SESSIONS, CC_CREATE_PRIMARY, &create)?, 0)?;
    let hmac = call(submit, ST_SESSIONS, CC_HMAC, &[&handle, &NO_PASSWORD, &label, &ALG_SHA256]);
    // The system also frees the handle when the connection closes.
    drop(call(submit, ST_NO_SESSIONS, CC_FLUSH_CONTEXT, &[&handle]));
    // After the sizes of the parameters and of the digest.
    field(&hmac?, 6)
}

/// Sends a command, and returns what follows the header of the response.
fn call(submit: &mut Submit<'_>, tag: u16, code: u32, body: &[&[u8]]) -> Result<Vec<u8>, TpmError> {
    let body = body.concat();
    let size = 10 + body.len() as u32;
    let command =
        [&tag.to_be_bytes()[..], &size.to_be_bytes(), &code.to_be_bytes(), &body].concat();
    for attempt in 0..ATTEMPTS {
        thread::sleep(Duration::from_millis(50) * attempt);
        let mut response = submit(&command)?;
        match u32::from_be_bytes(field(&response, 6)?) {
            0 => return Ok(response.split_off(10)),
            code if WARNINGS.contains(&code) => {}
            code => return Err(TpmError::Refused(code)),
        }
    }
    Err(TpmError::Failed(io::Error::other("it is busy")))
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat()
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], TpmError> {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk).copied();
    field.ok_or_else(|| TpmError::Failed(io::Error::other("its response is truncated")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Derives the key from a TPM that answers with these codes and bodies.
    fn answered(responses: &[(u32, &[u8])]) -> Result<[u8; 32], TpmError> {
        let mut responses = responses.iter();
        derive(&mut |_| {
            let (code, body) = responses.next().ok_or(io::ErrorKind::BrokenPipe)?;
            Ok([&[0; 6][..], &code.to_be_bytes(), body].concat())
        })
    }

    #[test]
    fn a_busy_tpm_is_asked_again() {
        let key = answered(&[(0x922, &[]), (0, &[1; 4]), (0x90a, &[]), (0, &[7; 43])]);
        assert_eq!(key.unwrap(), [7; 32]);
    }

    #[test]
    fn a_refusal_differs_from_a_failure() {
        assert!(matches!(answered(&[(0x9a2, &[])]), Err(TpmError::Refused(0x9a2))));
        assert!(matches!(answered(&[(0, &[1; 4]), (0, &[7; 20])]), Err(TpmError::Failed(_))));
        assert!(matches!(answered(&[]), Err(TpmError::Failed(_))));
    }
}
