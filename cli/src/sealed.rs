//! Files sealed to an operator's key: the age format, which the `age` tool reads too.

#![expect(deprecated, reason = "backup keys are X25519 keys")]

use std::fs::File;
use std::io::{BufReader, Cursor, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use age::secrecy::{ExposeSecret, SecretString};
use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, scrypt, x25519};
use common::failure::Failure;
use common::files;
use zeroize::Zeroizing;

/// The variable that holds a backup's passphrase for scripts.
pub const PASSPHRASE: &str = "TRINE_BACKUP_PASSPHRASE";

/// scrypt with N = 2^18: 256 MiB and about a second, as the `age` tool chooses.
const WORK: u8 = 18;
/// The most that opening may cost: 1 GiB.
const WORK_MAX: u8 = 20;

/// Longest file of keys or recipients.
const KEYS_BYTES_MAX: u64 = 1 << 20;

/// Longest age header. It holds a full file of recipients, at 98 bytes for each.
const HEADER_BYTES_MAX: u64 = 2 * KEYS_BYTES_MAX;

/// What a file is sealed with.
pub enum Lock {
    /// To whoever holds one of the keys.
    Recipients(Vec<x25519::Recipient>),
    /// To whoever knows the passphrase.
    Passphrase(Zeroizing<String>),
}

/// What a file is opened with.
pub enum Key {
    /// A file of age identities.
    Identity(PathBuf),
    /// The passphrase.
    Passphrase(Zeroizing<String>),
}

/// A key pair, as its files hold it.
pub struct KeyPair {
    /// The secret: `AGE-SECRET-KEY-1…`.
    pub secret: Zeroizing<String>,
    /// What others seal to: `age1…`.
    pub recipient: String,
}

/// Draws a new key pair.
pub fn new_key() -> KeyPair {
    let identity = x25519::Identity::generate();
    KeyPair {
        secret: Zeroizing::new(identity.to_string().expose_secret().to_owned()),
        recipient: identity.to_public().to_string(),
    }
}

/// The recipients that were named: each `age1…`, or a file with one on each line.
pub fn recipients(named: &[String]) -> Result<Vec<x25519::Recipient>, Failure> {
    let mut recipients = Vec::new();
    for name in named {
        if let Ok(recipient) = x25519::Recipient::from_str(name) {
            recipients.push(recipient);
            continue;
        }
        let path = Path::new(name);
        let text = files::read_text("file of recipients", path, KEYS_BYTES_MAX)?;
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            recipients.push(x25519::Recipient::from_str(line).map_err(|_| {
                Failure::usage(format!("{name} contains a line that is not an age recipient"))
                    .next("a recipient begins with age1; `trine cluster backup-key` prints one")
            })?);
        }
    }
    Ok(recipients)
}

impl Lock {
    /// Seals what is written; [`StreamWriter::finish`] ends the file.
    pub fn seal<W: Write>(&self, output: W) -> Result<StreamWriter<W>, Failure> {
        let broken = |error: &dyn std::fmt::Display| {
            Failure::failed(format!("the backup cannot be encrypted: {error}"))
        };
        let encryptor = match self {
            Self::Recipients(recipients) => {
                let recipients = recipients.iter().map(|known| known as &dyn age::Recipient);
                Encryptor::with_recipients(recipients)
            }
            Self::Passphrase(passphrase) => {
                let mut recipient = scrypt::Recipient::new(secret(passphrase));
                recipient.set_work_factor(WORK);
                Encryptor::with_recipients(std::iter::once(&recipient as &dyn age::Recipient))
            }
        };
        let encryptor = encryptor.map_err(|error| broken(&error))?;
        encryptor.wrap_output(output).map_err(|error| broken(&error))
    }
}

impl Key {
    /// Opens a sealed file of at most `bytes_max`, whole.
    pub fn open(&self, path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        (self.stream(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes))
            .map_err(|error| unreadable_stream(path, error))?;
        if bytes.len() as u64 > bytes_max {
            let what = format!("{} is larger than {bytes_max} bytes", path.display());
            return Err(Failure::refused("BACKUP_REFUSED", what));
        }
        Ok(bytes)
    }

    /// Decrypts a file as it is read. Only its end shows that it is complete.
    pub(crate) fn stream(&self, path: &Path) -> Result<Box<dyn Read>, Failure> {
        let unreadable = |error| Failure::reading("backup", path, &error);
        let file = Arc::new(File::open(path).map_err(unreadable)?);
        let wrong = |error: DecryptError| refused(path, &error);
        // The age library puts no limit on a header, so it first sees only this much.
        let mut start = Vec::new();
        (&*file).take(HEADER_BYTES_MAX).read_to_end(&mut start).map_err(unreadable)?;
        let is_scrypt = Decryptor::new_buffered(&start[..]).map_err(wrong)?.is_scrypt();
        let decrypt = |identities: Vec<Box<dyn age::Identity>>| {
            Decryptor::new_buffered(Cursor::new(start.clone()).chain(BufReader::new(file.clone())))?
                .decrypt(identities.iter().map(|identity| &**identity as &dyn age::Identity))
        };
        let opened = match (decrypt(self.identities(is_scrypt)?), self) {
            // Version 0.1.0 took a passphrase file's byte order mark as part of the passphrase.
            (Err(DecryptError::DecryptionFailed), Self::Passphrase(passphrase)) => {
                let marked = Self::Passphrase([input::BOM, passphrase.as_str()].concat().into());
                decrypt(marked.identities(is_scrypt)?)
            }
            (result, _) => result,
        };
        Ok(Box::new(opened.map_err(wrong)?))
    }

    /// Decrypts what a node or a plan encrypted to a backup key. `None` if it is not this key.
    pub(crate) fn decrypt(&self, bytes: &[u8]) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
        let identities = self.identities(false)?;
        let decrypt = || {
            let identities = identities.iter().map(|identity| &**identity as &dyn age::Identity);
            let mut stream = Decryptor::new_buffered(bytes).ok()?.decrypt(identities).ok()?;
            let mut plain = Zeroizing::new(Vec::new());
            stream.read_to_end(&mut plain).ok().map(|_| plain)
        };
        Ok(decrypt())
    }

    fn identities(&self, is_scrypt: bool) -> Result<Vec<Box<dyn age::Identity>>, Failure> {
        match self {
            Self::Identity(_) if is_scrypt => {
                Err(Failure::usage("the backup is encrypted with a passphrase, not to a key")
                    .next(format!("give --passphrase, or set {PASSPHRASE}")))
            }
            Self::Passphrase(_) if !is_scrypt => {
                Err(Failure::usage("the backup is encrypted to a key, not with a passphrase")
                    .next("give --identity FILE, the key that `trine cluster backup-key` made"))
            }
            Self::Identity(path) => {
                let bytes = Zeroizing::new(files::read_raw("key", path, KEYS_BYTES_MAX)?);
                let bytes = Zeroizing::new(input::to_utf8(&bytes).into_owned());
                let no_key = || {
                    Failure::usage(format!("{} contains no age identity", path.display()))
                        .next("an identity begins with AGE-SECRET-KEY-1")
                };
                let text = std::str::from_utf8(&bytes).map_err(|_| no_key())?;
                let lines = text.lines().map(str::trim);
                let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
                let identities = lines
                    // Bech32 has no case, but the library takes only capitals.
                    .map(|line| Zeroizing::new(line.to_ascii_uppercase()))
                    .map(|line| x25519::Identity::from_str(&line).map_err(|_| no_key()))
                    .map(|parsed| parsed.map(|known| Box::new(known) as Box<dyn age::Identity>))
                    .collect::<Result<Vec<_>, _>>()?;
                if identities.is_empty() { Err(no_key()) } else { Ok(identities) }
            }
            Self::Passphrase(passphrase) => {
                let mut identity = scrypt::Identity::new(secret(passphrase));
                identity.set_max_work_factor(WORK_MAX);
                Ok(vec![Box::new(identity)])
            }
        }
    }
}

fn secret(text: &Zeroizing<String>) -> SecretString {
    SecretString::from(text.as_str().to_owned())
}

/// The failure of a read from [`Key::stream`].
pub(crate) fn unreadable_stream(path: &Path, error: std::io::Error) -> Failure {
    refused(path, &DecryptError::Io(error))
}

fn refused(path: &Path, error: &DecryptError) -> Failure {
    let name = path.display();
    let damaged = "it is truncated or was altered; use another backup";
    let why = match error {
        DecryptError::NoMatchingKeys | DecryptError::KeyDecryptionFailed => {
            return Failure::refused("WRONG_KEY", format!("{name} is encrypted to another key"))
                .next("use the key that matches the backup's recipient");
        }
        DecryptError::DecryptionFailed => {
            return Failure::refused("WRONG_KEY", format!("{name} cannot be decrypted"))
                .next(format!("the passphrase is wrong, or {damaged}"));
        }
        DecryptError::UnknownFormat => "it is not an age file",
        DecryptError::ExcessiveWork { .. } => "its passphrase work factor is too high",
        _ => damaged,
    };
    Failure::refused("BACKUP_REFUSED", format!("{name} cannot be opened: {why}"))
}
