//! `trine cluster backup`: everything that a restore needs, in one encrypted file.

pub(crate) mod contents;
mod output;
mod take;
pub(super) mod unpack;

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::doctor::single_server;
use admin::report::hex;
use clap::Args;
use common::dates::{show_date, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Existing};
use ledger::cluster::backup::Header;
use license::keyfile::PASSPHRASE_MIN;
use serde::Serialize;
use server::serve::{Keys, ServerDir};
use vendor::passphrase::{self, Typing};

use self::contents::Opened;
use self::output::{Series, Unfinished};
use self::take::Taking;
use super::Call;
use crate::sealed::{self, Key, Lock};

/// How long the leader may take to write its ledger down.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// The reason of a failure that has written a file.
const INCOMPLETE: &str = "BACKUP_INCOMPLETE";

/// Write an encrypted backup of the cluster
///
/// The backup holds the ledger, the usage history, the nodes' containers and the plan. The
/// last two are encrypted to the nodes' backup.recipients, which a plan sets: the file and
/// that key are enough to restore on new hosts. On a single server's own machine, this is
/// `trine serve backup`. If a part is missing, the command writes the rest and fails. The
/// cluster keeps serving during a backup.
///
/// With --verify, checks an existing backup completely, offline.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster backup today.backup --recipient cluster/backup.pub
  trine cluster backup /srv/backups --keep 14 --recipient backup.pub
  trine cluster backup --verify today.backup --identity backup.key
  trine cluster backup last.backup --from-data /var/lib/trine/node --recipient backup.pub")]
pub(crate) struct Backup {
    /// Backup file, or with --keep a directory
    file: PathBuf,
    /// Encrypt to this recipient: age1…, or a file of them. May be repeated
    #[arg(long, value_name = "AGE1|FILE", conflicts_with_all = ["passphrase", "passphrase_file"])]
    recipient: Vec<String>,
    /// Overwrite an existing backup
    #[arg(long)]
    force: bool,
    /// Write a dated file into the directory, then remove all but the latest COUNT
    #[arg(long, value_name = "COUNT", conflicts_with = "force", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// If the server is down or the file cannot be written, try again for so long
    #[arg(long, value_name = "DURATION", value_parser = common::dates::parse_short_duration, conflicts_with_all = ["verify", "from_data"])]
    retry_for: Option<Duration>,
    /// Leave out history, containers and plan
    #[arg(long)]
    ledger_only: bool,
    /// Succeed even if the backup lacks the containers, without which it restores no license
    #[arg(long, conflicts_with_all = ["verify", "from_data"])]
    without_containers: bool,
    /// Read the data directory of a stopped node instead of asking the cluster
    #[arg(long, value_name = "DIR", conflicts_with_all = ["keep", "ledger_only"])]
    from_data: Option<PathBuf>,
    /// Verify an existing backup offline
    #[arg(long, conflicts_with_all = ["recipient", "force", "keep", "ledger_only", "from_data"])]
    verify: bool,
    /// Also write the history and each node's decrypted container into this new directory
    #[arg(long, value_name = "DIR", requires = "verify")]
    unpack: Option<PathBuf>,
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
    /// Key of the containers and the plan in the backup, if it is not --identity
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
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
    included: Included,
    /// Old backups that --keep removed.
    removed: Vec<PathBuf>,
    /// The files that --unpack wrote.
    unpacked: Vec<PathBuf>,
}

/// What a backup holds besides the ledger.
#[derive(Debug, Default, Serialize)]
struct Included {
    /// Encrypted containers of nodes.
    containers: usize,
    plan: bool,
    history: bool,
    /// Whether something that a restore needs could not be read.
    incomplete: bool,
    warnings: Vec<String>,
    /// Whether so many nodes lack `backup.recipients` that another attempt would not help.
    #[serde(skip)]
    lacks_recipients: bool,
}

impl Included {
    /// Two containers are enough for every license.
    fn restores_licenses(&self) -> bool {
        self.containers >= 2
    }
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
    pub(super) fn read(&self, file: &Path) -> Result<Opened, Failure> {
        let opened = Opened::read(file, self.key()?)?;
        let found = hex(&opened.header.digest);
        if self.sha256.as_ref().is_some_and(|wanted| !wanted.eq_ignore_ascii_case(&found)) {
            let what =
                format!("{} is not the expected backup: its SHA-256 is {found}", file.display());
            return Err(Failure::refused("BACKUP_REFUSED", what));
        }
        Ok(opened)
    }

    pub(super) fn key(&self) -> Result<Key, Failure> {
        Ok(match &self.identity {
            Some(path) => Key::Identity(path.clone()),
            None => Key::Passphrase(self.find_passphrase(Typing::Once)?),
        })
    }

    /// The key of the containers and the plan.
    pub(super) fn recovery_key(&self) -> Option<Key> {
        self.recovery_key.clone().or_else(|| self.identity.clone()).map(Key::Identity)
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
        self.verify || self.from_data.is_some()
    }

    /// Verifies a backup, or takes one from a data directory.
    pub(crate) async fn run_offline(self, call: &Call) -> Result<Exit, Failure> {
        let Some(data) = &self.from_data else { return self.check(call) };
        let (existing, lock) = (Existing::forced(self.force), self.lock()?);
        files::must_be_new("backup", &self.file, existing)?;
        let part = Unfinished::create(&self.file)?;
        let mut taking = Taking::new(call, &lock, &part)?;
        let header = taking.disk(data).await?;
        let included = taking.finish()?;
        part.keep(&self.file, existing)?;
        let report = Report::of(&header, self.file, included);
        call.console.result(&report, |page| {
            page.line("The node's data is saved. It may lack the cluster's last changes.");
            report.show(page);
        })?;
        Ok(Exit::Done)
    }

    fn check(self, call: &Call) -> Result<Exit, Failure> {
        let opened = self.opening.read(&self.file)?;
        let (ledger, secrets) = (&opened.backup.ledger, &opened.secrets);
        let mut included = Included {
            containers: secrets.containers.len(),
            plan: secrets.plan.is_some(),
            history: opened.history.is_some(),
            ..Included::default()
        };
        let key = self.opening.recovery_key();
        match opened.containers(key.as_ref()) {
            Ok(found) => included.containers = found.count(),
            Err(failure) => {
                call.console.progress(format_args!("warning: {failure}"));
                included.warnings.push(failure.message().to_owned());
            }
        }
        included.containers += opened.keys.portable().unwrap_or(0);
        let mut report = Report::of(&opened.header, self.file, included);
        report.contents = Some(Contents {
            licenses: ledger.license_ids(None).count(),
            seats: ledger.live(),
            waiting: ledger.waiters(None).len(),
            tokens: ledger.bearer_tokens().len(),
        });
        if let Some(dir) = &self.unpack {
            report.unpacked = opened.unpack(dir, key.as_ref(), call.world.wall_time())?;
        }
        call.console.result(&report, |page| {
            page.line("The backup is valid: checksums, state hash and invariants verified");
            report.show(page);
        })?;
        Ok(Exit::Done)
    }

    /// If `target` is the single server in `server`, its keys precede the ledger.
    pub(crate) async fn run(
        self,
        call: &Call,
        target: Target,
        server: Option<&ServerDir>,
    ) -> Result<Exit, Failure> {
        let mut existing = Existing::forced(self.force || self.keep.is_some());
        files::must_be_new("backup", &self.file, existing)?;
        let (lock, began) = (self.lock()?, tokio::time::Instant::now());
        loop {
            match self.take(call, target.clone(), server, (&lock, existing)).await {
                Err(failure)
                    if matches!(failure.exit(), Exit::Unreachable | Exit::Failed)
                        && Some(began.elapsed()) < self.retry_for =>
                {
                    if failure.reason() == INCOMPLETE {
                        existing = Existing::Replace;
                    }
                    let seconds = (began.elapsed().as_secs() / 4).clamp(1, 600);
                    call.console.progress(format_args!("{failure}; trying again in {seconds} s"));
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                }
                ended => return ended,
            }
        }
    }

    async fn take(
        &self,
        call: &Call,
        target: Target,
        server: Option<&ServerDir>,
        (lock, existing): (&Lock, Existing),
    ) -> Result<Exit, Failure> {
        let connection = Connection::patient(target, ANSWER_MAX).await?;
        let status = connection.operator().status_without_licenses().await;
        let status = status.map_err(|error| connection.unread(&error))?;
        let keys = match server {
            Some(dir) if dir.started()?.cluster.as_ref() == Some(&status.cluster_id) => {
                dir.keys()?
            }
            _ => Keys::default(),
        };
        let series = self.keep.map(|_| Series::open(&self.file, &status.cluster_id)).transpose()?;
        let mut file = series.as_ref().map_or_else(|| self.file.clone(), Series::incomplete);

        let part = Unfinished::create(&file)?;
        let mut taking = Taking::new(call, lock, &part)?;
        let header = taking.ledger(&keys.encode()?, &connection).await?;
        if !self.ledger_only {
            taking.extras(&connection, &status).await?;
        }
        let mut included = taking.finish()?;
        included.containers += keys.portable().unwrap_or(0);
        let lacks_containers =
            !(included.restores_licenses() || self.without_containers || self.ledger_only);
        included.incomplete |= lacks_containers;
        if let Some(series) = series.as_ref().filter(|_| !included.incomplete) {
            file = series.name(header.taken);
        }
        part.keep(&file, existing)?;

        let mut report = Report::of(&header, file, included);
        if lacks_containers {
            return Err(report.lack_of_containers(single_server::address(&status).is_some()));
        }
        if report.included.incomplete {
            let why = report.included.warnings.join("; ");
            let what = format!("{} is incomplete: {why}", report.file.display());
            return Err(Failure::unreachable(INCOMPLETE, what)
                .next("see `trine cluster doctor`, and try again"));
        }
        if let Some((series, keep)) = series.zip(self.keep) {
            report.removed = series.prune(&report.file, keep)?;
        }
        if let Err(error) = connection.operator().record_backup(header.digest).await {
            let what = format!("the cluster did not record the backup: {error}");
            call.console.progress(format_args!("warning: {what}"));
            report.included.warnings.push(what);
        }
        call.console.result(&report, |page| {
            let (what, command) = if keys.portable().is_none() {
                ("cluster", "cluster")
            } else {
                ("server", "serve")
            };
            let opens = match lock {
                Lock::Passphrase(_) => "--passphrase",
                Lock::Recipients(_) => "--identity KEY",
            };
            let what = if report.included.restores_licenses() { what } else { "ledger" };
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
        if self.opening.recovery_key().is_some() {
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
    fn of(header: &Header, file: PathBuf, included: Included) -> Self {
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
            contents: None,
            included,
            removed: Vec::new(),
            unpacked: Vec::new(),
        }
    }

    /// A cause in the setup is a refusal, so that --retry-for does not hide it for hours.
    fn lack_of_containers(&self, is_single_server: bool) -> Failure {
        let (exit, remedy) = if is_single_server {
            (Exit::Refused, "run `trine serve backup` on the server, as root or as its user")
        } else if self.included.lacks_recipients {
            (Exit::Refused, "set backup.recipients on the nodes (docs/operate/backup.md)")
        } else {
            (Exit::Unreachable, "check that this machine reaches each node's client port")
        };
        let (file, count) = (self.file.display(), self.included.containers);
        let what = format!(
            "{file} holds the ledger, but restores no license: it has {count} of the 3 \
             containers, and a license needs 2"
        );
        Failure::refused(INCOMPLETE, what)
            .with_exit(exit)
            .next(format!("{remedy}; to accept such a backup, add --without-containers"))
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
        let Included { containers, plan, history, .. } = self.included;
        let answer = |is_in| if is_in { "yes" } else { "no" }.to_owned();
        let mut facts = vec![("usage history", answer(history))];
        if containers > 0 {
            facts.extend([("containers", format!("{containers} of 3")), ("plan", answer(plan))]);
        }
        for (label, paths) in [("removed", &self.removed), ("wrote", &self.unpacked)] {
            facts.extend(paths.iter().map(|path| (label, path.display().to_string())));
        }
        page.facts(&facts);
        if let Some(Contents { licenses, seats, waiting, tokens }) = &self.contents {
            page.facts(&[
                ("licenses", licenses.to_string()),
                ("seats held", seats.to_string()),
                ("waiting", waiting.to_string()),
                ("bearer tokens", tokens.to_string()),
            ]);
        }
        if !self.included.restores_licenses() {
            page.line(
                "To restore licenses, it needs containers from elsewhere: see docs/operate/backup.md",
            );
        }
    }
}

/// What a large backup tells a person on the way.
pub(super) fn tell_progress(call: &Call, before: u64, more: u64, of: u64) {
    const STEP: u64 = 64 << 20;
    if before / STEP != (before + more) / STEP {
        call.console.progress(format_args!("{} of {} MiB", (before + more) >> 20, of >> 20));
    }
}
