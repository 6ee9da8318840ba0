//! Gives a backup's usage history to the nodes that it is restored into.

use std::time::Duration;

use admin::connection::Connection;
use common::failure::Failure;
use futures_util::future::join_all;
use ledger::usage::Reach;
use wire::{v1, v2};

use super::super::backup::contents::Opened;
use super::super::backup::tell_progress;
use super::{Call, FINISH_MAX};

/// A request is sent once it has so many bytes of pages.
const REQUEST_BYTES: usize = 512 << 10;

/// Sends it to every host. One is enough, because the other nodes fetch what they lack.
pub(super) async fn send(
    connection: &Connection,
    call: &Call,
    opened: &Opened,
    reach: &Reach,
) -> Result<(), Failure> {
    let operator = connection.operator();
    let mut nodes: Vec<_> =
        connection.target.hosts.iter().map(|it| operator.at(it.clone())).collect();
    let (mut pages, mut sent) = (opened.pages()?, 0);
    loop {
        let mut request = v2::RestoreHistoryRequest { pages: Vec::new(), first: sent == 0 };
        let mut bytes = 0;
        while bytes < REQUEST_BYTES
            && let Some(page) = pages.next_page(reach)?
        {
            bytes += page.len();
            request.pages.push(page);
        }
        if bytes == 0 {
            return Ok(());
        }
        let replies =
            join_all(nodes.iter().map(|node| node.restore_history(request.clone()))).await;
        if let Some(Err(error)) = replies.first().filter(|_| replies.iter().all(Result::is_err)) {
            return Err(connection.failed(error).next("run the same command again"));
        }
        let mut replies = replies.iter();
        nodes.retain(|_| replies.next().is_some_and(Result::is_ok));
        tell_progress(call, sent, bytes as u64, reach.bytes);
        sent += bytes as u64;
    }
}

/// Waits until the leader has all of it.
pub(super) async fn wait(connection: &Connection, reach: &Reach) -> Result<(), Failure> {
    let (from_page, until_page) = (Some(reach.kept), Some(reach.kept + 1));
    let first = v1::UsagePagesRequest { from_page, until_page, ..Default::default() };
    let deadline = tokio::time::Instant::now() + FINISH_MAX;
    loop {
        let Err(error) = connection.operator().usage_pages(first).await else { return Ok(()) };
        let failure = connection.unread(&error);
        if failure.reason() != "HISTORY_INCOMPLETE" || tokio::time::Instant::now() >= deadline {
            return Err(failure);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
