//! `trine cluster restore`: a cluster formed anew from a backup.

mod history;
mod planned;
pub(crate) mod rehearsal;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::{Purpose, Target};
use admin::summary;
use admin::terminal::Tone;
use clap::{ArgGroup, Args};
use common::dates::{parse_duration, show_date, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ledger::cluster::backup::{Backup, Front, HEADER_BYTES_MAX};
use ledger::cluster::membership::Charter;
use ledger::level::Level;
use ledger::time::Ttl;
use license::container::ContainerSerial;
use license::enrollment::EnrollmentRequest;
use license::product::WallTime;
use serde::Serialize;
use trine_client::{CallError, Endpoint, Outcome, Reason};
use wire::v1;

use super::backup::contents::Opened;
use super::backup::{Opening, tell_progress};
use super::freezes::Freezes;
use super::{Call, nodes};

/// How long one answer may take: three containers are asked for, a leader elected.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// How long the nodes may take to put a large backup in force.
const FINISH_MAX: Duration = Duration::from_secs(600);

/// Parts on their way at once.
const PARTS_AT_ONCE: usize = 8;

/// Restore a cluster from a backup after losing two or three nodes
///
/// Stop all old nodes first. With --dir, this writes a bundle for each host, waits until
/// you have installed them, and restores. Without it, three empty nodes must be up and
/// enrolled, each with its old container if you have it. If one container is lost,
/// licenses serve with the other two. If more are lost, the vendor must reissue them.
///
/// The cluster keeps its identity and starts a new epoch. Licenses, holders, queues and
/// bearer tokens return to their state in the backup. Seats granted after the backup
/// may still be in use, so each product's grants are frozen for as long as its longest recent
/// lease or minimum TTL, and until a minute after applications first reach the cluster. Running
/// programs keep their seats, and paused ones go before new ones.
/// Without --quiet, you are asked to confirm. `trine cluster end-freeze` ends the freeze.
///
/// Never restore a single node of a running cluster; use `trine cluster replace`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("unpacks").args(["dir", "rehearse"]).multiple(true)))]
#[command(after_help = "\
Examples:
  trine cluster restore today.backup --identity backup.key --rehearse
  trine cluster restore today.backup --identity backup.key --dir cluster --nodes m1,m2,m3
  trine --host node1,node2,node3 cluster restore today.backup --identity backup.key --quiet 10m

If interrupted, run the same command again to resume or to see the result.")]
pub(super) struct RestoreCluster {
    #[command(flatten)]
    pub(super) restore: Restore,
    #[command(flatten)]
    planned: planned::Planned,
}

impl RestoreCluster {
    pub(super) fn rehearse(&self, call: &Call) -> Result<Exit, Failure> {
        rehearsal::of_cluster(&self.restore, &self.planned, call)
    }

    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let Self { restore, planned } = self;
        let restored = match &planned.dir {
            Some(dir) => planned.run(dir, &restore, call).await?,
            None => {
                let target = Target::resolve(&call.global, Purpose::Operator)?;
                restore.apply(call, target, &restore.read(call)?).await?
            }
        };
        call.console.result(&restored, |page| restored.show(page))?;
        Ok(Exit::Done)
    }
}

// The flags that a cluster and a single server have in common.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Backup file
    file: PathBuf,
    /// Restore into memory only, and report which licenses would serve
    ///
    /// This is safe while production runs: it contacts no server, opens no port and changes no
    /// file. It exits with 3 if a license would be lost, or none would serve.
    #[arg(long)]
    pub(crate) rehearse: bool,
    /// Freeze all grants for this long; less than the longest lease in use can grant a seat twice
    /// [default: each product's longest recent lease or minimum TTL]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    quiet: Option<Duration>,
    /// Accept the default grant freeze without confirmation
    #[arg(long)]
    yes: bool,
    /// New restore epoch, for when the nodes' clocks are wrong; must be far above all earlier
    /// epochs
    #[arg(long)]
    epoch: Option<u64>,
    #[command(flatten)]
    opening: Opening,
}

/// `trine cluster restore --json`
#[derive(Debug, Serialize)]
pub(crate) struct Restored {
    /// 32 hexadecimal digits; the same as before.
    cluster: String,
    /// The new restore epoch.
    epoch: u64,
    /// When the backup was taken, RFC 3339.
    taken: String,
    /// What is left of the longest grant freeze, in milliseconds of cluster time.
    quiet_ms: u64,
    /// The same for each product, if the products differ; else empty.
    freeze_ms: Freezes,
    /// Seats held when the backup was taken, which their holders may renew.
    seats: u64,
    /// Licenses of which two shares at least are in these nodes' containers.
    licenses: Vec<String>,
    /// Those of them that have two: the third can be made again.
    with_two_shares: Vec<String>,
    /// Licenses that the vendor must issue anew, because their shares are not.
    to_reissue: Vec<String>,
    /// Bearer tokens that work, those that were revoked after the backup too.
    tokens: Vec<Token>,
    /// Whether it was restored from this very backup before, and nothing was done now.
    already: bool,
    /// Whether the usage history from before the backup is restored.
    history: bool,
}

#[derive(Debug, Serialize)]
struct Token {
    /// The application.
    name: String,
    /// RFC 3339.
    expires: String,
}

impl Restore {
    /// Checks the flags and the backup, and has the grant freeze confirmed.
    pub(crate) fn read(&self, call: &Call) -> Result<Opened, Failure> {
        let longest = Duration::from_millis(Ttl::MILLIS_MAX);
        if self.quiet.is_some_and(|quiet| quiet > longest) {
            return Err(Failure::usage("--quiet is longer than the longest TTL, 24h")
                .next("give 24h or less, or leave it out"));
        }
        let opened = self.opening.read(&self.file)?;
        if self.quiet.is_none() && !self.yes && !self.rehearse {
            confirm(call, &opened.backup)?;
        }
        Ok(opened)
    }

    pub(crate) async fn apply(
        &self,
        call: &Call,
        mut target: Target,
        opened: &Opened,
    ) -> Result<Restored, Failure> {
        // Balancers lead to whoever leads, and nobody does yet.
        target.hosts = nodes(&target, call);
        self.apply_over(call, &Connection::patient(target, ANSWER_MAX).await?, opened).await
    }

    async fn apply_over(
        &self,
        call: &Call,
        connection: &Connection,
        opened: &Opened,
    ) -> Result<Restored, Failure> {
        let backup = &opened.backup;
        let history = opened.history.as_ref().filter(|_| backup.ledger.level() >= Level::THREE);
        check_containers(connection, opened.charter()).await?;
        let request = self.request(backup);
        let already = match begin(connection, request).await {
            Ok(begun) => {
                hand_over(connection, call, backup, &begun).await?;
                if let Some(reach) = history {
                    history::send(connection, call, opened, reach).await?;
                }
                finish(connection, backup.header.digest).await?;
                false
            }
            // Interrupted after its end: what it would have said is said now.
            Err(refused)
                if refused.reason() == Reason::RestoreRefused.as_str()
                    && is_restored(connection, backup).await =>
            {
                true
            }
            Err(failure) => return Err(failure),
        };
        let afterwards = |failure: Failure| failure.after("the cluster is restored");
        let mut freeze_ms = Freezes::default();
        if self.quiet.is_none() && !self.rehearse && !backup.ledger.shorter_freezes_ms().is_empty()
        {
            let narrowed = connection.operator().narrow_freeze().await;
            narrowed.map_err(|error| {
                afterwards(connection.failed(&error)).next("run the same command again")
            })?;
            freeze_ms = Freezes::read(connection).await;
        }
        if let Some(reach) = history {
            history::wait(connection, reach).await.map_err(afterwards)?;
        } else if opened.history.is_some() {
            call.console.progress(
                "warning: below feature level 3 the usage history is not restored; write it to a \
                 file with `trine cluster backup --verify FILE --unpack DIR`",
            );
        }
        let restored = self.restored(connection, backup).await.map_err(afterwards)?;
        Ok(Restored { already, freeze_ms, history: history.is_some(), ..restored })
    }

    fn request(&self, backup: &Backup) -> v1::BeginRestoreRequest {
        let quiet_ms = match self.quiet {
            _ if self.rehearse => Ttl::MILLIS_MAX,
            Some(quiet) => u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX),
            None => backup.ledger.default_freeze_ms(),
        };
        v1::BeginRestoreRequest { front: backup.header.encode(), quiet_ms, epoch: self.epoch }
    }

    async fn restored(
        &self,
        connection: &Connection,
        backup: &Backup,
    ) -> Result<Restored, Failure> {
        let operator = connection.operator();
        let status = operator.status_without_licenses().await;
        let status = status.map_err(|error| connection.unread(&error))?;
        let tokens = operator.list_tokens().await.map_err(|error| connection.unread(&error))?;
        let containers: BTreeSet<String> =
            status.nodes.into_iter().map(|node| node.container).collect();
        let (mut licenses, mut with_two_shares, mut to_reissue) = (vec![], vec![], vec![]);
        for license in backup.ledger.license_ids(None) {
            let comes_back = comes_back(&backup.ledger.share_containers(license), &containers);
            let serves = comes_back != ComesBack::Not;
            if serves { &mut licenses } else { &mut to_reissue }.push(license.to_string());
            if comes_back == ComesBack::WithTwoShares {
                with_two_shares.push(license.to_string());
            }
        }
        let token = |token: v1::list_tokens_reply::Token| Token {
            name: token.subject,
            expires: show_date(WallTime(token.expires_ms)),
        };
        Ok(Restored {
            cluster: backup.header.cluster.to_string(),
            epoch: status.as_of.map_or(0, |as_of| as_of.epoch),
            taken: show_date(backup.header.taken),
            quiet_ms: status.quiet_ms.unwrap_or(0),
            freeze_ms: Freezes::default(),
            seats: backup.ledger.live(),
            licenses,
            with_two_shares,
            to_reissue,
            tokens: tokens.tokens.into_iter().map(token).collect(),
            already: false,
            history: false,
        })
    }
}

/// The freeze can last a day, which must not come as a surprise.
fn confirm(call: &Call, backup: &Backup) -> Result<(), Failure> {
    let shorter = backup.ledger.shorter_freezes_ms();
    let shorter = match Freezes::from_iter(shorter.iter().map(|(it, ms)| (it.to_string(), *ms))) {
        none if none.is_empty() => String::new(),
        some => format!(" (less for {some})"),
    };
    let question = format!(
        "the cluster will be restored as of {} and will start no program for {} of cluster time{shorter}, because seats granted after the backup may still be in use (releases and renewals of unexpired leases work).\nContinue?",
        show_date(backup.header.taken),
        show_millis(backup.ledger.default_freeze_ms())
    );
    call.console.confirm(
        &question,
        "add --yes to confirm, or --quiet with the longest TTL that any application asks for",
    )
}

/// How a license comes back from a backup. Best last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ComesBack {
    /// Fewer than two of its shares may sign.
    Not,
    /// Two may, and the third is in a container that is lost: it can be made again.
    WithTwoShares,
    /// As it was: nothing is lost that served.
    AsItWas,
}

/// How a license with these places comes back into these containers, by the
/// edition that does best. A withdrawn share does not serve and makes no other.
fn comes_back(editions: &[[(ContainerSerial, bool); 3]], here: &BTreeSet<String>) -> ComesBack {
    let judge = |places: &[(ContainerSerial, bool); 3]| {
        let is_here = |place: &ContainerSerial| here.contains(&place.to_string());
        let serving = places.iter().filter(|(place, withdrawn)| !withdrawn && is_here(place));
        let is_whole = places.iter().all(|(place, withdrawn)| *withdrawn || is_here(place));
        match (serving.count(), is_whole) {
            (..2, _) => ComesBack::Not,
            (_, false) => ComesBack::WithTwoShares,
            (_, true) => ComesBack::AsItWas,
        }
    };
    editions.iter().map(judge).max().unwrap_or(ComesBack::Not)
}

/// Refuses new containers whose activation id differs from that of one from the backup, as it
/// does after a CA rotation. The nodes cannot tell which is which.
async fn check_containers(connection: &Connection, charter: &Charter) -> Result<(), Failure> {
    let ask = async |host: &Endpoint| {
        let reply = connection.operator().at(host.clone()).enrollment().await.ok()?;
        EnrollmentRequest::decode(&reply.request).ok()
    };
    let shown = join_all(connection.target.hosts.iter().map(ask)).await;
    let (old, new): (Vec<_>, Vec<_>) =
        shown.into_iter().flatten().partition(|it| it.container().act() == charter.act);
    if old.is_empty() || new.is_empty() {
        return Ok(());
    }
    let [old, new] = [old, new]
        .map(|all| all.iter().map(|it| it.node().to_string()).collect::<Vec<_>>().join(" and "));
    let message = format!("the activation id of {new} differs from the backup's");
    Err(Failure::refused(Reason::RestoreRefused.as_str(), message).next(format!(
        "leave {old} unchanged; start {new} with an empty data directory and `act = {}` in the \
         configuration, enroll again, and repeat this",
        charter.act.0
    )))
}

/// Asks the first node that is there. Asking again is harmless, so a node that
/// did not answer may be followed by another.
async fn begin(
    connection: &Connection,
    request: v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreReply, Failure> {
    debug_assert!(request.front.len() <= HEADER_BYTES_MAX + 64, "{}", request.front.len());
    debug_assert!(Front::decode(&request.front).is_ok(), "it was encoded a moment ago");
    let mut answer = Failure::usage("no node is specified; list the nodes with --host");
    let hosts: Vec<Endpoint> = connection.target.hosts.clone();
    for node in hosts {
        match connection.operator().at(node).begin_restore(request.clone()).await {
            Ok(begun) => return Ok(begun),
            Err(error) => {
                let is_absent = error.failure().reason == Reason::Unreachable;
                answer = connection.failed(&error);
                if !is_absent {
                    break;
                }
            }
        }
    }
    Err(answer)
}

/// Whether the cluster is formed because it was restored from this very backup:
/// ending that once more changes nothing.
///
/// Asked only of a cluster that is formed, which has a status. Of one that is not, it would
/// put in force what an earlier command had handed over, on terms that this one does not have.
async fn is_restored(connection: &Connection, backup: &Backup) -> bool {
    connection.operator().status_without_licenses().await.is_ok()
        && connection.operator().finish_restore(backup.header.digest).await.is_ok()
}

async fn hand_over(
    connection: &Connection,
    call: &Call,
    backup: &Backup,
    begun: &v1::BeginRestoreReply,
) -> Result<(), Failure> {
    let part_bytes = begun.part_bytes as usize;
    if part_bytes == 0 || backup.snapshot.len().div_ceil(part_bytes) != begun.parts as usize {
        return Err(Failure::failed(
            "the node and this version of trine split the backup into different chunks",
        )
        .next("restore with the same version of trine as the nodes run"));
    }
    let operator = connection.operator();
    let next = begun.next_part as usize;
    let parts = (0..).zip(backup.snapshot.chunks(part_bytes)).skip(next);
    let sent = parts.map(|(number, bytes)| {
        let backup = backup.header.digest.to_vec();
        let part = v1::RestorePartRequest { backup, number, bytes: bytes.to_vec() };
        let operator = &operator;
        async move { operator.restore_part(part).await.map(|()| bytes.len() as u64) }
    });
    let all = backup.header.bytes;
    let before = (next * part_bytes) as u64;
    stream::iter(sent)
        .buffered(PARTS_AT_ONCE)
        .try_fold(before, |before, bytes| async move {
            tell_progress(call, before, bytes, all);
            Ok(before + bytes)
        })
        .await
        .map(drop)
        .map_err(|error| connection.failed(&error).next("run the same command again to resume"))
}

/// Large backups take the nodes longer to read than a call may take: the
/// question is asked until the answer is known.
async fn finish(connection: &Connection, backup: [u8; 32]) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + FINISH_MAX;
    loop {
        let error = match connection.operator().finish_restore(backup).await {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        let is_decided = matches!(
            &error,
            CallError::Refused(what) | CallError::NotDone(what) if what.outcome == Outcome::Refused
        );
        if is_decided || tokio::time::Instant::now() >= deadline {
            let failure = connection.failed(&error);
            return Err(if is_decided {
                failure
            } else {
                failure.next("run the same command again to see whether it completed")
            });
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

impl Restored {
    pub(crate) fn show(&self, page: &mut admin::terminal::Page) {
        let title = if self.already {
            "The cluster was already restored from this backup; nothing was changed"
        } else {
            "The cluster is restored"
        };
        let title = page.tone(Tone::Good, title);
        page.line(title);
        let grants = match self.freeze_ms.is_empty() {
            true => format!("none for {} (cluster time)", show_millis(self.quiet_ms)),
            false => format!("frozen by product (cluster time): {}", self.freeze_ms),
        };
        page.facts(&[
            ("cluster", self.cluster.clone()),
            ("as of", self.taken.clone()),
            ("epoch", self.epoch.to_string()),
            ("seats held", format!("{}, which their holders may renew", self.seats)),
            ("grants", grants),
            ("usage history", if self.history { "restored" } else { "begins now" }.to_owned()),
            ("licenses", summary::some_of(&self.licenses)),
        ]);
        let subjects = match &self.with_two_shares[..] {
            few if few.len() <= summary::ROWS_MAX => {
                few.iter().map(|id| (format!("License {id}"), id.as_str())).collect()
            }
            many => vec![(format!("Each of {} licenses", many.len()), "--all")],
        };
        for (subject, license) in subjects {
            let line = format!(
                "{subject} serves with two shares, because the third is in a container \
                 that is lost. Next: trine license repair {license}; or, if that container may \
                 be compromised, trine license withdraw-share {license} --node NODE, and have \
                 the vendor reissue the license"
            );
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
        }
        if !self.to_reissue.is_empty() {
            let line = format!(
                "These licenses must be reissued, because fewer than two of their shares are \
                 available: {}",
                summary::some_of(&self.to_reissue)
            );
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
            page.line("Next: trine license request");
        }
        let line = "Changes made after the backup are lost. Repeat any seat, token and certificate \
         revocations, share withdrawals, trust changes, license updates and clock resets. \
         Certificates revoked since the backup work again, even if `trine pki list` shows them \
         as revoked. On the machine with the CA's directory, run: trine pki revoke --again \
         --dir DIR";
        let line = page.tone(Tone::Warning, line);
        page.line(line);
        if !self.tokens.is_empty() {
            let row = |token: &Token| vec![token.name.clone(), token.expires.clone()];
            page.table(&["bearer token of", "expires"], self.tokens.iter().map(row));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawn_share_neither_serves_nor_makes_another() {
        let serial = |number: u64| ContainerSerial::try_from(number).expect("ten digits");
        let here: BTreeSet<String> = [1, 2, 3].map(|number| serial(number).to_string()).into();
        // Each place by its container, with a minus where the share was withdrawn.
        let judged = |places: [i64; 3]| {
            let places = places.map(|place| (serial(place.unsigned_abs()), place < 0));
            comes_back(&[places], &here)
        };
        assert_eq!(judged([1, 2, 3]), ComesBack::AsItWas);
        assert_eq!(judged([1, 2, 9]), ComesBack::WithTwoShares);
        assert_eq!(judged([1, 8, 9]), ComesBack::Not);
        assert_eq!(judged([1, 2, -3]), ComesBack::AsItWas, "nothing is to be made again");
        assert_eq!(judged([1, 2, -9]), ComesBack::AsItWas, "it is not made again");
        assert_eq!(judged([1, -2, 9]), ComesBack::Not, "one share serves");
        assert_eq!(comes_back(&[], &here), ComesBack::Not);
    }
}
