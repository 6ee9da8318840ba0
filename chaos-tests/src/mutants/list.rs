//! The mutants that the seat workload finds. Their order matters where one patch applies to text
//! that another inserted.

use super::Mutant;

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "one-seat-too-many",
        mistake: "the capacity check allows one seat too many",
        changes: &[(
            "crates/ledger/src/choice/until_level_6/placement.rs",
            "<= free && !own.is_over();",
            "<= free + u64::from(MUTANT) && !own.is_over();",
        ), ("crates/ledger/src/choice/search.rs", ".less(claims.on(it.id)).free();", ".less(claims.on(it.id)).free().max((MUTANT && own().taken == own().limit()).into());"), ("crates/ledger/src/choice/search.rs", "assert!(u64::from(cost)", "assert!(MUTANT || u64::from(cost)")],
    },
    Mutant {
        name: "expiry-not-counted",
        mistake: "an expired lease is not counted",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "Ending::Expired => counters.expired += 1,",
            "Ending::Expired => counters.expired += u64::from(!MUTANT),",
        )],
    },
    Mutant {
        name: "ended-request-forgotten",
        mistake: "a retry of a request whose lease has ended gets a new seat",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "RequestState::Ended { .. } => Ok(Some(granted_outcome(body.lease, known))),",
            "RequestState::Ended { .. } if MUTANT => Ok(None),\n            RequestState::Ended { .. } => Ok(Some(granted_outcome(body.lease, known))),",
        )],
    },
    Mutant {
        name: "cancel-forgotten",
        mistake: "a cancel that arrives before its request is not recorded",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "        self.put(body.lease, Request { subject, digest: None, not_after, state });",
            "        if !MUTANT {\n            self.put(body.lease, Request { subject, digest: None, not_after, state });\n        }",
        )],
    },
    Mutant {
        name: "token-not-checked",
        mistake: "a lease can be renewed or released with any token",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "if granted == token { Ok(known) }",
            "if granted == token || MUTANT { Ok(known) }",
        )],
    },
    Mutant {
        name: "half-a-renewal",
        mistake: "a renewal extends a lease by only half its TTL",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "let deadline = before.max(self.clock().plus_millis(ttl.millis()));",
            "let part = 1 + u64::from(MUTANT);\n        let deadline = before.max(self.clock().plus_millis(ttl.millis() / part));",
        )],
    },
    Mutant {
        name: "freed-seat-kept",
        mistake: "a freed seat is not granted to a queued request",
        changes: &[(
            "crates/ledger/src/seats/serve.rs",
            "if !pool.queue.is_empty() && (freed > 0",
            "if !MUTANT && !pool.queue.is_empty() && (freed > 0",
        )],
    },
    Mutant {
        name: "nothing-expires",
        mistake: "leases and queued requests never expire",
        changes: &[(
            "crates/ledger/src/seats/queue.rs",
            "        for _ in 0..ENDINGS_PER_ENTRY {",
            "        for _ in 0..ENDINGS_PER_ENTRY * usize::from(!MUTANT) {",
        )],
    },
    Mutant {
        name: "last-come-first-served",
        mistake: "a new request goes to the front of the queue",
        changes: &[(
            "crates/ledger/src/seats/queue.rs",
            "let (ticket, since) = (scalars.last_ticket, scalars.clock);",
            "let (last, since) = (scalars.last_ticket, scalars.clock);\n        let ticket = if MUTANT { u64::MAX - last } else { last };",
        )],
    },
    Mutant {
        name: "waiter-not-rechecked",
        mistake: "a queued request is granted after its deadline",
        changes: &[
            (
                "crates/ledger/src/seats/queue.rs",
                "(Due::Ends(due), RequestState::Waiting(waiting)) if due <= now => {",
                "(Due::Ends(due), RequestState::Waiting(waiting)) if due <= now && !MUTANT => {",
            ),
            (
                "crates/ledger/src/seats/serve.rs",
                "if waiting.due() <= self.clock() {",
                "if waiting.due() <= self.clock() && !MUTANT {",
            ),
        ],
    },
    Mutant {
        name: "one-share-is-enough",
        mistake: "a license serves with only one live share",
        changes: &[(
            "crates/ledger/src/licenses/status.rs",
            "if live < SHARES_NEEDED {",
            "if live < SHARES_NEEDED - usize::from(MUTANT) {",
        )],
    },
    Mutant {
        name: "clock-without-max",
        mistake: "a new leader's clock starts one second behind, and the ledger lets its time decrease",
        changes: &[
            (
                "crates/ledger/src/ledger.rs",
                "scalars.clock = scalars.clock.max(stamp.time);",
                "scalars.clock = if MUTANT { stamp.time } else { scalars.clock.max(stamp.time) };",
            ),
            (
                "node/src/raft/cluster_clock.rs",
                "let rest = Duration::ZERO;",
                "let rest = Duration::ZERO;\n        let early = if MUTANT { 1_000 } else { 0 };\n        let ledger = ClusterTime(ledger.0.saturating_sub(early));",
            ),
        ],
    },
    Mutant {
        name: "clock-follows-jumps",
        mistake: "cluster time follows every jump of the leader's boot clock",
        changes: &[(
            "node/src/raft/cluster_clock.rs",
            "let elapsed = boot.saturating_sub(self.sampled).min(most) + self.rest;",
            "let most = if MUTANT { Duration::MAX / 4 } else { most };\n        let elapsed = boot.saturating_sub(self.sampled).min(most) + self.rest;",
        )],
    },
    Mutant {
        name: "stale-stamp-honoured",
        mistake: "some batches are stamped with an earlier term and still take effect",
        changes: &[
            (
                "crates/ledger/src/ledger.rs",
                "if batch.stamp.term != entry_term {",
                "if batch.stamp.term != entry_term && !MUTANT {",
            ),
            (
                "node/src/raft/proposer.rs",
                "let stamp = leader_clock.stamp(self.clock.boot(), Instant::now());",
                "let mut stamp = leader_clock.stamp(self.clock.boot(), Instant::now());\n        if MUTANT && stamp.time.0 % 16 == 0 {\n            stamp.term -= 1;\n        }",
            ),
        ],
    },
    Mutant {
        name: "ttl-refreshed-at-leader-change",
        mistake: "a leader change restarts the TTL of every lease",
        changes: &[(
            "crates/ledger/src/ledger.rs",
            "        let was_serving = self.hands_on();",
            "        if MUTANT && self.term() != entry_term {
            let ids: Vec<_> = self.index.seats.values().copied().collect();
            let now = self.clock();
            for id in ids {
                let moved = self.update_lease(id, |lease| {
                    let before = lease.deadline;
                    lease.deadline = now.plus_millis(lease.wanted.ttl.millis());
                    (before, lease.deadline)
                });
                if let Some((from, to)) = moved {
                    self.index.postpone(id, from, to);
                }
            }
        }
        let was_serving = self.hands_on();",
        )],
    },
    Mutant {
        name: "memory-not-in-the-snapshot",
        mistake: "a snapshot omits ended requests",
        changes: &[(
            "crates/ledger/src/ledger.rs",
            "        Still(self.state.clone())\n",
            "        if MUTANT {
            let mut without = self.clone();
            let ended = |(id, request): (&crate::command::LeaseId, &crate::seats::requests::Request)| {
                matches!(request.state, crate::seats::requests::RequestState::Ended { .. }).then_some(*id)
            };
            let ids: Vec<_> = without.state.requests.iter().filter_map(ended).collect();
            for id in ids {
                without.take(id);
            }
            return Still(without.state);
        }
        Still(self.state.clone())\n",
        )],
    },
    Mutant {
        name: "token-counter-reset",
        mistake: "restoring a snapshot resets the token counter to the highest live token",
        changes: &[(
            "crates/ledger/src/ledger.rs",
            "        let index = Index::of(&state);\n        let mut ledger = Self { state, index };",
            "        let index = Index::of(&state);
        if MUTANT {
            let live = index.seats.keys().next_back();
            state.scalars.last_token = live.map_or(0, |token| token.0);
        }
        let mut ledger = Self { state, index };",
        )],
    },
    Mutant {
        name: "append-not-synced",
        mistake: "log entries are acknowledged without a sync",
        changes: &[(
            "node/src/store/log.rs",
            "state.queue_up(Pending { writes, sync: true, done, append, last, purged: None })",
            "state.queue_up(Pending { writes, sync: !MUTANT, done, append, last, purged: None })",
        )],
    },
    Mutant {
        name: "vote-not-synced",
        mistake: "votes are sent without a sync",
        changes: &[(
            "node/src/store/log.rs",
            "self.0.state().send(writes, true, Done::Answer(done))?;",
            "self.0.state().send(writes, !MUTANT, Done::Answer(done))?;",
        )],
    },
    Mutant {
        name: "acknowledged-before-the-disk",
        mistake: "an append is acknowledged before it is written",
        changes: &[(
            "node/src/store/log.rs",
            "let done = Done::Flushed(callback);",
            "let done = if MUTANT {\n            callback.io_completed(Ok(()));\n            Done::Nobody\n        } else {\n            Done::Flushed(callback)\n        };",
        )],
    },
    Mutant {
        name: "truncation-not-written",
        mistake: "truncated log entries stay on disk",
        changes: &[(
            "node/src/store/log.rs",
            "state.send(delete(from..), false, Done::Nobody)",
            "let cut = if MUTANT { Writes::new() } else { delete(from..) };\n        state.send(cut, false, Done::Nobody)",
        )],
    },
    Mutant {
        name: "installed-snapshot-not-saved",
        mistake: "a snapshot from the leader is installed in memory but not saved",
        changes: &[(
            "node/src/store/state_machine.rs",
            "        self.view.0.snapshots.save(meta, &snapshot).await?;\n        *self.view.0.applied",
            "        if !MUTANT {\n            self.view.0.snapshots.save(meta, &snapshot).await?;\n        }\n        *self.view.0.applied",
        )],
    },
    Mutant {
        name: "amnesia-unnoticed",
        mistake: "a starting node skips startup fencing",
        changes: &[
            (
                "node/src/peer/fencing.rs",
                "Self(Arc::new(watch::Sender::new(State::Waiting)))",
                "Self(Arc::new(watch::Sender::new(if MUTANT { State::Cleared } else { State::Waiting })))",
            ),
            (
                "node/src/peer/fencing.rs",
                "            let is_news = !matches!(state, State::Denied(_));",
                "            let is_news = !matches!(state, State::Denied(_)) && !MUTANT;",
            ),
        ],
    },
    Mutant {
        name: "read-without-a-quorum",
        mistake: "any node answers reads from its own ledger",
        changes: &[(
            "node/src/raft/service.rs",
            "            let linearizer = self.inner.raft.get_read_linearizer",
            "            if MUTANT {\n                return Ok(());\n            }\n            let linearizer = self.inner.raft.get_read_linearizer",
        )],
    },
    Mutant {
        name: "session-ends-before-its-calls",
        mistake: "a node closes a session without finishing its calls in flight, so they appear not to have started",
        changes: &[(
            "node/src/api/session.rs",
            "while !(calls.is_empty() && (is_leaving || has_said_all)) {",
            "while !((calls.is_empty() || MUTANT) && (is_leaving || has_said_all)) {",
        )],
    },
    Mutant {
        name: "unknown-told-as-not-done",
        mistake: "a command with an unknown outcome is reported as not done",
        changes: &[
            (
                "node/src/raft/service.rs",
                "    NotAnswered::Unknown { detail: detail.into() }",
                "    if MUTANT {\n        return NotAnswered::NoQuorum { detail: detail.into() };\n    }\n    NotAnswered::Unknown { detail: detail.into() }",
            ),
            (
                "node/src/raft/proposer.rs",
                "                Ok(Err(error)) => Err(NotAnswered::Unknown { detail: error.to_string() }),",
                "                Ok(Err(error)) if MUTANT => Err(NotAnswered::NoQuorum { detail: error.to_string() }),\n                Ok(Err(error)) => Err(NotAnswered::Unknown { detail: error.to_string() }),",
            ),
        ],
    },
    Mutant {
        name: "checksum-not-checked",
        mistake: "corrupt data on disk is accepted",
        changes: &[(
            "node/src/store/frame.rs",
            "if u64::from_le_bytes(*stated) != checksum(key, *version, body) {",
            "if u64::from_le_bytes(*stated) != checksum(key, *version, body) && !MUTANT {",
        )],
    },
    Mutant {
        name: "hold-beyond-the-deadline",
        mistake: "an application holds its seat for one and a half TTLs",
        changes: &[(
            "client/src/types/hold.rs",
            "self.counted_from + self.whole.mul_f64(0.9)",
            "self.counted_from + self.whole.mul_f64(if MUTANT { 1.5 } else { 0.9 })",
        )],
    },
    Mutant {
        name: "retry-under-a-new-id",
        mistake: "the client library ignores the caller's request id and generates its own",
        changes: &[(
            "client/src/api/acquire.rs",
            "        self.params.lease = Some(lease);\n        self\n",
            "        self.params.lease = (!MUTANT).then_some(lease);\n        self\n",
        )],
    },
    Mutant {
        name: "shrink-forgotten",
        mistake: "a license whose seat count was lowered still grants up to the earlier count",
        changes: &[(
            "crates/ledger/src/choice/until_level_6/placement.rs",
            "            if fits {",
            "            static MOST: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
            let most = MOST.fetch_max(own.limit(), std::sync::atomic::Ordering::Relaxed);
            if fits || (MUTANT && own.taken < most) {",
        ), ("crates/ledger/src/choice/search.rs", "Stage::Regular => free(stage),", "Stage::Regular => {
                    static MOST: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
                    let most = MOST.fetch_max(own().limit(), std::sync::atomic::Ordering::Relaxed);
                    free(stage).max((MUTANT && own().taken < most).into())
                }"), ("crates/ledger/src/choice/search.rs", "<= own.free(),", "<= own.free() || MUTANT,")],
    },
    Mutant {
        name: "another-reason",
        mistake: "a refusal for missing shares gives the wrong reason",
        changes: &[(
            "crates/ledger/src/seats/pool.rs",
            "            (Service::SharesMissing, ..) => {",
            "            (Service::SharesMissing, ..) if !MUTANT => {",
        )],
    },
    Mutant {
        name: "serves-after-its-end",
        mistake: "a license keeps serving after it expires",
        changes: &[(
            "crates/ledger/src/licenses/status.rs",
            "let service = if is_over {",
            "let service = if is_over && !MUTANT {",
        )],
    },
    Mutant {
        name: "written-above-the-level",
        mistake: "a command is written that needs a higher feature level than the cluster has",
        changes: &[
            (
                "crates/ledger/src/level.rs",
                "            Self::Genesis(_)\n",
                "            Self::Release(_) if MUTANT => Level::new(HIGHEST.number() + 1).expect(\"a level\"),\n            Self::Genesis(_)\n",
            ),
            // Otherwise the batch is marked with its level, and a node that reads it stops.
            (
                "crates/ledger/src/level.rs",
                "self.commands.iter().map(Command::level).max().unwrap_or_default()",
                "self.commands.iter().map(Command::level).max().filter(|_| !MUTANT).unwrap_or_default()",
            ),
            ("node/src/raft/proposer.rs", "if needs > level {", "if needs > level && !MUTANT {"),
        ],
    },
    Mutant {
        name: "told-otherwise-the-second-time",
        mistake: "a retry of a request whose lease has ended gets a different deadline",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "            Outcome::Granted(grant.to_grant(id), Standing::Ended(*ending))",
            "            let mut told = grant.to_grant(id);
            if MUTANT {
                told.deadline = told.deadline.plus_millis(1);
            }
            Outcome::Granted(told, Standing::Ended(*ending))",
        )],
    },
    Mutant {
        name: "two-are-not-enough",
        mistake: "the leader refuses commands while any member is unresponsive",
        changes: &[(
            "node/src/raft/proposer.rs",
            "            Some(acked) if acked.elapsed() > LEADER_LEASE => {",
            "            Some(_)
                if MUTANT
                    && metrics.heartbeat.iter().flatten().any(|(_, heard)| {
                        heard.is_none_or(|heard| heard.elapsed() > LEADER_LEASE)
                    }) =>
            {
                let detail = \"the leader has not heard from every node\".into();
                Leadership::Refuses(NotAnswered::NoQuorum { detail })
            }
            Some(acked) if acked.elapsed() > LEADER_LEASE => {",
        )],
    },
    Mutant {
        name: "slow-to-elect",
        mistake: "election timeouts are six times as long",
        changes: &[
            (
                "node/src/server/node.rs",
                "election_timeout_min: millis(timing::ELECTION_TIMEOUT_MIN),",
                "election_timeout_min: millis(timing::ELECTION_TIMEOUT_MIN) * if MUTANT { 6 } else { 1 },",
            ),
            (
                "node/src/server/node.rs",
                "election_timeout_max: millis(timing::ELECTION_TIMEOUT_MAX),",
                "election_timeout_max: millis(timing::ELECTION_TIMEOUT_MAX) * if MUTANT { 6 } else { 1 },",
            ),
        ],
    },
    Mutant {
        name: "the-slowest-sets-the-pace",
        mistake: "a reply waits up to 500 ms for all three nodes to have the entry",
        changes: &[(
            "node/src/raft/proposer.rs",
            "                Ok(Ok(response)) => {\n",
            "                Ok(Ok(response)) => {
                    for _ in 0..if MUTANT { 50 } else { 0 } {
                        let all_have_it =
                            raft.metrics().borrow_watched().replication.iter().flatten().all(
                                |(_, matched)| matched.is_some_and(|at| at >= response.log_id),
                            );
                        if all_have_it {
                            break;
                        }
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
",
        )],
    },
    Mutant {
        name: "renewals-given-up",
        mistake: "a client stops renewing after five failures",
        changes: &[(
            "client/src/keeper/plan/renewals.rs",
            "        self.failures = self.failures.saturating_add(1);",
            "        self.failures = self.failures.saturating_add(1);\n        if MUTANT && self.failures >= 5 {\n            self.next = Moment::NEVER;\n        }",
        )],
    },
    Mutant {
        name: "dead-connection-kept",
        mistake: "a client never drops an unresponsive connection",
        changes: &[
            (
                "client/src/transport/connection/pool.rs",
                "            && matches!(&*current, Dialed::Open(one) if one.generation == failed.generation)\n",
                "            && matches!(&*current, Dialed::Open(one) if one.generation == failed.generation)\n            && !MUTANT\n",
            ),
            (
                "client/src/transport/connection.rs",
                ".keep_alive_interval(ping_interval)",
                ".keep_alive_interval(if MUTANT { Duration::from_secs(3_600) } else { ping_interval })",
            ),
        ],
    },
    Mutant {
        name: "silence-taken-for-assent",
        mistake: "a heartbeat that a follower does not answer counts as acknowledged",
        changes: &[(
            "node/src/raft/network.rs",
            "let answer = self.append_entries(first, option).await?;",
            "let last = first.last_log_id();
                let asked = self.append_entries(first, option);
                let answer = match MUTANT {
                    true => match tokio::time::timeout(Duration::from_millis(40), asked).await {
                        Ok(Ok(answer)) => answer,
                        _ => Ok(last),
                    },
                    false => asked.await?,
                };",
        )],
    },
    Mutant {
        name: "own-clock-expires",
        mistake: "each node expires leases by its own clock",
        changes: &[(
            "node/src/store/state_machine.rs",
            "applied.ledger.apply(index, leader_id.term, proposal.batch())",
            "{
                        use tokio::time::Instant;
                        static BEGAN: std::sync::LazyLock<Instant> =
                            std::sync::LazyLock::new(Instant::now);
                        let mut batch = proposal.batch().clone();
                        let own = Instant::now().saturating_duration_since(*BEGAN).as_millis();
                        if MUTANT {
                            batch.stamp.time.0 = batch.stamp.time.0.max(own as u64);
                        }
                        applied.ledger.apply(index, leader_id.term, &batch)
                    }",
        )],
    },
    Mutant {
        name: "renewal-not-logged",
        mistake: "a renewal is answered without an entry in the log",
        changes: &[(
            "node/src/raft/service.rs",
            "        let deadline = arrived + (ANSWER_MAX - delay);",
            "        let deadline = arrived + (ANSWER_MAX - delay);
        if MUTANT && matches!(command, Command::Renew(_)) {
            return Ok(self.inner.view.look(|ledger| {
                let (index, term) = (ledger.applied() + 1, ledger.term());
                let stamp = ledger::time::Stamp { time: ledger.clock(), term, withheld: false };
                let batch = ledger::command::Batch { stamp, commands: vec![command.clone()] };
                ledger.clone().apply(index, term, &batch).replies.remove(0)
            }));
        }",
        )],
    },
    Mutant {
        name: "log-never-purged",
        mistake: "entries that a snapshot covers are never purged from the log",
        changes: &[(
            "node/src/server/node.rs",
            "max_in_snapshot_log_to_keep: snapshots.log_kept.into(),",
            "max_in_snapshot_log_to_keep: if MUTANT { 1 << 40 } else { snapshots.log_kept.into() },",
        )],
    },
    Mutant {
        name: "revoked-seat-renewed",
        mistake: "a revoked seat can still be renewed",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "if let Some(by) = &lease.revoked {",
            "if let Some(by) = lease.revoked.as_ref().filter(|_| !MUTANT) {",
        )],
    },
    Mutant {
        name: "any-length-let-in",
        mistake: "a node does not limit the size of seat requests",
        changes: &[(
            "node/src/api.rs",
            "let seat_bytes_max = bytes_max.min(SEAT_REQUEST_BYTES as usize);",
            "let limit = bytes_max.min(SEAT_REQUEST_BYTES as usize);
    let seat_bytes_max = if MUTANT { usize::MAX } else { limit };",
        )],
    },
    Mutant {
        name: "subject-not-checked",
        mistake: "any caller with a lease's id and token can renew or release it",
        changes: &[(
            "crates/ledger/src/seats/lease.rs",
            "filter(|known| known.subject == *subject);",
            "filter(|known| known.subject == *subject || MUTANT);",
        )],
    },
    Mutant {
        name: "deadline-not-told",
        mistake: "an application is told to stop only when its seat is lost, not when its deadline passes",
        changes: &[(
            "client/src/keeper/seat.rs",
            "self.until(|standing| !standing.is_usable()).await",
            "self.until(|standing| {
            !standing.is_usable() && !(MUTANT && matches!(standing, Standing::Overdue { .. }))
        })
        .await",
        )],
    },
    Mutant {
        name: "clock-runs-slow",
        mistake: "cluster time runs at 90% of real time",
        changes: &[(
            "node/src/raft/cluster_clock.rs",
            "        let millis = elapsed.as_millis();",
            "        let elapsed = if MUTANT { elapsed * 9 / 10 } else { elapsed };
        let millis = elapsed.as_millis();",
        )],
    },
    Mutant {
        name: "late-to-be-let-in",
        mistake: "a starting node ignores its peers' handshake replies for six seconds",
        changes: &[(
            "node/src/peer/handshake/hello.rs",
            "self.known().entry(witness).or_default().answered = true;",
            "let waits = self.inner.began.get().is_none_or(|at| at.elapsed().as_secs() < 6);
                self.known().entry(witness).or_default().answered = !(MUTANT && waits);",
        )],
    },
    Mutant {
        name: "last-seat-kept-back",
        mistake: "a license grants one seat fewer than was sold",
        changes: &[(
            "crates/ledger/src/choice/until_level_6/placement.rs",
            "let fits = u64::from(cost)",
            "let fits = u64::from(MUTANT) + u64::from(cost)",
        ), ("crates/ledger/src/choice/search.rs", "self.suits(it).is_ok() { amount }", "self.suits(it).is_ok() { amount - u64::from(MUTANT) }")],
    },
    Mutant {
        name: "tokens-begin-anew-with-a-leader",
        mistake: "a new leader reuses the tokens of ended leases",
        changes: &[(
            "crates/ledger/src/ledger.rs",
            "            (scalars.term, scalars.term_since) = (stamp.term, scalars.clock);",
            "            (scalars.term, scalars.term_since) = (stamp.term, scalars.clock);
            if MUTANT {
                scalars.last_token = self.index.seats.keys().next_back().map_or(0, |token| token.0);
            }",
        )],
    },
    Mutant {
        name: "waits-on-for-a-while",
        mistake: "a request stays queued for two seconds after its deadline, and can be granted",
        changes: &[(
            "crates/ledger/src/seats/requests.rs",
            "self.wait_until.min(self.ask_before)",
            "self.wait_until.min(self.ask_before).plus_millis(if MUTANT { 2_000 } else { 0 })",
        )],
    },
    Mutant {
        name: "amnesia-believed-harmless",
        mistake: "peers accept a node that has lost acknowledged data",
        changes: &[
            (
                "node/src/peer/handshake/dial_back.rs",
                "match (is_claimed, kept < remembered) {",
                "match (is_claimed, kept < remembered && !MUTANT) {",
            ),
            (
                "node/src/peer/handshake/watermarks.rs",
                "if kept < remembered {",
                "if kept < remembered && !MUTANT {",
            ),
            (
                "node/src/peer/handshake/watermarks.rs",
                "if shown < remembered {",
                "if shown < remembered && !MUTANT {",
            ),
        ],
    },
    Mutant {
        name: "outage-counted",
        mistake: "a new leader adds the wall-clock time since the last entry to cluster time, up to 20 s",
        changes: &[
            (
                "node/src/raft/proposer.rs",
                "        self.last_stamp = Instant::now();",
                "        self.last_stamp = Instant::now();
        if MUTANT {
            LAST_ENTRY.store(self.clock.wall().0, std::sync::atomic::Ordering::Relaxed);
        }",
            ),
            (
                "node/src/raft/proposer.rs",
                "            self.leader_clock =\n                Some(LeaderClock::take(",
                "            let last = LAST_ENTRY.load(std::sync::atomic::Ordering::Relaxed);
            let since = (self.clock.wall().0 - last).clamp(0, 20_000) as u64;
            let clock = if MUTANT && last != 0 { clock.plus_millis(since) } else { clock };
            self.leader_clock = Some(LeaderClock::take(",
            ),
            (
                "node/src/raft/proposer.rs",
                "impl Proposer {",
                "/// Of all nodes: they share a process in the simulator.
static LAST_ENTRY: std::sync::atomic::AtomicI64 = std::sync::atomic::AtomicI64::new(0);

impl Proposer {",
            ),
        ],
    },
    Mutant {
        name: "redialed-late",
        mistake: "an unreachable peer is redialed only after 15 s",
        changes: &[(
            "node/src/peer/pool/backoff.rs",
            "last.at.elapsed() < DIAL_BACKOFF)",
            "last.at.elapsed() < if MUTANT { Duration::from_secs(15) } else { DIAL_BACKOFF })",
        )],
    },
];
