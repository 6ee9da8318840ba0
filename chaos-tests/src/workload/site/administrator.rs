//! The site's operator, who changes licenses, policy and the feature level during the faults.

use std::time::Duration;

use license::product::{LicenseId, ProductCode};
use license::terms::Terms;
use node::net::identity::token_digest;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;
use trine_client::Operator;
use wire::v2::AccountToken;

use super::catalog::{self, NAMED, NORTH, OLD_CAD, TOKENS, TRIAL};
use super::factory::{self, LINE};
use super::{Feature, Site};

/// The devices of each account. A device's subject is also the secret of its bearer token.
pub(super) const DEVICES: [&str; 3] = ["ann/laptop", "bob/desktop", "bob/tablet"];

pub(super) fn device_subject(account: &str, device: usize) -> String {
    format!("acct:{account}/{}", DEVICES[device])
}

impl Site {
    /// Installs the licenses that the initial feature level supports.
    pub(super) async fn install_initial_licenses(&self) {
        self.install_for_level(&self.sim.operator().operator(), 0, self.plan.levels[0]).await;
        if self.plan.is_single_server {
            self.count("single-server");
        }
    }

    /// Makes ten rounds of changes, the last of them at about `until`.
    pub(super) async fn administer(&self, until: Duration) {
        let operator = &self.sim.operator().operator();
        let mut rng = self.sim.inner.seed.stream("administrator", 0);
        let (mut levels, mut revision) = (self.plan.levels.iter().copied(), 0);
        let mut level = levels.next().expect("the first level");
        for round in 1..=10 {
            if level >= 2 {
                let source = catalog::policy(revision, level);
                self.retry("apply a policy", async || {
                    operator.apply_policy(&source, revision).await
                })
                .await;
                revision += 1;
            }
            sleep((until * round / 10).saturating_sub(self.sim.now())).await;
            if round % 2 == 0
                && let Some(next) = levels.next()
            {
                self.retry("raise the level", async || operator.upgrade(Some(next), false).await)
                    .await;
                self.count("level-raised");
                self.install_for_level(operator, std::mem::replace(&mut level, next), next).await;
            }
            match round {
                5 | 6 if self.has(Feature::Accounts) => {
                    let assigned = [&NORTH[..], &NORTH[..1], &NORTH[1..], &[]];
                    let assigned =
                        DEVICES.map(|_| *assigned.choose(&mut rng).expect("a nonempty list"));
                    self.set_tokens(operator, "north", Some(assigned)).await;
                }
                9 if self.has(Feature::Accounts) => {
                    self.retry("remove an account", async || {
                        operator.remove_account("north").await
                    })
                    .await;
                    self.count("account-removed");
                }
                7 if self.has(Feature::Counts) => {
                    let license = &self.license(OLD_CAD);
                    self.retry("remove a license", async || operator.remove_license(license).await)
                        .await;
                    self.count("license-removed");
                }
                8 if self.has(Feature::Trial) => {
                    let license = &self.license(TRIAL);
                    self.retry("start emergency mode", async || {
                        operator.start_emergency(license).await
                    })
                    .await;
                }
                _ => {}
            }
            if round > 6
                && let Some((_, mut terms)) =
                    self.licenses().into_iter().find(|it| it.1.license.product.0 == TOKENS)
            {
                // Every second price list omits `plot`.
                let prices = [("sketch", 1 + round % 3), ("solve", 4 + round % 2), ("plot", 1)];
                catalog::set_prices(&mut terms, &prices[..2 + round as usize % 2]);
                terms.serial.0 = round.into();
                self.install(operator, &terms).await;
                self.count("price-changed");
            }
            if round % 3 == 0 && level >= 4 {
                let length_ms = rng.random_range(0..4_000);
                self.retry("open a window", async || operator.set_maintenance(length_ms).await)
                    .await;
                self.count("maintenance");
            }
            if round % 4 == 0 && self.has(Feature::Named) {
                let (license, user) = (&self.license(NAMED), &format!("user-{}", round / 4));
                self.retry("remove a user", async || {
                    operator.remove_named_user(license, user).await
                })
                .await;
            }
        }
    }

    /// Installs the licenses that need a level above `before` and up to `level`, and sets up their
    /// users.
    async fn install_for_level(&self, operator: &Operator, before: u16, level: u16) {
        let is_new = |needed: u16| before < needed && needed <= level;
        let licenses = self.licenses();
        for (_, terms) in licenses.iter().filter(|(needed, _)| is_new(*needed)) {
            self.install(operator, terms).await;
        }
        if is_new(2) && self.has(Feature::Factory) {
            self.retry("allow a line", async || operator.allow_line("chip", LINE, true).await)
                .await;
            let denied = [factory::device(0)];
            self.retry("deny a device", async || {
                operator.deny_devices("chip", &denied, true).await
            })
            .await;
        }
        if is_new(3) && self.has(Feature::Accounts) {
            self.set_tokens(operator, "north", None).await;
            self.set_tokens(operator, "south", None).await;
        }
        if is_new(3) && licenses.len() > 64 {
            self.count("many-licenses");
        }
    }

    async fn install(&self, operator: &Operator, terms: &Terms) {
        let issued = self.sim.issue(|vendor, rng| {
            vendor.issue(&self.request, terms.clone(), rng).expect("valid terms")
        });
        self.retry("install a license", async || operator.install_license(issued.encode()).await)
            .await;
    }

    /// Replaces an account's bearer tokens. `assigned` lists each device's licenses, and a device
    /// with an empty list is removed. With `None`, every device may use all licenses.
    async fn set_tokens(&self, operator: &Operator, account: &str, assigned: Option<[&[u32]; 3]>) {
        let token = |device| {
            let subject = device_subject(account, device);
            let codes = assigned.iter().flat_map(|it| it[device]);
            AccountToken {
                digest: token_digest(&subject).to_vec(),
                subject,
                // Far in the future, because faults move wall clocks by years.
                expires_ms: 10_i64.pow(14),
                licenses: codes.map(|code| self.license(*code)).collect(),
                all_licenses: assigned.is_none(),
            }
        };
        let tokens =
            (0..DEVICES.len()).map(token).filter(|it| it.all_licenses || !it.licenses.is_empty());
        let tokens: Vec<_> = tokens.collect();
        self.retry("set tokens", async || {
            operator.set_account_tokens(account, tokens.clone()).await
        })
        .await;
    }

    fn license(&self, code: u32) -> String {
        let first = self.sim.terms(&self.request, 1).license;
        LicenseId { product: ProductCode(code), ..first }.to_string()
    }
}
