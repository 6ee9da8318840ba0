//! Leases on etcd that are kept alive. Its leader keeps their deadlines in memory: a
//! keep-alive is no write, and a new leader gives every lease its whole time again.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use crate::cpu::Processes;
use crate::crowd::{self, Worker};
use crate::etcd::Etcd;
use crate::etcd::api::lease_client::LeaseClient;
use crate::etcd::api::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use crate::semaphore::TTL;
use crate::{Failure, Turn};

/// Lets so many clients keep `leases` alive, each its part.
pub(crate) async fn work(
    etcd: &Etcd,
    leases: u32,
    clients: u32,
    secs: Duration,
) -> Result<Turn, Failure> {
    let keepers = (0..clients).map(|number| {
        let channel = etcd.connect();
        let own = (number..leases).step_by(clients as usize).count();
        tokio::spawn(Keeper::begin(LeaseClient::new(channel), own))
    });
    let mut workers = Vec::new();
    for keeper in keepers.collect::<Vec<_>>() {
        workers.push(keeper.await??);
    }
    crowd::work(workers, secs, &Processes::with_servers(etcd.pids())).await
}

pub(crate) struct Keeper {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
    /// The next is in front.
    leases: VecDeque<i64>,
}

impl Keeper {
    pub(crate) async fn begin(
        mut client: LeaseClient<tonic::transport::Channel>,
        count: usize,
    ) -> Result<Self, Failure> {
        let mut leases = VecDeque::new();
        for _ in 0..count {
            leases.push_back(
                client.lease_grant(LeaseGrantRequest { ttl: TTL }).await?.into_inner().id,
            );
        }
        let (requests, asked) = mpsc::unbounded_channel();
        // etcd opens its side of the stream with the first answer.
        let first = leases.front().copied().ok_or("a client without a lease")?;
        requests.send(LeaseKeepAliveRequest { id: first })?;
        let answers = client.lease_keep_alive(UnboundedReceiverStream::new(asked)).await?;
        let mut keeper = Self { requests, answers: answers.into_inner(), leases };
        keeper.answer().await?;
        Ok(keeper)
    }

    async fn answer(&mut self) -> Result<(), Failure> {
        match self.answers.message().await? {
            Some(answer) if answer.ttl > 0 => Ok(()),
            Some(_) => Err("a lease has ended".into()),
            None => Err("etcd ended the stream".into()),
        }
    }
}

impl Worker for Keeper {
    async fn operate(&mut self) -> Result<Option<Instant>, Failure> {
        self.leases.rotate_left(1);
        let id = self.leases.front().copied().ok_or("a client without a lease")?;
        self.requests.send(LeaseKeepAliveRequest { id })?;
        self.answer().await?;
        Ok(None)
    }
}
