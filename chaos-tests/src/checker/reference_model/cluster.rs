//! Translates the commands in the log into calls of the reference model.

use std::collections::BTreeMap;

use ledger::command::{
    AccountChange, AccountCommand, Acquire, AcquireOption, AcquireWith, Anchor, Command,
    DeviceCommand, Genesis, Install, Item, LaterCommand, Member, Renew, Trust,
};
use ledger::name::Subject;
use ledger::usage::hash;
use license::container::ContainerIdentity;
use license::device::DeviceId;
use license::package::Package;
use license::product::{ClusterId, LicenseId};
use license::trust::VendorRoot;
use paper::{Ask, DeviceOrder, Extras, Model, Node, Options, Rank, Said};

use super::translate::{self, Names};

/// The reference model, with the mappings from the log's identifiers to the model's.
pub(super) struct Cluster {
    pub(super) model: Model,
    pub(super) licenses: Vec<LicenseId>,
    /// One subject of each account, to derive the lease ids in that account.
    pub(super) accounts: BTreeMap<String, Subject>,
    id: ClusterId,
    roots: Vec<VendorRoot>,
    containers: BTreeMap<Node, ContainerIdentity>,
    names: Names,
    /// The policy that is being uploaded. The workload's policies fit in one part.
    staged: Vec<u8>,
    policy_revision: u64,
}

impl Cluster {
    pub(super) fn formed(genesis: &Genesis) -> Result<Self, String> {
        let members: Vec<Node> = genesis.members.iter().map(|member| member.node.0).collect();
        let members = members.try_into().map_err(|_| "the cluster does not have three nodes")?;
        let mut model = Model::new(members);
        model.raise_level(genesis.level.number());
        Ok(Self {
            model,
            licenses: Vec::new(),
            accounts: BTreeMap::new(),
            id: genesis.cluster,
            roots: genesis.vendor_roots.clone(),
            containers: genesis.members.iter().map(container).collect(),
            names: Names::default(),
            staged: Vec::new(),
            policy_revision: 0,
        })
    }

    /// Applies a command. Returns the expected reply to a command for seats, units or devices,
    /// and `None` if the reply is not compared.
    pub(super) fn apply(&mut self, command: &Command) -> Result<Option<Said>, String> {
        let (model, names) = (&mut self.model, &mut self.names);
        Ok(Some(match command {
            Command::Acquire(request) => self.acquire(request, &[])?,
            Command::AcquireWith(AcquireWith { acquire, options }) => {
                self.acquire(acquire, options)?
            }
            Command::Renew(it) => self.renew(it, 0),
            Command::RenewIdle(it) => self.renew(&it.renew, it.idle_ms),
            Command::RenewLonger(it) => {
                let Renew { lease, subject, token, .. } = &it.renew;
                model.renew_longer(lease.0, names.subject(subject), token.0, it.idle_ms)
            }
            Command::ExtendBorrow(it) => {
                let Renew { lease, subject, token, .. } = &it.renew;
                model.extend_borrow(lease.0, names.subject(subject), token.0, it.period_ms)
            }
            Command::Release(it) => {
                model.unlock(it.lease.0, names.subject(&it.subject), Some(it.token.0), None)
            }
            Command::Cancel(it) => model.unlock(it.lease.0, names.subject(&it.subject), None, None),
            Command::Unlock(it) => {
                let token = it.token.map(|token| token.0);
                model.unlock(it.lease.0, names.subject(&it.subject), token, Some(hash(&it.key)))
            }
            _ if let Some(it) = command.consumption() => {
                let pool = names.text(it.subject.pool(&it.product));
                let pinned = match command.as_later() {
                    Some(LaterCommand::ConsumePinned(pinned)) => Some(&pinned.roots[..]),
                    _ => None,
                };
                model.consume(
                    it.id.0,
                    (names.subject(&it.subject), pool, it.units),
                    it.not_after.0,
                    pinned,
                )
            }
            Command::Device(command) => return Ok(self.order_devices(command)),
            administrative => return self.administer(administrative).map(|()| None),
        }))
    }

    fn renew(&mut self, renew: &Renew, idle_ms: u64) -> Said {
        let subject = self.names.subject(&renew.subject);
        self.model.renew(renew.lease.0, subject, renew.token.0, idle_ms)
    }

    fn acquire(&mut self, request: &Acquire, requested: &[AcquireOption]) -> Result<Said, String> {
        let (mut extras, mut options, names) =
            (Extras::default(), Options::default(), &mut self.names);
        let items = |items: &[Item], names: &mut Names| {
            let item = |it: &Item| paper::Item {
                id: it.lease.0,
                product: names.text(request.subject.pool(&it.product)),
                count: it.count.into(),
                lock: it.release_lock,
            };
            items.iter().map(item).collect()
        };
        for option in requested {
            match option {
                AcquireOption::Count(count) => extras.count = (*count).into(),
                AcquireOption::Borrow(millis) => extras.borrow = Some(*millis),
                AcquireOption::ReleaseLock(lock) => options.lock = Some(*lock),
                AcquireOption::ReleaseDate(date) => options.released = Some(date.0),
                AcquireOption::Features(masks) if masks.len() == 1 => options.features = masks[0],
                AcquireOption::Requester(it) => {
                    options.user = it.user.as_ref().map(|name| names.number("user", name));
                    options.machine = it.machine.as_ref().map(|name| names.number("host", name));
                    options.is_user_proved = it.user_authenticated;
                }
                AcquireOption::More(more) if request.wait_until.is_none() => {
                    options.more = items(more, names)
                }
                AcquireOption::Alternatives(others) if request.wait_until.is_none() => {
                    options.alternatives = items(others, names);
                }
                AcquireOption::Reclaim => options.rank = Rank::Running,
                AcquireOption::Paused => options.rank = Rank::Paused,
                AcquireOption::FormerToken(token) => options.former_token = Some(token.0),
                AcquireOption::Start => options.is_start = true,
                AcquireOption::Project(_) | AcquireOption::Replaces(_) => {}
                // Only the simulator's real host sends a host fingerprint, always with one name.
                AcquireOption::Machine(_) => {}
                other => return Err(format!("the model has no option {other:?}")),
            }
        }
        let ask = Ask {
            id: request.lease.0,
            subject: names.subject(&request.subject),
            product: names.text(request.subject.pool(&request.product)),
            version: request.version.map(|version| version.major),
            ttl: request.ttl.millis(),
            not_after: request.not_after.0,
            wait_until: request.wait_until.map(|until| until.0),
        };
        Ok(self.model.acquire(&ask, extras, options))
    }

    fn order_devices(&mut self, command: &DeviceCommand) -> Option<Said> {
        let number = |id: &DeviceId| u128::from_be_bytes(id.0);
        let numbers = |ids: &[DeviceId]| ids.iter().map(number).collect();
        let names = &mut self.names;
        let (product, line, order) = match command {
            DeviceCommand::Count { order, ids } => {
                (names.text(&order.product), &order.line, DeviceOrder::Count(numbers(ids)))
            }
            DeviceCommand::Draw { order, key, count, .. } => {
                let key = names.number("key", format_args!("{key:?}"));
                (names.text(&order.product), &order.line, DeviceOrder::Draw(key, (*count).into()))
            }
            DeviceCommand::Reconcile { license, draw, entries, close } => {
                let entries = entries.iter().map(|it| (it.serial.into(), number(&it.id))).collect();
                let product = self.model.product_of(number_of(&mut self.licenses, *license))?;
                (product, &None, DeviceOrder::Reconcile((*draw).into(), entries, close.is_some()))
            }
            DeviceCommand::Deny { product, ids, denied } => {
                (names.text(product), &None, DeviceOrder::Deny(numbers(ids), *denied))
            }
            DeviceCommand::Allow { product, line, allowed } => {
                (names.text(product), &None, DeviceOrder::Allow(names.subject(line), *allowed))
            }
            // Signatures and reports do not change the quota.
            _ => return None,
        };
        Some(self.model.order_devices(product, line.as_ref().map(|it| names.subject(it)), order))
    }

    fn change_account(
        &mut self,
        AccountCommand { account, change, .. }: &AccountCommand,
    ) -> Result<(), String> {
        let name = self.names.text(account);
        match change {
            AccountChange::SetTokens { after: None, through: None, tokens } => {
                let mut devices = Vec::new();
                for token in tokens {
                    let numbers = |ids: &Vec<_>| {
                        ids.iter().map(|id| number_of(&mut self.licenses, *id)).collect()
                    };
                    devices.push((
                        self.names.subject(&token.subject),
                        token.licenses.as_ref().map(numbers),
                    ));
                    self.accounts.insert(name.to_owned(), token.subject.clone());
                }
                self.model.set_devices(name, devices);
            }
            AccountChange::Remove => self.model.remove_account(name),
            other => return Err(format!("the model has no change {other:?}")),
        }
        Ok(())
    }

    fn administer(&mut self, command: &Command) -> Result<(), String> {
        let model = &mut self.model;
        let mut number = |license| number_of(&mut self.licenses, license);
        match command {
            Command::Install(install) => _ = self.install(install),
            Command::Attest(it) => _ = model.attest(number(it.license), it.serial.0, it.node.0),
            Command::SignTerm(it) => {
                model.sign(number(it.license), it.serial.0, it.term, it.signers.map(|node| node.0));
            }
            Command::SignNodeTerm(it) => model.sign_as_node(it.node.0, it.term),
            Command::Revoke(it) => _ = model.revoke(it.seat.0),
            Command::WithdrawShare(it) => _ = model.withdraw(number(it.license), it.node.0),
            Command::RemoveLicense(it) => model.remove(number(it.license)),
            Command::StartEmergency(it) => model.start_emergency(number(it.license)),
            Command::RemoveNamedUser(it) => {
                model.remove_user(number(it.license), self.names.number("user", &it.user))
            }
            Command::Account(it) => self.change_account(it)?,
            Command::Heartbeat(signed) => {
                let heartbeat = &signed.heartbeat;
                model.beat(heartbeat.node.0, heartbeat.count, heartbeat.wall.0);
            }
            Command::BeginReplacement(it) => self.containers.extend([container(&it.new)]),
            Command::FinishReplacement(it) => _ = model.replace(it.old.0, it.new.0),
            Command::PolicyPart(part) => self.staged.clone_from(&part.bytes.0),
            Command::ApplyPolicy(it) => {
                let staged = std::mem::take(&mut self.staged);
                if hash(&staged) == it.digest && it.expected_revision == self.policy_revision {
                    let Ok((policy, [])) = postcard::take_from_bytes(&staged) else {
                        return Err("the policy does not decode, or names licenses".to_owned());
                    };
                    model.apply_policy(translate::rules(&policy, &mut self.names)?);
                    self.policy_revision += 1;
                }
            }
            // A single server is formed without a vendor root, and gets it later.
            Command::Trust(Trust { anchor: Anchor::Vendor(root), .. }) => {
                self.roots.push(root.clone())
            }
            Command::RaiseLevel(it) => model.request_level(it.level.number()),
            Command::SetMaintenance(it) => model.set_maintenance(it.length_ms),
            // These commands do not affect seats.
            Command::IssueToken(_)
            | Command::RevokeToken(_)
            | Command::RevokeCertificate(_)
            | Command::RecordAction(_)
            | Command::RecordChange(_)
            | Command::RecordPortal(_)
            | Command::SetRetention(_)
            | Command::Trust(_)
            | Command::Distrust(_) => {}
            other => return Err(format!("the model has no command {other:?}")),
        }
        Ok(())
    }

    /// Installs a package. Returns `None` if it does not verify for this cluster.
    fn install(&mut self, install: &Install) -> Option<Said> {
        let members = self.model.members().map(|node| self.containers[&node].clone());
        let package = Package::decode(&install.package).ok()?;
        let license =
            package.verify_at(ledger::level::HIGHEST, &self.roots, &self.id, &members).ok()?;
        let has_share = |it: &ContainerIdentity| license.signer(it.serial()).is_some();
        let holders = self.containers.iter().filter(|(_, container)| has_share(container));
        let (terms, holders) = (license.terms(), holders.map(|(node, _)| *node).collect());
        let (id, pool) =
            (number_of(&mut self.licenses, terms.license), self.names.text(terms.pool()));
        let (edition, sold, model_terms) = translate::edition(terms, id, pool, holders);
        let signs = |root: &&VendorRoot| {
            package
                .verify_at(ledger::level::HIGHEST, std::slice::from_ref(root), &self.id, &members)
                .is_ok()
        };
        self.model.set_root(&edition, self.roots.iter().find(signs)?.key.digest());
        self.model.sell(&edition, sold);
        self.model.set_terms(&edition, model_terms);
        Some(self.model.install(&edition))
    }
}

fn container(member: &Member) -> (Node, ContainerIdentity) {
    (member.node.0, member.container.clone())
}

/// Returns the license's index in `known`, which is its id in the model. Adds it if it is new.
fn number_of(known: &mut Vec<LicenseId>, license: LicenseId) -> u32 {
    let place = known.iter().position(|one| *one == license).unwrap_or_else(|| {
        known.push(license);
        known.len() - 1
    });
    place as u32
}
