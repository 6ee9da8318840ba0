//! `trine trust`: whom the cluster trusts, changed while it serves.

use std::collections::BTreeSet;
use std::path::PathBuf;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use admin::report::hex;
use admin::terminal::{Page, Tone};
use clap::{Args, Subcommand};
use common::dates::{parse_date, show_date};
use common::exit::Exit;
use common::failure::Failure;
use common::files;
use license::product::WallTime;
use pki::{Ca, Pem, Summary};
use serde::Serialize;
use vendor::directory::FILE_BYTES_MAX;
use wire::v1::TrustAnchor;

use super::Call;

/// Manage trusted vendor roots and cluster CAs
///
/// Vendor roots determine which licenses can be installed. Cluster CAs determine who
/// can connect. Both are stored in the replicated log, so a change applies to every
/// node without editing its configuration. During a rotation, both the old and the new
/// one are trusted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine trust list
  trine trust add beta.root
  trine trust rotate acme-2.root
  trine trust rotate new-ca.pem
  trine trust rotate new-ca.pem --finish")]
pub struct Trust {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    List(List),
    Add(Add),
    Rotate(Rotate),
    Remove(Remove),
}

/// List trusted vendor roots and cluster CAs, and what depends on each
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine trust list
  trine --json trust list | jq '.anchors[] | select(.kind == \"ca\")'")]
struct List {}

/// Trust an additional vendor
///
/// First confirm the fingerprint with the vendor over a separate channel. `trine vendor
/// inspect FILE` shows it. The root cannot sign for a firm that already has, or had,
/// licenses here under another root; use `trine trust rotate` for that.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine vendor inspect beta.root
  trine trust add beta.root")]
struct Add {
    /// The vendor's root file
    file: PathBuf,
}

/// Rotate a vendor root or the cluster CA; run again to continue
///
/// The first run trusts the new root or CA alongside the old one and lists what still
/// depends on the old one: licenses not yet reissued under the new root, or nodes
/// without a certificate from the new CA. When nothing does, --finish removes the old
/// one. To roll back, return to certificates or licenses under the old one, then `trine
/// trust remove` the new one. A new vendor root may sign for every firm of the old one.
///
/// Before using certificates from a new CA, give every client both CA certificates in
/// one file (TRINE_CA). Before --finish, give every client a certificate from the new
/// CA; the old certificates are rejected afterwards. For a planned cluster, `trine cluster
/// rotate-ca` does all of this.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine trust rotate acme-2.root            trust the vendor's new root beside the old
  trine trust rotate new/ca.pem             trust the new CA beside the old
  trine trust rotate new/ca.pem --finish    drop the old")]
struct Rotate {
    /// The new vendor root file or CA certificate (PEM)
    file: PathBuf,
    /// Fingerprint of the old root or CA [default: the root with the same vendor name, or the other
    /// CA]
    #[arg(long, value_name = "FINGERPRINT")]
    old: Option<String>,
    /// Remove the old root or CA if nothing depends on it
    #[arg(long)]
    finish: bool,
    /// Do not ask for confirmation, even if the CA appears to have been removed earlier
    #[arg(long)]
    yes: bool,
}

/// Remove a vendor root or cluster CA; refused while anything depends on it
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine trust list
  trine trust remove 1f2e-3d4c-5b6a-7988-1f2e-3d4c-5b6a-7988")]
struct Remove {
    /// Its fingerprint, as `trine trust list` shows it
    fingerprint: String,
}

/// One vendor or CA, in every `trine trust … --json`.
#[derive(Debug, Clone, Serialize)]
struct Anchor {
    /// vendor or ca.
    kind: String,
    /// What it calls itself.
    name: String,
    /// For people to compare.
    fingerprint: String,
    /// 64 hexadecimal digits: of the root's key, or of the CA's certificate.
    digest: String,
    /// Installed licenses that stand on the vendor's root.
    licenses: Vec<String>,
    /// Nodes whose certificates are under the CA.
    nodes: Vec<u64>,
    /// When the CA's certificate ends, RFC 3339; null for a vendor.
    expires: Option<String>,
}

/// `trine trust list --json`
#[derive(Debug, Serialize)]
struct Listed {
    /// Vendors, then CAs.
    anchors: Vec<Anchor>,
}

/// `trine trust rotate --json`
#[derive(Debug, Serialize)]
struct Rotated {
    /// The one that stays.
    new: Anchor,
    /// Those that are still trusted and are to go; empty when it is done.
    old: Vec<Anchor>,
    /// The firms of the old root, for which the new one may now sign.
    firms: Vec<u32>,
    /// waiting (something needs the old), ready (for --finish), done.
    state: &'static str,
    /// There was no old one, or it is gone already.
    #[serde(skip)]
    is_alone: bool,
}

/// `trine trust remove --json`
#[derive(Debug, Serialize)]
struct Removed {
    /// What was trusted until now.
    removed: Anchor,
}

impl Trust {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            match self.action {
                Action::List(List {}) => list(call, &connection).await,
                Action::Add(add) => add.run(call, &connection).await,
                Action::Rotate(rotate) => rotate.run(call, &connection).await,
                Action::Remove(remove) => remove.run(call, &connection).await,
            }
        })
    }
}

async fn list(call: &Call, connection: &Connection) -> Result<Exit, Failure> {
    let listed = Listed { anchors: anchors(connection).await? };
    call.console.result(&listed, |page| {
        page.table(
            &["kind", "name", "fingerprint", "needed by", "until"],
            listed.anchors.iter().map(|anchor| {
                vec![
                    anchor.kind.clone(),
                    anchor.name.clone(),
                    anchor.fingerprint.clone(),
                    anchor.needed_by().unwrap_or_else(|| "nothing".to_owned()),
                    anchor.expires.clone().unwrap_or_default(),
                ]
            }),
        );
    })?;
    Ok(Exit::Done)
}

impl Add {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let file = files::read("vendor root", &self.file, FILE_BYTES_MAX)?;
        // A CA that is added by a slip would let its people in.
        if !file.starts_with(b"TRINE") {
            return Err(Failure::usage(format!(
                "{} is not a vendor root file",
                self.file.display()
            ))
            .next("to trust another cluster CA, use `trine trust rotate`"));
        }
        let added = trust(connection, file).await?;
        call.console.result(&added, |page| {
            let title = format!("Licenses of {} may be installed", added.name);
            let title = page.tone(Tone::Strong, &title);
            page.line(title);
            page.facts(&[(
                "fingerprint",
                format!("{}  (compare it with the vendor)", added.fingerprint),
            )]);
        })?;
        Ok(Exit::Done)
    }
}

impl Rotate {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let file = files::read("new root or CA", &self.file, FILE_BYTES_MAX)?;
        if let Ok(ca) = Summary::read(Pem::new(&self.file.display().to_string(), &file))
            && !self.yes
        {
            let digest = hex(&Ca::of_der(ca.der.to_vec()).digest());
            let trusted = anchors(connection).await?;
            if !trusted.iter().any(|anchor| anchor.digest == digest) {
                confirm_silence(call, connection).await?;
            }
            confirm_age(call, &ca, &digest, &trusted)?;
        }
        let new = trust(connection, file).await?;
        let mut old = self.old(&new, anchors(connection).await?)?;
        let firms = self.move_firms(connection, &new, &old).await?;
        let is_needed = old.iter().any(|anchor| anchor.needed_by().is_some());
        let is_alone = old.is_empty() && firms.is_empty();
        let state = match (old.is_empty(), is_needed, self.finish) {
            (true, ..) => "done",
            (_, true, true) => {
                let needed = old.iter().filter_map(Anchor::needed_by).collect::<Vec<_>>();
                let what = format!("the old {} is still needed by {}", new.kind, needed.join(", "));
                return Err(Failure::refused("TRUST_REFUSED", what).next(next_step(&new.kind)));
            }
            (_, true, false) => "waiting",
            (_, false, false) => "ready",
            (_, false, true) => {
                for anchor in old.drain(..) {
                    distrust(connection, &anchor).await?;
                }
                "done"
            }
        };
        let rotated = Rotated { new, old, firms, state, is_alone };
        call.console.result(&rotated, |page| rotated.show(page))?;
        Ok(Exit::Done)
    }

    /// Lets a new vendor root sign for the firms of the old ones, and returns those firms.
    async fn move_firms(
        &self,
        connection: &Connection,
        new: &Anchor,
        old: &[Anchor],
    ) -> Result<Vec<u32>, Failure> {
        let old = match &self.old {
            _ if new.kind != "vendor" => Vec::new(),
            // A firm stays bound to its last root even if that is no longer trusted.
            Some(named) if !new.is(named) => vec![named],
            _ => old.iter().map(|anchor| &anchor.digest).collect(),
        };
        let mut firms = BTreeSet::new();
        for old in old {
            let rotated = connection.operator().rotate_root(old, &new.digest).await;
            firms.extend(rotated.map_err(|error| connection.failed(&error))?.firms);
        }
        Ok(firms.into_iter().collect())
    }

    /// Which are to go.
    fn old(&self, new: &Anchor, all: Vec<Anchor>) -> Result<Vec<Anchor>, Failure> {
        let others = all.into_iter().filter(|one| one.kind == new.kind && one.digest != new.digest);
        if let Some(named) = &self.old {
            // One that is gone already: the rotation was finished before.
            return Ok(others.filter(|one| one.is(named)).collect());
        }
        let old: Vec<_> = match new.kind.as_str() {
            "vendor" => others.filter(|one| one.name == new.name).collect(),
            _ => others.collect(),
        };
        if self.finish && old.len() > 1 {
            // One of them may be as new, and somebody else's work.
            let which = old.iter().map(|one| one.fingerprint.as_str()).collect::<Vec<_>>();
            let what = format!("{} others are also trusted: {}", old.len(), which.join(", "));
            return Err(Failure::refused("TRUST_REFUSED", what)
                .next("select the one to replace with --old FINGERPRINT"));
        }
        Ok(old)
    }
}

impl Remove {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let found = anchors(connection).await?.into_iter().find(|one| one.is(&self.fingerprint));
        let anchor = found.ok_or_else(|| {
            let what = format!("no vendor or CA of fingerprint {} is trusted", self.fingerprint);
            Failure::refused("UNKNOWN_ANCHOR", what).next("see `trine trust list`")
        })?;
        distrust(connection, &anchor).await?;
        let removed = Removed { removed: anchor };
        call.console.result(&removed, |page| {
            let Anchor { kind, name, .. } = &removed.removed;
            page.line(format_args!("The {kind} {name} is no longer trusted"));
        })?;
        Ok(Exit::Done)
    }
}

impl Rotated {
    fn show(&self, page: &mut Page) {
        let title = match self.state {
            _ if self.is_alone => format!(
                "The {} {} is trusted, and there is no other for it to replace",
                self.new.kind, self.new.name
            ),
            "done" => {
                format!("The {} {} has replaced the old one", self.new.kind, self.new.name)
            }
            _ => format!("The {} {} is trusted beside the old one", self.new.kind, self.new.name),
        };
        let title = page.tone(Tone::Strong, &title);
        page.line(title);
        page.facts(&[("new", self.new.fingerprint.clone())]);
        for old in &self.old {
            let needed = old.needed_by().unwrap_or_else(|| "nothing".to_owned());
            page.facts(&[("old", format!("{}  needed by {needed}", old.fingerprint))]);
        }
        match self.state {
            "waiting" => page.line(format_args!("Next: {}", next_step(&self.new.kind))),
            "ready" if self.new.kind == "ca" => page.line(
                "Ready: no node needs the old CA. The cluster cannot tell whether a client does.\nNext: give operators and applications certificates of the new CA, then run this again with --finish",
            ),
            "ready" => page.line("Ready: no license needs the old root.\nNext: run this again with --finish"),
            "done" if self.new.kind == "ca" && !self.is_alone => page.line(
                "If the cluster has a plan, update it: `trine cluster rotate-ca --from DIR`, with the new CA's directory",
            ),
            _ if self.is_alone && self.new.kind == "ca" => page.line(
                "Unless a rotation has already finished, this is the cluster's current CA; pass the new one",
            ),
            _ if self.is_alone => page.line(
                "If the vendor's old root has another name, say which with --old: see `trine trust list`",
            ),
            _ => {}
        }
    }
}

/// The trusted CA that outlives one of this digest and end, unless that is trusted too.
fn ends_before<'a>(digest: &str, end: WallTime, trusted: &'a [Anchor]) -> Option<&'a Anchor> {
    if trusted.iter().any(|anchor| anchor.is(digest)) {
        return None;
    }
    let outlives = |anchor: &&Anchor| {
        let theirs = anchor.expires.as_deref().and_then(|expires| parse_date(expires).ok());
        anchor.kind == "ca" && theirs.is_some_and(|theirs| theirs > end)
    };
    trusted.iter().find(outlives)
}

/// What has to happen before the old one may go.
fn next_step(kind: &str) -> &'static str {
    match kind {
        "ca" => {
            "first make every client and balancer trust both CAs, or they will be disconnected; then give those nodes certificates from the new CA (`trine pki issue node N`, and `ca` under [tls]), which they load without a restart. Then run this again"
        }
        _ => {
            "ask the vendor to issue those licenses again under the new root, and install them. Then run this again"
        }
    }
}

impl Anchor {
    /// What would break without it, in words.
    fn needed_by(&self) -> Option<String> {
        let nodes = self.nodes.iter().map(|node| format!("node-{node}"));
        let needed: Vec<String> = nodes.chain(self.licenses.iter().cloned()).collect();
        (!needed.is_empty()).then(|| admin::summary::some_of(&needed))
    }

    fn is(&self, named: &str) -> bool {
        self.fingerprint.eq_ignore_ascii_case(named) || self.digest.eq_ignore_ascii_case(named)
    }
}

impl From<TrustAnchor> for Anchor {
    fn from(anchor: TrustAnchor) -> Self {
        let TrustAnchor { kind, digest, name, licenses, nodes, expires_ms } = anchor;
        let expires = expires_ms.map(|ms| show_date(WallTime(ms)));
        Self { fingerprint: fingerprint(&digest), kind, name, digest, licenses, nodes, expires }
    }
}

/// The first 16 of 32 bytes, as people compare them.
fn fingerprint(digest: &str) -> String {
    let digits: Vec<char> = digest.chars().take(32).collect();
    digits.chunks(4).map(|group| group.iter().collect::<String>()).collect::<Vec<_>>().join("-")
}

/// Who takes back a CA that was dropped lets in everybody whom it certified.
/// The cluster keeps no list of those; one that ends before the CA that is
/// trusted now is most likely one of them.
fn confirm_age(
    call: &Call,
    asked: &Summary,
    digest: &str,
    trusted: &[Anchor],
) -> Result<(), Failure> {
    let ends = i64::try_from(asked.expires.as_secs()).unwrap_or(i64::MAX);
    let Some(later) = ends_before(digest, WallTime(ends.saturating_mul(1_000)), trusted) else {
        return Ok(());
    };
    let question = format!(
        "The CA {} expires before the currently trusted {}, so it may be an old CA that was \
         removed.\nTrusting it again admits anyone with a certificate from it. Trust it?",
        fingerprint(digest),
        later.fingerprint
    );
    call.console.confirm(&question, "add --yes to confirm")
}

/// A node that is down while the others get certificates of a new CA believes neither when
/// it comes back, and they do not believe it.
async fn confirm_silence(call: &Call, connection: &Connection) -> Result<(), Failure> {
    let status = connection.operator().status_without_licenses().await;
    let status = status.map_err(|error| connection.unread(&error))?;
    let silent = status.nodes.iter().filter(|node| !node.alive);
    let silent: Vec<_> = silent.map(|node| format!("node-{}", node.id)).collect();
    if silent.is_empty() {
        return Ok(());
    }
    let question = format!(
        "No heartbeat from: {}. A node that is down while the others move to a new CA will not \
         trust them when it returns.\nTrust the CA anyway?",
        silent.join(", ")
    );
    call.console.confirm(&question, "start it first, or add --yes if it does not come back")
}

/// Everything that is trusted.
async fn anchors(connection: &Connection) -> Result<Vec<Anchor>, Failure> {
    let listed = connection.operator().list_trust().await;
    let anchors = listed.map_err(|error| connection.unread(&error))?.anchors;
    Ok(anchors.into_iter().map(Anchor::from).collect())
}

/// Trusts what the file holds; gives it as it is listed.
async fn trust(connection: &Connection, file: Vec<u8>) -> Result<Anchor, Failure> {
    let added = connection.operator().add_trust(file).await;
    let added = added.map_err(|error| connection.failed(&error))?;
    let listed = anchors(connection).await?.into_iter().find(|one| one.digest == added.digest);
    listed.ok_or_else(|| {
        Failure::failed(
            "another operator removed the root or CA that was just added; see `trine trust list`",
        )
    })
}

async fn distrust(connection: &Connection, anchor: &Anchor) -> Result<(), Failure> {
    let removed = connection.operator().remove_trust(&anchor.kind, &anchor.digest).await;
    removed.map(drop).map_err(|error| connection.failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ca(digest: &str, expires: &str) -> Anchor {
        let (kind, digest) = ("ca".to_owned(), digest.to_owned());
        let (fingerprint, expires) = (fingerprint(&digest), Some(expires.to_owned()));
        let (name, licenses, nodes) = (String::new(), Vec::new(), Vec::new());
        Anchor { kind, name, fingerprint, digest, licenses, nodes, expires }
    }

    #[test]
    fn a_ca_that_was_dropped_is_not_taken_back_without_a_question() {
        let now = [ca("bb", "2037-01-01T00:00:00Z")];
        let end = |text: &str| parse_date(text).expect("a date");
        let earlier = ends_before("aa", end("2036-01-01"), &now);
        assert_eq!(earlier.map(|anchor| &*anchor.digest), Some("bb"));
        assert!(ends_before("aa", end("2038-01-01"), &now).is_none(), "a new one");
        assert!(ends_before("bb", end("2036-01-01"), &now).is_none(), "trusted already");
        let vendor = Anchor { kind: "vendor".to_owned(), ..now[0].clone() };
        assert!(ends_before("aa", end("2036-01-01"), &[vendor]).is_none());
    }
}
