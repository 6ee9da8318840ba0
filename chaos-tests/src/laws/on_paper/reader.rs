//! Reads a log, and writes the ledger on paper.

use std::collections::BTreeMap;

use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Anchor, Batch, Cancel, Command, Genesis, Install, Member,
    Release, Trust, Unlock,
};
use ledger::policy::{Effect, Policy};
use license::container::ContainerIdentity;
use license::package::Package;
use license::product::{ClusterId, LicenseId, ProductName};
use license::terms::Counting;
use license::trust::VendorRoot;
use paper::{Ask, Edition, Extras, Id, Mode, Model, Node, Said, Sold, Subject};

use crate::workload::PRODUCT;

/// What can be asked about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Acquire,
    Renew,
    Release,
    Cancel,
}

/// What was said in a batch, to whom.
pub(super) struct Spoken {
    verb: Verb,
    request: Id,
    /// Who asked in this batch; nobody did where a seat was handed on to who waited.
    pub(super) to: Option<ledger::name::Subject>,
    pub(super) what: Said,
}

#[derive(Default)]
pub(super) struct Reader {
    cluster: Option<Cluster>,
    /// The last batch read, and what was said in it.
    index: u64,
    said: Vec<Spoken>,
    /// In which entry each token was granted.
    granted: BTreeMap<u64, u64>,
}

/// The ledger on paper, and the names that the log has for what is in it.
struct Cluster {
    id: ClusterId,
    roots: Vec<VendorRoot>,
    containers: BTreeMap<Node, ContainerIdentity>,
    subjects: Vec<ledger::name::Subject>,
    licenses: Vec<LicenseId>,
    model: Model,
    /// The policy that is being uploaded. Those of the workload fit in one part.
    staged: Option<Policy>,
    policy_revision: u64,
}

impl Reader {
    /// What was said at that entry to those who asked this of that request.
    pub(super) fn said(&self, index: u64, verb: Verb, request: Id) -> Vec<&Spoken> {
        if self.index != index {
            return Vec::new();
        }
        self.said.iter().filter(|said| (said.verb, said.request) == (verb, request)).collect()
    }

    /// Cluster time, in milliseconds.
    pub(super) fn clock(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.model.clock)
    }

    /// Who holds a seat: tokens and deadlines.
    pub(super) fn seats(&self) -> Vec<(u64, u64)> {
        self.cluster.iter().flat_map(|cluster| cluster.model.seats()).collect()
    }

    /// The seats taken, the waiters and the units consumed.
    pub(super) fn totals(&self) -> [u64; 3] {
        let Some(Cluster { model, .. }) = &self.cluster else { return [0; 3] };
        let (taken, waiting) = model.load();
        [taken, waiting, model.units_used()]
    }

    /// In which entry a token was granted.
    pub(super) fn granted_at(&self, token: u64) -> Option<u64> {
        self.granted.get(&token).copied()
    }

    /// Reads the next batch.
    ///
    /// # Errors
    /// It has a command that is not known here.
    pub(super) fn read(&mut self, index: u64, term: u64, batch: &Batch) -> Result<(), String> {
        (self.index, self.said) = (index, Vec::new());
        let stamp = batch.stamp;
        // A batch stamped in another term has no effect (S16).
        if stamp.term != term {
            return Ok(());
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.model.begin(stamp.time.0, term, stamp.withheld);
        }
        for command in &batch.commands {
            match (command, &mut self.cluster) {
                (Command::Genesis(genesis), None) => {
                    let mut cluster = Cluster::formed(genesis)?;
                    cluster.model.begin(stamp.time.0, term, stamp.withheld);
                    self.cluster = Some(cluster);
                }
                (_, Some(cluster)) => {
                    self.said.extend(cluster.write(command)?);
                    cluster.model.hand_on();
                }
                (_, None) => {}
            }
        }
        let settled = self.cluster.iter().flat_map(|cluster| &cluster.model.settled);
        self.said.extend(settled.map(|(request, said)| Spoken {
            verb: Verb::Acquire,
            request: *request,
            to: None,
            what: said.clone(),
        }));
        for said in &self.said {
            if let Said::Granted { token, .. } = &said.what {
                self.granted.entry(*token).or_insert(index);
            }
        }
        Ok(())
    }
}

impl Cluster {
    fn formed(genesis: &Genesis) -> Result<Self, String> {
        let members: Vec<Node> = genesis.members.iter().map(|member| member.node.0).collect();
        let members = members.try_into().map_err(|_| "a cluster of other than three nodes")?;
        Ok(Self {
            id: genesis.cluster,
            roots: genesis.vendor_roots.clone(),
            containers: genesis.members.iter().map(container).collect(),
            subjects: Vec::new(),
            licenses: Vec::new(),
            model: Model::new(members),
            staged: None,
            policy_revision: 0,
        })
    }

    /// Writes down what a command comes to. Returns what was said, if a client asked.
    fn write(&mut self, command: &Command) -> Result<Option<Spoken>, String> {
        let (verb, request, to, what) = match command {
            Command::Acquire(asked) => {
                (Verb::Acquire, asked.lease.0, &asked.subject, self.acquire(asked, &[])?)
            }
            Command::AcquireWith(AcquireWith { acquire: asked, options }) => {
                (Verb::Acquire, asked.lease.0, &asked.subject, self.acquire(asked, options)?)
            }
            // Simulated clients always show the right key.
            Command::Unlock(unlock) => {
                let Unlock { lease, subject, token, .. } = unlock.clone();
                return self.write(&match token {
                    Some(token) => Command::Release(Release { lease, subject, token }),
                    None => Command::Cancel(Cancel { lease, subject }),
                });
            }
            Command::Consume(it) => {
                let asked = (self.subject(&it.subject), product(&it.product), it.units);
                self.model.consume(it.id.0, asked, it.not_after.0);
                return Ok(None);
            }
            // Simulated policies have no idle timeout.
            Command::RenewIdle(idle) => return self.write(&Command::Renew(idle.renew.clone())),
            Command::Renew(asked) => {
                let subject = self.subject(&asked.subject);
                let said = self.model.renew(asked.lease.0, subject, asked.token.0);
                (Verb::Renew, asked.lease.0, &asked.subject, said)
            }
            Command::ExtendBorrow(extend) => {
                let (asked, period) = (&extend.renew, extend.period_ms);
                let subject = self.subject(&asked.subject);
                let said = self.model.extend_borrow(asked.lease.0, subject, asked.token.0, period);
                (Verb::Renew, asked.lease.0, &asked.subject, said)
            }
            Command::Release(asked) => {
                let subject = self.subject(&asked.subject);
                let said = self.model.release(asked.lease.0, subject, asked.token.0);
                (Verb::Release, asked.lease.0, &asked.subject, said)
            }
            Command::Cancel(asked) => {
                let subject = self.subject(&asked.subject);
                let said = self.model.cancel(asked.lease.0, subject);
                (Verb::Cancel, asked.lease.0, &asked.subject, said)
            }
            administrative => {
                self.administer(administrative)?;
                return Ok(None);
            }
        };
        Ok(Some(Spoken { verb, request, to: Some(to.clone()), what }))
    }

    fn acquire(&mut self, asked: &Acquire, options: &[AcquireOption]) -> Result<Said, String> {
        let mut extras = Extras::default();
        for option in options {
            match option {
                AcquireOption::Count(count) => extras.count = (*count).into(),
                AcquireOption::Borrow(millis) => extras.borrow = Some(*millis),
                AcquireOption::Requester(_)
                | AcquireOption::ReleaseLock(_)
                | AcquireOption::Project(_) => {}
                other => return Err(format!("the model has no option {other:?}")),
            }
        }
        let ask = Ask {
            id: asked.lease.0,
            subject: self.subject(&asked.subject),
            product: product(&asked.product),
            version: asked.version.map(|version| version.major),
            ttl: asked.ttl.millis(),
            not_after: asked.not_after.0,
            wait_until: asked.wait_until.map(|until| until.0),
        };
        Ok(self.model.acquire_with(&ask, extras))
    }

    fn apply_policy(&mut self, policy: &Policy) -> Result<(), String> {
        let mut reservations = Vec::new();
        for rule in &policy.rules {
            let parts = (rule.effect, &rule.products[..], &rule.members.subjects[..]);
            let (Effect::Reserve(seats), [name], [subject]) = parts else {
                return Err(format!("the model has no rule {rule:?}"));
            };
            let subject =
                ledger::name::Subject::parse(subject).map_err(|error| error.to_string())?;
            reservations.push((product(name), self.subject(&subject), seats.into()));
        }
        self.model.reserve(reservations);
        self.policy_revision += 1;
        Ok(())
    }

    fn administer(&mut self, command: &Command) -> Result<(), String> {
        match command {
            Command::Install(install) => {
                if let Some(edition) = self.printed(install) {
                    self.model.install(&edition);
                }
            }
            Command::Attest(it) => {
                let license = self.license(it.license);
                self.model.attest(license, it.serial.0, it.node.0);
            }
            Command::SignTerm(it) => {
                let license = self.license(it.license);
                let signers = it.signers.map(|node| node.0);
                self.model.sign(license, it.serial.0, it.term, signers);
            }
            Command::SignNodeTerm(it) => {
                self.model.sign_as_node(it.node.0, it.term);
            }
            Command::Revoke(it) => {
                self.model.revoke(it.seat.0);
            }
            Command::WithdrawShare(it) => {
                let license = self.license(it.license);
                self.model.withdraw(license, it.node.0);
            }
            Command::Heartbeat(signed) => {
                let said = &signed.heartbeat;
                self.model.beat(said.node.0, said.count, said.wall.0);
            }
            Command::BeginReplacement(it) => self.containers.extend([container(&it.new)]),
            Command::FinishReplacement(it) => {
                self.model.replace(it.old.0, it.new.0);
            }
            Command::PolicyPart(part) => self.staged = postcard::from_bytes(&part.bytes.0).ok(),
            Command::ApplyPolicy(it) => {
                if let Some(policy) = self.staged.take()
                    && it.expected_revision == self.policy_revision
                {
                    self.apply_policy(&policy)?;
                }
            }
            // A single server is formed without any vendor.
            Command::Trust(Trust { anchor: Anchor::Vendor(root), .. }) => {
                self.roots.push(root.clone());
            }
            // They have nothing to do with seats.
            Command::IssueToken(_)
            | Command::RevokeToken(_)
            | Command::RevokeCertificate(_)
            | Command::RaiseLevel(_)
            | Command::Device(_)
            | Command::Account(_)
            | Command::RecordAction(_)
            | Command::SetRetention(_)
            | Command::Trust(_)
            | Command::Distrust(_) => {}
            other => return Err(format!("nobody wrote down what this comes to: {other:?}")),
        }
        Ok(())
    }

    /// What a package says, if it is good for this cluster.
    fn printed(&mut self, install: &Install) -> Option<Edition> {
        let members = self.model.members().map(|node| self.containers[&node].clone());
        let package = Package::decode(&install.package).ok()?;
        let license =
            package.verify_at(ledger::level::HIGHEST, &self.roots, &self.id, &members).ok()?;
        let terms = license.terms();
        let has_share = |it: &ContainerIdentity| license.signer(it.serial()).is_some();
        let holders = self.containers.iter().filter(|(_, container)| has_share(container));
        let holders = holders.map(|(node, _)| *node).collect();
        let edition = Edition {
            id: self.license(terms.license),
            serial: terms.serial.0,
            product: product(&terms.name),
            mode: match terms.counting {
                Counting::PerInstance => Mode::Instance,
                Counting::PerStation => Mode::Station,
                Counting::ExclusivePerStation => Mode::Exclusive,
                Counting::Unlimited => Mode::Unlimited,
            },
            seats: u64::from(terms.seats),
            issued: terms.issued.0,
            until: terms.expiration.map(|until| until.0),
            version: terms.version_max.map(|version| version.major),
            holders,
            attested: [].into(),
            withdrawn: [].into(),
            signed: None,
        };
        let sold = terms.model();
        self.model.sell(&edition, Sold { borrow_max: sold.borrow_max_ms, units: sold.units });
        Some(edition)
    }

    fn subject(&mut self, name: &ledger::name::Subject) -> Subject {
        number(&mut self.subjects, name)
    }

    fn license(&mut self, name: LicenseId) -> u32 {
        number(&mut self.licenses, &name)
    }
}

fn container(member: &Member) -> (Node, ContainerIdentity) {
    (member.node.0, member.container.clone())
}

/// Only one is ever sold here.
fn product(name: &ProductName) -> &'static str {
    if name.as_str() == PRODUCT { PRODUCT } else { "another" }
}

/// The number of a name: its place among those seen so far.
fn number<T: Clone + PartialEq>(known: &mut Vec<T>, name: &T) -> u32 {
    let place = known.iter().position(|one| one == name).unwrap_or_else(|| {
        known.push(name.clone());
        known.len() - 1
    });
    place as u32
}
