//! Fetches the pages of usage history that this node lacks after installing a snapshot.
//!
//! The newest pages are fetched first. Each page is verified against the hash in its successor, so
//! any peer can supply it. The peers are asked in turn, so that a slow, broken or hostile one
//! cannot block the others. After a restart, the backfill resumes where it stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use wire::peer::HistoryRequest;

use crate::peer::pool::{Client, Peers};
use crate::store::history::{History, Unfit};

/// The maximum number of pages in one request or reply.
pub(crate) const PAGES_MAX: u64 = 1_024;
/// The maximum size of the pages in one reply, unless a single page is larger.
pub(crate) const PAGES_BYTES_MAX: usize = 1 << 20;
/// The size limit for decoding a reply. Its margin over `PAGES_BYTES_MAX` far exceeds any page.
const ANSWER_BYTES_MAX: usize = 2 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests are sized to take at most this long, because heartbeats share a slow link with them.
const REQUEST_TARGET: Duration = Duration::from_millis(250);
/// The first delay after a round without progress. It doubles with each further such round.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest delay between two rounds.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Fetches pages whenever some are missing. Never returns.
pub(crate) async fn run(history: History, peers: Peers) {
    let mut changes = history.changes();
    loop {
        changes.mark_unchanged();
        match history.missing() {
            None => {
                // The sender lives as long as `history`.
                let _ = changes.changed().await;
            }
            Some(missing) => {
                tracing::info!(from = missing.from, until = missing.until, "fetching history");
                let nodes = || peers.ids();
                fetch(&history, nodes, |peer, request| ask(peers.calls(peer), request)).await;
                tracing::info!("history is complete");
            }
        }
    }
}

/// Asks `nodes` until nothing is missing.
async fn fetch<A: Answer>(
    history: &History,
    nodes: impl Fn() -> Vec<u64>,
    ask: impl Fn(u64, HistoryRequest) -> A,
) {
    let (mut failures, mut request_pages) = (0_u32, BTreeMap::new());
    while history.missing().is_some() {
        let mut made_progress = false;
        for peer in nodes() {
            let size = request_pages.entry(peer).or_insert(1);
            match fetch_from_peer(history, size, |request| ask(peer, request)).await {
                Ok(taken) => made_progress |= taken,
                Err(FetchError::Unfit(unfit)) => {
                    tracing::warn!(peer, %unfit, "rejected history from this node");
                }
                Err(useless) => tracing::debug!(peer, %useless, "no history from this node"),
            }
        }
        if made_progress {
            failures = 0;
        } else {
            tokio::time::sleep(common::backoff::exponential(PAUSE, PAUSE_MAX, failures)).await;
            failures = failures.saturating_add(1);
        }
    }
}

/// A future of the requested pages, in order from the first. The last ones may be left out.
trait Answer: Future<Output = Result<Vec<Vec<u8>>, Status>> {}
impl<T: Future<Output = Result<Vec<Vec<u8>>, Status>>> Answer for T {}

/// Why a peer supplied no usable pages.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{0}")]
    NoAnswer(#[from] Box<Status>),
    #[error("it returned no pages")]
    Empty,
    #[error(transparent)]
    Unfit(#[from] Unfit),
}

/// Asks one peer for the newest `size` missing pages, and adapts `size` to the link and to the size
/// of the pages. Returns whether the missing range has changed.
async fn fetch_from_peer<A: Answer>(
    history: &History,
    size: &mut u64,
    ask: impl Fn(HistoryRequest) -> A,
) -> Result<bool, FetchError> {
    let Some(missing) = history.missing() else { return Ok(false) };
    loop {
        let (count, began) = ((*size).min(missing.until - missing.from), Instant::now());
        *size = count.div_ceil(2);
        let (from_page, until_page) = (missing.until - count, missing.until);
        let pages = ask(HistoryRequest { from_page, until_page }).await.map_err(Box::new)?;
        if pages.len() as u64 >= count {
            let (took, bytes) = (began.elapsed(), pages.iter().map(Vec::len).sum::<usize>());
            if took < REQUEST_TARGET / 2 && bytes < PAGES_BYTES_MAX / 2 {
                *size = PAGES_MAX.min(2 * count);
            } else if took < REQUEST_TARGET {
                *size = count;
            }
            history.fill(&pages).await?;
            return Ok(history.missing().as_ref() != Some(&missing));
        }
        // The oldest pages filled the reply, but the newest are needed first. Ask for fewer.
        if count == 1 {
            return Err(FetchError::Empty);
        }
    }
}

async fn ask(client: Option<Client>, request: HistoryRequest) -> Result<Vec<Vec<u8>>, Status> {
    let client = client.ok_or_else(|| Status::not_found("no such peer"))?;
    let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, client.history(request)).await;
    let answer = answer.map_err(|_| Status::deadline_exceeded("no answer in time"))?;
    Ok(answer?.into_inner().pages)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use ledger::Ledger;
    use ledger::usage::{Reach, hash};

    use super::*;
    use crate::store::history::testing::chain;
    use crate::store::sim_disk::Platter;

    /// Returns a history that lacks all of `pages`.
    async fn history_without(pages: &[Vec<u8>]) -> History {
        let reach = Ledger::new().history();
        let history = History::open(Platter::new().open(), &reach).await.expect("an empty disk");
        let head = hash(pages.last().expect("some pages"));
        let reach = Reach { pages: pages.len() as u64, head, ..reach };
        history.skip(0, &reach).await.expect("a good disk");
        history
    }

    /// How a fake peer replies.
    #[derive(Clone, Copy)]
    enum Behavior {
        /// With the requested pages, up to this many.
        Correct(usize),
        /// With the requested pages, after this time for each.
        Slow(Duration),
        /// With no pages.
        Empty,
        /// With the requested number of empty pages.
        Blank,
        /// With every page altered.
        Altered,
        /// With more than was asked for.
        TooMany,
        /// With a timeout.
        Late,
    }

    /// Fake peers, and the number of requests to each.
    struct Nodes {
        pages: Vec<Vec<u8>>,
        behaviors: Vec<Behavior>,
        asked: RefCell<BTreeMap<u64, u32>>,
    }

    impl Nodes {
        fn new(pages: &[Vec<u8>], behaviors: &[Behavior]) -> Self {
            Self { pages: pages.to_vec(), behaviors: behaviors.to_vec(), asked: RefCell::default() }
        }

        async fn fill(&self, history: &History) {
            let nodes = || (0..self.behaviors.len() as u64).collect();
            fetch(history, nodes, |node, request| self.answer(node, request)).await;
        }

        async fn answer(&self, node: u64, request: HistoryRequest) -> Result<Vec<Vec<u8>>, Status> {
            *self.asked.borrow_mut().entry(node).or_default() += 1;
            // A loop without a delay would keep the paused clock from reaching the test's timeout.
            assert!(self.asked(node) < 100_000, "node {node} is asked in a loop");
            let range = request.from_page as usize..request.until_page as usize;
            let asked = self.pages[range].iter().cloned();
            Ok(match self.behaviors[node as usize] {
                Behavior::Correct(pages_max) => asked.take(pages_max).collect(),
                Behavior::Slow(per_page) => {
                    let time = per_page * asked.len() as u32;
                    assert!(time <= 2 * REQUEST_TARGET, "the link is blocked for {time:?}");
                    tokio::time::sleep(time).await;
                    asked.collect()
                }
                Behavior::Empty => Vec::new(),
                Behavior::Blank => asked.map(|_| Vec::new()).collect(),
                Behavior::Altered => asked
                    .map(|mut page| {
                        page[40] ^= 1;
                        page
                    })
                    .collect(),
                Behavior::TooMany => self.pages.iter().cloned().cycle().take(5_000).collect(),
                Behavior::Late => {
                    tokio::time::sleep(REQUEST_TIMEOUT).await;
                    return Err(Status::deadline_exceeded("no answer in time"));
                }
            })
        }

        fn asked(&self, node: u64) -> u32 {
            self.asked.borrow().get(&node).copied().unwrap_or(0)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_backfill_completes_from_replies_with_few_pages() {
        let pages = chain(3_000);
        for pages_max in [1, 7, 1_000, 2_000] {
            let history = history_without(&pages).await;
            Nodes::new(&pages, &[Behavior::Correct(pages_max)]).fill(&history).await;
            assert_eq!(history.read(0..3_000, usize::MAX).await.expect("all pages"), pages);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_backfill_completes_over_a_slow_link_without_blocking_it() {
        let pages = chain(3_000);
        for millis in [1, 30, 400] {
            let history = history_without(&pages).await;
            let slow = Behavior::Slow(Duration::from_millis(millis));
            Nodes::new(&pages, &[slow]).fill(&history).await;
            assert_eq!(history.read(0..3_000, usize::MAX).await.expect("all pages"), pages);
        }
    }

    /// Peers with useless replies are asked only a few times a minute, and no page is stored.
    #[tokio::test(start_paused = true)]
    async fn the_backfill_backs_off_from_peers_with_unusable_replies() {
        let pages = chain(2_000);
        for behavior in [Behavior::Empty, Behavior::Blank, Behavior::Altered, Behavior::Late] {
            let history = history_without(&pages).await;
            let before = history.missing();
            let nodes = Nodes::new(&pages, &[behavior, behavior]);
            let minute = tokio::time::timeout(Duration::from_secs(60), nodes.fill(&history)).await;
            assert!(minute.is_err(), "the backfill must not complete");
            assert!((1..=150).contains(&nodes.asked(0)), "asked {} times", nodes.asked(0));
            assert_eq!(history.missing(), before);
            assert!(history.read(1_999..2_000, 1).await.is_err(), "no page must be stored");
        }
    }

    /// The faulty peers cause no additional requests to the correct one.
    #[tokio::test(start_paused = true)]
    async fn one_correct_peer_among_faulty_ones_completes_the_backfill() {
        let pages = chain(3_000);
        let alone = Nodes::new(&pages, &[Behavior::Correct(1_024)]);
        alone.fill(&history_without(&pages).await).await;
        for behavior in
            [Behavior::Empty, Behavior::Blank, Behavior::Altered, Behavior::TooMany, Behavior::Late]
        {
            let history = history_without(&pages).await;
            let nodes = Nodes::new(&pages, &[behavior, Behavior::Correct(1_024), behavior]);
            nodes.fill(&history).await;
            assert_eq!(history.missing(), None);
            assert_eq!(history.read(0..3_000, usize::MAX).await.expect("all pages"), pages);
            assert!(
                nodes.asked(1) <= alone.asked(0),
                "the correct peer got {} requests",
                nodes.asked(1)
            );
        }
    }
}
