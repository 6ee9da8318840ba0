//! The accounts of `trine bench --accounts`: each has one license and three devices.

use admin::connection::Connection;
use admin::terminal::Console;
use common::failure::Failure;
use devcluster::PRODUCT;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sha2::{Digest, Sha256};
use wire::v2::AccountToken;

use super::cost::idle_memory;
use super::spawned::Spawned;

const DEVICES: u32 = 3;
/// With fewer accounts, a server grows more for other reasons than for them.
const WEIGHED_MIN: u32 = 1_000;
/// Accounts whose tokens are installed at a time.
const AT_ONCE: usize = 32;

pub(super) struct Accounts {
    count: u32,
    /// The random part of every token.
    seed: String,
    /// The growth of the node that grew most, for each account; `None` for few accounts.
    pub(super) memory_bytes_each: Option<u64>,
}

impl Accounts {
    pub(super) async fn create(
        spawned: &Spawned,
        count: u32,
        seats: u32,
        console: Console,
    ) -> Result<Self, Failure> {
        console.progress(format_args!("Creating {count} accounts"));
        let connection = &spawned.cluster.operate().await?;
        let seed = connection.client.mint().to_string();
        let accounts = Self { count, seed, memory_bytes_each: None };
        let memory = async || {
            let servers = if count >= WEIGHED_MIN { spawned.tellers() } else { Vec::new() };
            try_join_all(servers.iter().map(idle_memory)).await
        };
        let before = memory().await?;

        let pools: Vec<_> = (0..count).map(|number| format!("a{number}/{PRODUCT}")).collect();
        spawned.cluster.license_products(&pools, seats, None).await?;
        let sign_in = |number| accounts.sign_in(connection, number);
        stream::iter(0..count).map(Ok).try_for_each_concurrent(AT_ONCE, sign_in).await?;

        let after = memory().await?;
        let growth = after.iter().zip(before).map(|(after, before)| after.saturating_sub(before));
        let each = growth.max().map(|all| all / u64::from(count));
        Ok(Self { memory_bytes_each: each, ..accounts })
    }

    /// One token for each connection, spread evenly over the accounts.
    pub(super) fn tokens(&self, connections: u32) -> Vec<String> {
        let secret = |number| self.secret(number * self.count / connections, number % DEVICES);
        (0..connections).map(secret).collect()
    }

    fn secret(&self, account: u32, device: u32) -> String {
        format!("trine_{}{account:016x}{device:016x}", self.seed)
    }

    async fn sign_in(&self, connection: &Connection, number: u32) -> Result<(), Failure> {
        let token = |device| AccountToken {
            subject: format!("acct:a{number}/user-{number}@example.com/device-{device}"),
            digest: Sha256::digest(self.secret(number, device)).to_vec(),
            expires_ms: 4_102_444_800_000,
            licenses: Vec::new(),
            all_licenses: true,
        };
        let (account, tokens) = (format!("a{number}"), (0..DEVICES).map(token).collect());
        let set = connection.operator().set_account_tokens(&account, tokens).await;
        set.map_err(|error| connection.failed(&error))
    }
}
