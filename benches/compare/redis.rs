//! A semaphore on Redis: a script on one server, and a copy on a second before it counts.
//!
//! A weaker promise than the others': the copy need not be on a disk, and what the
//! first server had acknowledged is lost when the wrong one of the others takes over.
//! It speaks no TLS here, which is to its advantage.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::cpu::Processes;
use crate::crowd::{self, Worker};
use crate::semaphore::TTL;
use crate::{Failure, Turn, free_ports};

const HOST: &str = "127.0.0.1";

/// Who found no seat free looks again after so long.
const PAUSE: Duration = Duration::from_millis(1);
/// How long Redis may take over anything.
const PATIENCE: Duration = Duration::from_secs(30);

/// Takes a seat for a holder, unless that many live ones are taken.
const TAKE: &str = "\
local now = redis.call('TIME')[1]
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then return 0 end
redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[3])
return 1";

/// One server and two copies of it. They end with this.
pub(crate) struct Redis {
    client: redis::Client,
    servers: Vec<Child>,
    _dir: TempDir,
}

impl Redis {
    pub(crate) async fn start(program: &Path) -> Result<Self, Failure> {
        let dir = tempfile::Builder::new().prefix("compare-").tempdir()?;
        let ports = free_ports(3)?;
        let mut servers = Vec::new();
        for port in &ports {
            let own = dir.path().join(port.to_string());
            std::fs::create_dir(&own)?;
            let mut server = Command::new(program);
            server.args(["--port", &port.to_string(), "--bind", HOST, "--save", ""]).arg("--dir");
            server.arg(&own).args(["--appendonly", "yes", "--appendfsync", "always"]);
            if *port != ports[0] {
                server.args(["--replicaof", HOST, &ports[0].to_string()]);
            }
            let started = server.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
            servers.push(started.spawn().map_err(|error| {
                format!("{}: {error}\n  get it: apt-get install redis-server", program.display())
            })?);
        }
        let client = redis::Client::open(format!("redis://{HOST}:{}", ports[0]))?;
        let joined = tokio::time::timeout(PATIENCE, both_copies(&client)).await;
        joined.map_err(|_| "Redis has no two copies")?;
        Ok(Self { client, servers, _dir: dir })
    }

    /// Lets so many clients take and give back `seats`.
    pub(crate) async fn work(
        &self,
        seats: u32,
        clients: u32,
        secs: Duration,
    ) -> Result<Turn, Failure> {
        // A slow moment of the disk is to be measured; by default it ends the connection.
        let patient = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let connect = || self.client.get_multiplexed_async_connection_with_config(&patient);
        let mut workers = Vec::new();
        for number in 0..clients {
            let mut connection = connect().await?;
            let take =
                redis::cmd("SCRIPT").arg("LOAD").arg(TAKE).query_async(&mut connection).await?;
            workers.push(Taker { connection, take, seats, number });
        }
        let servers = self.servers.iter().filter_map(Child::id).collect();
        crowd::work(workers, secs, &Processes::with_servers(servers)).await
    }
}

async fn both_copies(client: &redis::Client) {
    loop {
        if let Ok(mut connection) = client.get_multiplexed_async_connection().await {
            let copies = redis::cmd("WAIT").arg(2).arg(100).query_async(&mut connection).await;
            if copies == Ok(2) {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

struct Taker {
    connection: MultiplexedConnection,
    /// The script's digest.
    take: String,
    seats: u32,
    number: u32,
}

impl Worker for Taker {
    async fn operate(&mut self) -> Result<Option<Instant>, Failure> {
        loop {
            let mut take = redis::cmd("EVALSHA");
            take.arg(&self.take).arg(1).arg("seats").arg(self.seats).arg(TTL).arg(self.number);
            if self.once_copied(take).await? == 1 {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let seated = Instant::now();
        let mut release = redis::cmd("ZREM");
        release.arg("seats").arg(self.number);
        match self.once_copied(release).await? {
            1 => Ok(Some(seated)),
            _ => Err("a seat was lost".into()),
        }
    }
}

impl Taker {
    /// The answer to `command` once one other server has it.
    async fn once_copied(&mut self, command: redis::Cmd) -> Result<u32, Failure> {
        let mut both = redis::pipe();
        // Without a time limit (0) WAIT answers when a copy has it, so its count says nothing.
        both.add_command(command).cmd("WAIT").arg(1).arg(0).ignore();
        let (answer,): (u32,) = both.query_async(&mut self.connection).await?;
        Ok(answer)
    }
}
