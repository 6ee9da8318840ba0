//! Test fixtures: a vendor, the containers of three nodes, and the commands that they sign.
//!
//! All keys are derived from a seed, so every run produces the same bytes.

#![allow(dead_code, reason = "each test file uses the part it needs")]

use std::collections::BTreeMap;

use chacha20::ChaCha20Rng;
use chacha20::rand_core::SeedableRng;
use ledger::Ledger;
use ledger::cluster::membership::ca_digest;
use ledger::command::{
    Attest, BeginReplacement, Blob, Command, Genesis, Install, LogId, Member, RepairShare,
    ResetClock, RestorePart, RestorePlan, SignTerm,
};
use ledger::level::Level;
use ledger::limits::RESTORE_PART_BYTES;
use ledger::name::{Address, Subject};
use ledger::usage::audit::{Auditor, Charged, Ends, Fault, Report, Survey};
use ledger::usage::{Page, WrittenPage};
use license::build::{Build, BuildVersion};
use license::container::{Container, Heartbeat};
use license::package::{License, Package};
use license::product::{
    ActId, ClusterId, Epoch, FirmCode, LicenseId, LicenseSerial, NodeId, ProductCode, ProductName,
    TmrId, WallTime,
};
use license::repair::{self, Half};
use license::request::{ClusterRequest, ContainerRequest};
use license::reset::ResetTerms;
use license::share::{self, Share};
use license::terms::{Counting, Feature, Terms};
use license::trust::VendorRoot;
use license::vendor::{RootKey, Vendor};
use sha2::{Digest, Sha256};

pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
pub(crate) const ISSUED: WallTime = WallTime(1_700_000_000_000);
const VERSION: BuildVersion = BuildVersion { major: 0, minor: 1, patch: 0 };
pub(crate) const FIRM: FirmCode = FirmCode(6_000_010);
const ACT: ActId = ActId(4711);

/// The keys and signing state of the vendor and the nodes.
pub(crate) struct World {
    rng: ChaCha20Rng,
    root: RootKey,
    vendor: Vendor,
    /// The root that the vendor issues under.
    issuing_root: VendorRoot,
    /// The container of every current or former node; see [`World::newcomer`].
    containers: BTreeMap<u64, Container>,
    /// The three nodes that new licenses are issued for.
    pub(crate) members: [u64; 3],
    /// The number of heartbeats signed so far.
    beats: u64,
    /// The highest feature level of each node's build. The default is the lowest level.
    highest_levels: BTreeMap<u64, Level>,
    /// The restore epoch in signed attestations, terms and heartbeats.
    pub(crate) epoch: Epoch,
    /// The name of the CA of each node's certificates. The default is `first`.
    pub(crate) under: BTreeMap<u64, String>,
}

/// An issued license, with each node's decrypted share.
pub(crate) struct Issued {
    pub(crate) license: License,
    pub(crate) package: Vec<u8>,
    shares: BTreeMap<u64, Share>,
}

pub(crate) fn subject(name: &str) -> Subject {
    Subject::parse(name).expect("tests use valid names")
}

/// Returns a fake CA certificate. The ledger does not parse certificates.
pub(crate) fn ca(name: &str) -> Vec<u8> {
    format!("the certificate of the CA {name}").into_bytes()
}

/// Asserts that `bytes` equal the golden file `name`. With `UPDATE` set, it first rewrites the
/// file.
pub(crate) fn golden(name: &str, bytes: &[u8]) {
    let path = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    // Released files are frozen. To rewrite one of an unreleased level, delete it first.
    if std::env::var_os("UPDATE").is_some() && !path.exists() {
        std::fs::write(&path, bytes).unwrap();
    }
    let known = std::fs::read(&path).expect("a golden file; write it with UPDATE=1");
    assert!(known == bytes, "the format of {name} changed: give it a new version");
}

pub(crate) fn digest_of(snapshot: &[u8]) -> [u8; 32] {
    Sha256::digest(snapshot).into()
}

/// Returns the terms of a per-instance license without dates. `code` is the product code, and `tmr`
/// is the last number of the license id.
pub(crate) fn terms(product: &str, code: u32, tmr: u32, serial: u64, seats: u32) -> Terms {
    Terms {
        license: LicenseId { firm: FIRM, product: ProductCode(code), tmr: TmrId(tmr) },
        serial: LicenseSerial(serial),
        act: ACT,
        cluster: CLUSTER,
        name: ProductName::parse(product).expect("tests use valid names"),
        seats,
        counting: Counting::PerInstance,
        activation: None,
        expiration: None,
        version_max: None,
        feature: Feature { map: 5, text: String::new() },
        issued: ISSUED,
        extensions: Vec::new(),
    }
}

/// Returns the bounds of this ledger's history and its live leases, which an audit must match.
pub(crate) fn ends(ledger: &Ledger) -> Ends {
    let extent = ledger.history();
    let seats = ledger.seats(None).into_iter().map(|seat| {
        let (product, license, subject) = (seat.product, seat.license, seat.subject);
        (seat.token, Charged { product, license, subject })
    });
    Ends {
        cluster: CLUSTER,
        log_id: LogId { epoch: ledger.epoch(), index: ledger.applied(), position: 0 },
        time: ledger.clock(),
        first: extent.kept,
        previous: extent.kept_previous,
        pages: extent.pages,
        head: extent.head,
        live: seats.collect(),
    }
}

/// Audits those of `pages` that this ledger still retains.
pub(crate) fn audit(ledger: &Ledger, pages: &[WrittenPage]) -> Result<Report, Fault> {
    let ends = ends(ledger);
    let kept: Vec<&[u8]> = pages
        .iter()
        .filter(|page| page.number >= ends.first)
        .map(|page| page.bytes.as_slice())
        .collect();
    audit_bytes(ends, &kept)
}

/// Audits encoded pages, which may be damaged.
pub(crate) fn audit_bytes(ends: Ends, pages: &[&[u8]]) -> Result<Report, Fault> {
    let mut survey = Survey::default();
    // As in `trine usage verify`: a complete history begins without seats.
    if ends.first > 0 {
        pages
            .iter()
            .filter_map(|bytes| Page::decode(bytes).ok())
            .for_each(|page| survey.read(&page));
    }
    let opening = survey.opening(&ends.live);
    let mut auditor = Auditor::new(ends, opening);
    pages.iter().try_for_each(|bytes| auditor.read(bytes))?;
    auditor.finish()
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        let root = RootKey::create("Acme root", &mut rng).expect("a valid name");
        let vendor = Vendor::create(&root, FIRM, "Acme", &mut rng).expect("a valid name");
        let containers = (1..=3).map(|node| (node, Container::create(ACT, &mut rng))).collect();
        let issuing_root = root.root().clone();
        Self {
            rng,
            root,
            vendor,
            issuing_root,
            containers,
            members: [1, 2, 3],
            beats: 0,
            highest_levels: BTreeMap::new(),
            epoch: Epoch::default(),
            under: BTreeMap::new(),
        }
    }

    /// Returns the vendor root with this name. The same name always gives the same root.
    pub(crate) fn root_of(&self, name: &str) -> VendorRoot {
        self.with_root(name, |root| root.root().clone())
    }

    /// Issues all later licenses under this root.
    pub(crate) fn issue_under(&mut self, name: &str) {
        let mut rng = ChaCha20Rng::seed_from_u64(77);
        self.issuing_root = self.root_of(name);
        self.vendor = self.with_root(name, |root| {
            Vendor::create(root, FIRM, "Acme", &mut rng).expect("a valid name")
        });
    }

    fn with_root<T>(&self, name: &str, read: impl FnOnce(&RootKey) -> T) -> T {
        if name == "acme" {
            return read(&self.root);
        }
        let seed = name.bytes().fold(7, |seed, byte| seed * 31 + u64::from(byte));
        read(&RootKey::create(name, &mut ChaCha20Rng::seed_from_u64(seed)).expect("a valid name"))
    }

    fn request(&self) -> ClusterRequest {
        let ask = |node: u64| {
            let container = &self.containers[&node];
            ContainerRequest::make(container, CLUSTER, NodeId(node), [1; 32], vec![])
                .expect("a short chain")
        };
        ClusterRequest::new(CLUSTER, [9; 32], self.members.map(ask))
            .expect("three different containers")
    }

    fn member(&self, node: u64) -> Member {
        Member { node: NodeId(node), container: self.containers[&node].identity() }
    }

    /// Creates a node's container, unless it has one.
    fn make_container(&mut self, node: u64, act: u32) {
        let mut rng = ChaCha20Rng::seed_from_u64(1_000 + node);
        let fresh = Container::create(ActId(act), &mut rng);
        self.containers.entry(node).or_insert(fresh);
    }

    /// Replaces a node's container with a new one. The old one stays available as the container of
    /// node `100 + node`.
    pub(crate) fn lose_container(&mut self, node: u64) {
        let mut rng = ChaCha20Rng::seed_from_u64(2_000 + node);
        let lost = self.containers.insert(node, Container::create(ACT, &mut rng));
        self.containers.extend(lost.map(|lost| (100 + node, lost)));
    }

    /// Returns the command that begins to replace `old` by `new`. The new node has a container of
    /// its own, or that of the node `copied`.
    pub(crate) fn newcomer(
        &mut self,
        old: u64,
        new: u64,
        copied: Option<u64>,
        act: u32,
    ) -> Command {
        self.make_container(new, act);
        let mut member = self.member(new);
        if let Some(copied) = copied {
            member.container = self.member(copied).container;
        }
        let address = |port| Address::parse(&format!("node{new}:{port}")).expect("an address");
        let (old, peer, client) = (NodeId(old), address(22451), address(22450));
        let by = subject("ops");
        Command::BeginReplacement(BeginReplacement { old, new: member, peer, client, by })
    }

    /// Returns a share repair: the two `helpers` recompute the share of `lost` for the container of
    /// `node`. The command names `claimed` as its node.
    pub(crate) fn repair(
        &mut self,
        issued: &Issued,
        helpers: [u64; 2],
        lost: u64,
        (node, claimed): (u64, u64),
    ) -> Command {
        self.make_container(node, ACT.0);
        let license = &issued.license;
        let place =
            issued.shares.keys().position(|node| *node == lost).expect("the lost node had a share");
        let lost = license.containers()[place];
        let mut halve = |ours: u64, theirs: u64| {
            let (rng, partner) = (&mut self.rng, self.containers[&theirs].identity().serial());
            issued.shares[&ours].halve(license, partner, lost, rng).expect("three shares")
        };
        let ((kept, given), (kept_too, given_too)) =
            (halve(helpers[0], helpers[1]), halve(helpers[1], helpers[0]));
        let add = |kept: Half, given: &Half| repair::contribute(kept, given).expect("two halves");
        let parts = [add(kept, &given_too), add(kept_too, &given)];
        let container = &self.containers[&node];
        let (license, share) = repair::restore(license, lost, &parts, container, &mut self.rng)
            .expect("the repair succeeds");
        let opened = self.open(&license, node);
        let node = NodeId(claimed);
        let proof = opened.prove(self.epoch, node, &mut self.rng).expect("good randomness");
        let terms = license.terms();
        let (license, serial) = (terms.license, terms.serial);
        Command::RepairShare(RepairShare { license, serial, node, share, proof })
    }

    /// Gives `node` a build that supports feature levels up to `highest`.
    pub(crate) fn upgrade(&mut self, node: u64, highest: Level) {
        self.highest_levels.insert(node, highest);
    }

    fn highest_level(&self, node: u64) -> Level {
        self.highest_levels.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn genesis(&self) -> Command {
        Command::Genesis(Genesis {
            cluster: CLUSTER,
            ca: ca("first"),
            vendor_roots: vec![self.root.root().clone()],
            members: (1..=3).map(|node| self.member(node)).collect(),
            formed: ISSUED,
            level: Level::LOWEST,
        })
    }

    /// Returns the three members, of which the first `new` have new containers.
    pub(crate) fn members_with(&self, new: usize) -> Vec<Member> {
        let mut rng = ChaCha20Rng::seed_from_u64(99);
        let fresh: Vec<_> = (0..new).map(|_| Container::create(ACT, &mut rng)).collect();
        let containers =
            fresh.iter().chain(self.containers.values().skip(new)).map(Container::identity);
        containers
            .zip(1..=3)
            .map(|(container, node)| Member { node: NodeId(node), container })
            .collect()
    }

    /// Returns a member for each pair of a node id and the node whose container it has.
    pub(crate) fn members_as(&self, nodes: &[(u64, u64)]) -> Vec<Member> {
        let member = |(node, container): &(u64, u64)| Member {
            node: NodeId(*node),
            container: self.containers[container].identity(),
        };
        nodes.iter().map(member).collect()
    }

    /// Returns the plan to restore a snapshot on the same containers.
    pub(crate) fn plan(&self, snapshot: &[u8], epoch: u64, quiet_ms: u64) -> RestorePlan {
        RestorePlan {
            backup: digest_of(snapshot),
            bytes: snapshot.len() as u64,
            cluster: CLUSTER,
            epoch,
            quiet_ms,
            ca: ca("first"),
            members: self.members_with(0),
            by: subject("ops"),
        }
    }

    pub(crate) fn part(&self, snapshot: &[u8], number: u32) -> RestorePart {
        let bytes = snapshot.chunks(RESTORE_PART_BYTES).nth(number as usize).unwrap_or_default();
        let bytes = Blob(bytes.to_vec());
        RestorePart { backup: digest_of(snapshot), number, bytes }
    }

    /// Issues a license as the firm that `terms` names.
    pub(crate) fn issue(&mut self, terms: Terms) -> Issued {
        let firm = terms.license.firm;
        let other = (firm != FIRM).then(|| {
            Vendor::create(&self.root, firm, "Other", &mut self.rng).expect("a valid name")
        });
        let vendor = other.as_ref().unwrap_or(&self.vendor);
        let package = vendor.issue(&self.request(), terms, &mut self.rng).expect("valid terms");
        let members = self.members.map(|node| self.member(node).container);
        let license = package
            .verify(&[self.root.root().clone(), self.issuing_root.clone()], &CLUSTER, &members)
            .expect("the vendor's own package");
        let shares = self.members.iter().map(|node| (*node, self.open(&license, *node))).collect();
        Issued { package: Package::encode(&package), license, shares }
    }

    /// Decrypts the share that a license has for `node`.
    pub(crate) fn open(&self, license: &License, node: u64) -> Share {
        Share::open(license, &self.containers[&node]).expect("its own share")
    }

    /// Returns an attestation: the proof that `node` holds its share of the license.
    pub(crate) fn attest(&mut self, issued: &Issued, node: u64) -> Command {
        self.attest_as(issued, node, node)
    }

    /// Returns an attestation that names `claimed`, but is made with the share of `node`.
    pub(crate) fn attest_as(&mut self, issued: &Issued, node: u64, claimed: u64) -> Command {
        let share = &issued.shares[&node];
        let claimed = NodeId(claimed);
        let proof = share.prove(self.epoch, claimed, &mut self.rng).expect("good randomness");
        let terms = issued.license.terms();
        Command::Attest(Attest {
            license: terms.license,
            serial: terms.serial,
            node: claimed,
            proof,
        })
    }

    /// Signs a Raft term with the shares of the first two holders.
    pub(crate) fn sign(&mut self, issued: &Issued, term: u64) -> SignTerm {
        let mut holders = issued.shares.keys().copied();
        self.sign_by(
            [(); 2].map(|()| holders.next().expect("at least two share holders")),
            issued,
            term,
        )
    }

    /// Signs a Raft term with the shares of these two nodes.
    pub(crate) fn sign_by(&mut self, nodes: [u64; 2], issued: &Issued, term: u64) -> SignTerm {
        let signers = nodes.map(|node| &issued.shares[&node]);
        let (nonces, commitments): (Vec<_>, Vec<_>) = signers
            .iter()
            .map(|share| share.commit(&mut self.rng).expect("good randomness"))
            .unzip();
        let parts: Vec<_> = signers
            .iter()
            .zip(nonces)
            .map(|(share, nonces)| {
                share.sign_term(self.epoch, term, nonces, &commitments).expect("the share signs")
            })
            .collect();
        let signature =
            share::aggregate_term(&issued.license, self.epoch, term, &commitments, &parts)
                .expect("the parts aggregate");
        let terms = issued.license.terms();
        let (license, serial, signers) = (terms.license, terms.serial, nodes.map(NodeId));
        SignTerm { license, serial, term, signers, signature }
    }

    /// Signs a Raft term with a node's container, for all its shares.
    pub(crate) fn sign_as_node(&self, node: u64, term: u64) -> Command {
        let container = &self.containers[&node];
        Command::SignNodeTerm(container.sign_term(CLUSTER, self.epoch, NodeId(node), term))
    }

    /// Returns a heartbeat whose counter is higher than all earlier ones.
    pub(crate) fn beat(
        &mut self,
        node: u64,
        wall: WallTime,
        checkpoint: (u64, [u8; 32]),
    ) -> Command {
        self.beats += 1;
        self.beat_as(node, self.beats, wall, checkpoint)
    }

    /// Returns a heartbeat with this counter.
    pub(crate) fn beat_as(
        &self,
        node: u64,
        count: u64,
        wall: WallTime,
        checkpoint: (u64, [u8; 32]),
    ) -> Command {
        let container = &self.containers[&node];
        Command::Heartbeat(container.sign_heartbeat(
            self.epoch,
            Heartbeat {
                cluster: CLUSTER,
                node: NodeId(node),
                count,
                wall,
                boot: [node as u8; 16],
                applied: checkpoint.0,
                checkpoint,
                build: Build { version: VERSION, highest: self.highest_level(node) },
                ca: ca_digest(&ca(self.under.get(&node).map_or("first", String::as_str))),
            },
        ))
    }

    /// Returns a date reset that `firm` has signed.
    pub(crate) fn reset(&mut self, firm: FirmCode, terms: ResetTerms) -> Command {
        let other = (firm != FIRM).then(|| {
            Vendor::create(&self.root, firm, "Other", &mut self.rng).expect("a valid name")
        });
        let reset = other.as_ref().unwrap_or(&self.vendor).reset_clock(terms);
        let reset = reset.expect("the reset moves the date back").encode();
        Command::ResetClock(ResetClock { reset, by: subject("ops") })
    }

    pub(crate) fn install(issued: &Issued) -> Command {
        Command::Install(Install { package: issued.package.clone(), by: subject("ops") })
    }
}
