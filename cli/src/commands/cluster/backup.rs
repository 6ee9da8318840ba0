//! `trine cluster backup`: the ledger in a file, sealed to the operator.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{BufWriter, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::report::hex;
use clap::Args;
use common::dates::{show_date, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Existing};
use ledger::backup::{Backup as Read, Front, HEADER_BYTES_MAX, Header};
use ledger::limits::RESTORE_BYTES_MAX;
use license::keyfile::PASSPHRASE_MIN;
use serde::Serialize;
use server::serve::Keys;
use sha2::{Digest, Sha256};
use trine_client::Operator;

use super::Call;
use crate::passphrase::{self, Typing};
use crate::sealed::{self, Key, Lock};

/// Every byte of a backup, and a little more.
const FILE_BYTES_MAX: u64 = RESTORE_BYTES_MAX + (HEADER_BYTES_MAX + Keys::BYTES_MAX) as u64 + 64;

/// How long the leader may take to write its ledger down.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// How long nothing may come of a backup that is on its way.
const CHUNK_MAX: Duration = Duration::from_secs(30);

/// Write an encrypted backup of the ledger
///
/// The backup contains licenses, leases, queues, bearer token digests and trust roots.
/// Each share stays encrypted to its node's container. The backup contains no private
/// keys, so also keep each node's container file, certificate and key, the cluster CA
/// and the vendor's license files. The cluster keeps serving during a backup.
///
/// With --verify, checks an existing backup completely, offline.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster backup-key -o backup.key > backup.pub
  trine cluster backup today.backup --recipient backup.pub
  trine cluster backup --verify today.backup --identity backup.key
  trine cluster backup today.backup --passphrase-file secret.txt")]
pub(crate) struct Backup {
    /// Backup file
    file: PathBuf,
    /// Encrypt to this recipient: age1…, or a file of them. May be repeated
    #[arg(long, value_name = "AGE1|FILE", conflicts_with_all = ["passphrase", "passphrase_file"])]
    recipient: Vec<String>,
    /// Overwrite an existing backup
    #[arg(long)]
    force: bool,
    /// Verify an existing backup offline
    #[arg(long, conflicts_with_all = ["recipient", "force"])]
    verify: bool,
    #[command(flatten)]
    opening: Opening,
}

/// How a sealed backup is opened.
#[derive(Debug, Args)]
pub(super) struct Opening {
    /// Decryption key from `trine cluster backup-key`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["passphrase", "passphrase_file"])]
    identity: Option<PathBuf>,
    /// Use a passphrase and prompt for it [env: TRINE_BACKUP_PASSPHRASE]
    #[arg(long)]
    passphrase: bool,
    /// Read the passphrase from this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Require this SHA-256, as printed when the backup was taken
    ///
    /// Encryption does not prove origin: anyone who knows the recipient can encrypt a
    /// forged backup to it.
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
}

/// `trine cluster backup --json`
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The file.
    file: PathBuf,
    /// 32 hexadecimal digits.
    cluster: String,
    /// The restore epoch that it is of.
    epoch: u64,
    /// The last log entry in it.
    index: u64,
    /// Cluster time there.
    cluster_time_ms: u64,
    /// When it was taken, by that node's clock, RFC 3339.
    taken: String,
    /// The build that took it.
    version: String,
    /// The ledger's length.
    bytes: u64,
    /// The ledger's SHA-256, hexadecimal.
    sha256: String,
    /// The hash of the ledger's state.
    state_hash: String,
    /// What is in it; null until it was opened with --verify.
    contents: Option<Contents>,
}

/// What a backup holds.
#[derive(Debug, Serialize)]
pub(super) struct Contents {
    /// Licenses.
    licenses: usize,
    /// Seats held.
    seats: u64,
    /// Requests in queues.
    waiting: usize,
    /// Bearer tokens.
    tokens: usize,
}

impl Opening {
    /// Reads and checks a whole backup.
    pub(super) fn read(&self, file: &Path) -> Result<(Read, Keys), Failure> {
        let key = match &self.identity {
            Some(path) => Key::Identity(path.clone()),
            None => Key::Passphrase(self.find_passphrase(Typing::Once)?),
        };
        let mut bytes = key.open(file, FILE_BYTES_MAX)?;
        let keys = Keys::take_from(&mut bytes)?;
        let read = Read::decode(bytes).map_err(|error| {
            let what = format!("{} was decrypted but failed verification: {error}", file.display());
            Failure::refused("BACKUP_REFUSED", what)
        })?;
        let found = hex(&read.header.digest);
        match &self.sha256 {
            Some(wanted) if !wanted.eq_ignore_ascii_case(&found) => {
                let what = format!(
                    "{} is not the expected backup: its SHA-256 is {found}",
                    file.display()
                );
                Err(Failure::refused("BACKUP_REFUSED", what))
            }
            _ => Ok((read, keys)),
        }
    }

    fn find_passphrase(&self, typing: Typing) -> Result<zeroize::Zeroizing<String>, Failure> {
        let file = self.passphrase_file.as_deref();
        let is_set = admin::context::environment(sealed::PASSPHRASE).is_some();
        if !self.passphrase && file.is_none() && !is_set {
            return Err(Failure::usage("no key or passphrase is specified for the backup").next(
                "give --identity FILE or --passphrase; to take a backup, --recipient or --passphrase",
            ));
        }
        passphrase::find_in(sealed::PASSPHRASE, file, typing)
    }
}

impl Backup {
    /// Whether nobody is to be asked.
    pub(crate) fn is_offline(&self) -> bool {
        self.verify
    }

    /// Checks a backup to the last byte.
    pub(crate) fn check(self, call: &Call) -> Result<Exit, Failure> {
        let (read, _) = self.opening.read(&self.file)?;
        let contents = Contents {
            licenses: read.ledger.license_ids(None).count(),
            seats: read.ledger.live(),
            waiting: read.ledger.waiters(None).len(),
            tokens: read.ledger.bearer_tokens().len(),
        };
        let report = Report::of(&read.header, self.file, Some(contents));
        call.console.result(&report, |page| {
            page.line("The backup is valid: checksums, state hash and invariants verified");
            report.show(page);
        })?;
        Ok(Exit::Done)
    }

    /// Writes `keys` in front of the ledger: a single server's encoded [`Keys`], or nothing.
    pub(crate) async fn run(
        self,
        call: &Call,
        target: Target,
        keys: &[u8],
    ) -> Result<Exit, Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new("backup", &self.file, existing)?;
        let lock = self.lock()?;
        let opens = match &lock {
            Lock::Passphrase(_) => "--passphrase",
            Lock::Recipients(_) => "--identity KEY",
        };
        let connection = Connection::patient(target, ANSWER_MAX).await?;
        let part = Unfinished::create(&self.file)?;
        let header = match part.fill(&lock, keys, &connection, call).await {
            Ok(header) => header,
            Err(failure) => {
                part.discard();
                return Err(failure);
            }
        };
        part.keep(existing)?;
        let report = Report::of(&header, self.file, None);
        call.console.result(&report, |page| {
            let (what, command) =
                if keys.is_empty() { ("cluster", "cluster") } else { ("server", "serve") };
            page.line(format_args!("The {what} is backed up"));
            report.show(page);
            page.line(format_args!(
                "Next: trine {command} backup --verify {} {opens}",
                report.file.display()
            ));
        })?;
        Ok(Exit::Done)
    }

    fn lock(&self) -> Result<Lock, Failure> {
        if self.opening.sha256.is_some() {
            return Err(Failure::usage("--sha256 applies only to an existing backup")
                .next("leave it out, or add --verify"));
        }
        if self.opening.identity.is_some() {
            return Err(Failure::usage("taking a backup needs a recipient, not a secret key")
                .next("give --recipient, which `trine cluster backup-key` printed"));
        }
        let recipients = sealed::recipients(&self.recipient)?;
        if !recipients.is_empty() {
            return Ok(Lock::Recipients(recipients));
        }
        let passphrase = self.opening.find_passphrase(Typing::Twice)?;
        // One that is empty because a secret was not mounted would seal nothing.
        if passphrase.len() < PASSPHRASE_MIN {
            let what = format!("the passphrase has {} bytes", passphrase.len());
            return Err(Failure::usage(what).next(format!("give at least {PASSPHRASE_MIN}")));
        }
        Ok(Lock::Passphrase(passphrase))
    }
}

impl Report {
    fn of(header: &Header, file: PathBuf, contents: Option<Contents>) -> Self {
        Self {
            file,
            cluster: header.cluster.to_string(),
            epoch: header.epoch,
            index: header.index,
            cluster_time_ms: header.clock.0,
            taken: show_date(header.taken),
            version: header.version.clone(),
            bytes: header.bytes,
            sha256: hex(&header.digest),
            state_hash: hex(&header.state_hash),
            contents,
        }
    }

    fn show(&self, page: &mut admin::terminal::Page) {
        page.facts(&[
            ("file", self.file.display().to_string()),
            ("cluster", self.cluster.clone()),
            ("taken", format!("{} by trine {}", self.taken, self.version)),
            ("up to", format!("log entry {} of epoch {}", self.index, self.epoch)),
            ("cluster time", show_millis(self.cluster_time_ms)),
            ("ledger", format!("{} bytes, SHA-256 {}", self.bytes, self.sha256)),
        ]);
        if let Some(Contents { licenses, seats, waiting, tokens }) = &self.contents {
            page.facts(&[
                ("licenses", licenses.to_string()),
                ("seats held", seats.to_string()),
                ("waiting", waiting.to_string()),
                ("bearer tokens", tokens.to_string()),
            ]);
        }
    }
}

/// A backup on its way to its file, under another name until it is whole.
struct Unfinished<'a> {
    whole: &'a Path,
    part: PathBuf,
    file: File,
}

impl<'a> Unfinished<'a> {
    fn create(whole: &'a Path) -> Result<Self, Failure> {
        let mut name = whole.as_os_str().to_owned();
        name.push(".part");
        let part = PathBuf::from(name);
        let unwritten = |error: std::io::Error| Failure::writing("backup", &part, &error);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&part).map_err(unwritten)?;
        let is_ours = match file.try_lock() {
            Ok(()) => {
                // The backup that it was may have become whole since it was opened.
                let there = fs::metadata(&part).map(|there| there.ino()).ok();
                there == file.metadata().map(|ours| ours.ino()).ok()
            }
            Err(TryLockError::WouldBlock) => false,
            // Some network file systems know no locks.
            Err(TryLockError::Error(_)) => true,
        };
        if !is_ours {
            let what = format!("another backup is being written to {}", whole.display());
            return Err(Failure::refused("BACKUP_UNDER_WAY", what)
                .next("wait until it is done, or name another file"));
        }
        // What an interrupted backup left is of no use.
        file.set_len(0).map_err(unwritten)?;
        Ok(Self { whole, part, file })
    }

    /// Streams the backup through, sealing and checking it on the way.
    async fn fill(
        &self,
        lock: &Lock,
        keys: &[u8],
        connection: &Connection,
        call: &Call,
    ) -> Result<Header, Failure> {
        let unwritten = |error: std::io::Error| Failure::writing("backup", &self.part, &error);
        let operator: Operator = connection.operator();
        let mut chunks = operator.backup().await.map_err(|error| connection.failed(&error))?;
        let mut output = lock.seal(BufWriter::new(&self.file))?;
        output.write_all(keys).map_err(unwritten)?;
        let mut front: Option<Front> = None;
        let (mut checksum, mut arrived) = (Sha256::new(), 0_u64);
        loop {
            let next = tokio::time::timeout(CHUNK_MAX, chunks.message()).await;
            let next = next.map_err(|_| broken_off("timed out waiting for data"))?;
            let Some(chunk) = next.map_err(|status| broken_off(status.message()))? else { break };
            output.write_all(&chunk.bytes).map_err(unwritten)?;
            let Some(front) = &front else {
                front = Some(
                    Front::decode(&chunk.bytes).map_err(|error| broken_off(&error.to_string()))?,
                );
                continue;
            };
            checksum.update(&chunk.bytes);
            tell_progress(call, arrived, chunk.bytes.len() as u64, front.header.bytes);
            arrived += chunk.bytes.len() as u64;
        }
        let header =
            front.map(|front| front.header).ok_or_else(|| broken_off("no data was received"))?;
        if arrived != header.bytes || checksum.finalize()[..] != header.digest {
            return Err(broken_off(
                "the data received does not match the expected size or checksum",
            ));
        }
        let mut buffer = output.finish().map_err(unwritten)?;
        buffer.flush().map_err(unwritten)?;
        drop(buffer);
        self.file.sync_all().map_err(unwritten)?;
        Ok(header)
    }

    fn keep(self, existing: Existing) -> Result<(), Failure> {
        let unwritten = |error: std::io::Error| Failure::writing("backup", self.whole, &error);
        files::must_be_new("backup", self.whole, existing)?;
        fs::rename(&self.part, self.whole).map_err(unwritten)?;
        let directory = self.whole.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = File::open(directory.unwrap_or(Path::new(".")));
        directory.and_then(|directory| directory.sync_all()).map_err(unwritten)
    }

    fn discard(self) {
        // The first failure is the one to tell.
        let _ = fs::remove_file(&self.part);
    }
}

/// What a large backup tells a person on the way.
pub(super) fn tell_progress(call: &Call, before: u64, more: u64, of: u64) {
    const STEP: u64 = 64 << 20;
    if before / STEP != (before + more) / STEP {
        call.console.progress(format_args!("{} of {} MiB", (before + more) >> 20, of >> 20));
    }
}

fn broken_off(why: &str) -> Failure {
    Failure::unreachable("NO_ANSWER", format!("the backup was interrupted: {why}"))
        .next("nothing was written; try again, and see `trine cluster status`")
}
