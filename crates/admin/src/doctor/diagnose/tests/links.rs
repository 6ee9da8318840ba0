//! Every combination of closed peer links and one closed client or health port.

use super::*;

const NODES: [u64; 3] = [1, 2, 3];
/// From which node to which node's peer port.
const LINKS: [(u64, u64); 6] = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Port {
    Client(u64),
    Health(u64),
}

#[derive(Debug)]
struct Case {
    closed: Vec<(u64, u64)>,
    port: Option<Port>,
    /// Any node that dials another may lead: older nodes do not hand over to a better one.
    leader: Option<u64>,
    error: &'static str,
}

impl Case {
    fn all() -> Vec<Self> {
        let ports = NODES.map(|id| [Port::Client(id), Port::Health(id)].map(Some)).concat();
        let mut cases = Vec::new();
        for bits in 0..1 << LINKS.len() {
            let links = LINKS.into_iter().enumerate();
            let closed: Vec<_> =
                links.filter(|(bit, _)| bits >> bit & 1 == 1).map(|it| it.1).collect();
            for port in ports.iter().copied().chain([None]) {
                for leader in [None, Some(1), Some(2), Some(3)] {
                    for error in ["connection refused", "no answer in time"] {
                        cases.push(Self { closed: closed.clone(), port, leader, error });
                    }
                }
            }
        }
        cases
            .retain(|case| case.leader.is_none_or(|id| NODES.iter().any(|to| case.dials(id, *to))));
        cases
    }

    fn dials(&self, from: u64, to: u64) -> bool {
        from != to && !self.closed.contains(&(from, to))
    }

    fn answers(&self, id: u64) -> bool {
        self.port != Some(Port::Client(id))
    }

    /// Whether the leader gets this node's heartbeats.
    fn is_heard(&self, id: u64) -> bool {
        self.leader.is_some_and(|to| id == to || (self.dials(id, to) && self.dials(to, id)))
    }

    fn serves(&self) -> bool {
        NODES.into_iter().filter(|id| self.is_heard(*id)).count() >= 2
    }

    fn observe(&self) -> Observations {
        let mut seen = healthy();
        for &(from, to) in &self.closed {
            seen.checkup(from as usize).members[to as usize - 1].problem = self.error.into();
        }
        let status = seen.cluster();
        status.leader = self.leader.unwrap_or_default();
        status.licenses[0].serving = self.serves();
        for (node, share) in status.nodes.iter_mut().zip(&mut status.licenses[0].shares) {
            (node.leader, node.alive) = (self.leader == Some(node.id), self.is_heard(node.id));
            share.state = if node.alive { "live" } else { "silent" }.into();
        }
        seen.balancer().leader = self.leader.map(|node| BalancerLeader { node });
        match self.port {
            Some(Port::Client(id)) => {
                seen.nodes[id as usize - 1].answer = Err(problem(Reason::Unreachable, self.error));
            }
            Some(Port::Health(id)) => {
                seen.balancer().nodes[id as usize - 1].error = Some(self.error.into());
            }
            None => {}
        }
        match self.leader {
            None => seen.cluster = Err(problem(Reason::NoQuorum, "no leader answered in time")),
            Some(id) if !self.answers(id) => seen.cluster = Err(problem(Reason::NotLeader, "why")),
            Some(_) => {}
        }
        seen
    }
}

#[track_caller]
fn check_all(holds: impl Fn(&Case, &[Finding]) -> bool) {
    for case in Case::all() {
        let findings = findings(&case.observe());
        assert!(holds(&case, &findings), "{case:?}: {findings:#?}");
    }
}

/// `etcdctl cluster-health` called a cluster unhealthy whose leader's client address was wrong
/// (etcd pull request 2828).
#[test]
fn a_lost_quorum_is_reported_only_without_a_leader() {
    check_all(|case, findings| {
        let has = |code| findings.iter().any(|it| it.code == code);
        has("NO_QUORUM") == case.leader.is_none()
            && has("LEADER_UNREACHABLE") == case.leader.is_some_and(|id| !case.answers(id))
    });
}

/// It also called a cluster healthy whose members were cut off (etcd issue 7032).
#[test]
fn every_fault_is_an_error_and_failing_starts_are_reported() {
    check_all(|case, findings| {
        let is_faulty = !case.closed.is_empty() || case.port.is_some() || case.leader.is_none();
        let has = |code| findings.iter().any(|it| it.code == code);
        let is_outage = has("NO_QUORUM") || has("LICENSE_NOT_SERVING");
        findings.iter().any(|it| it.severity == Severity::Error) == is_faulty
            && (is_outage != case.serves() || has("LEADER_UNREACHABLE"))
    });
}

#[test]
fn closed_links_are_named_and_open_ones_are_not() {
    check_all(|case, findings| {
        LINKS.into_iter().all(|(from, to)| {
            let is_named = findings.iter().any(|it| {
                (it.code, &it.about) == ("PEER_UNREACHED", &format!("node-{from}"))
                    && it.what.contains(&format!("node-{to} at 10.0.0.1{to}:22451"))
            });
            // Only its source sees a link. A node that nobody reaches is reported as down.
            let is_up = case.answers(to) || NODES.iter().any(|id| case.dials(*id, to));
            is_named == (!case.dials(from, to) && case.answers(from) && is_up)
        })
    });
}

#[test]
fn a_closed_client_or_health_port_is_named() {
    check_all(|case, findings| {
        let address = match case.port {
            Some(Port::Client(id)) => client(id),
            Some(Port::Health(id)) => format!("10.0.0.1{id}:22452"),
            None => return true,
        };
        findings.iter().any(|it| it.what.contains(&address))
    });
}

/// All nodes run and have their data, and commands need a leader that answers.
#[test]
fn no_advice_starts_replaces_or_restores_a_node_or_runs_a_command() {
    check_all(|_, findings| {
        let is_futile = |advice: &str| {
            ["bring back", "replace", "restore", "`trine "].iter().any(|it| advice.contains(it))
        };
        !findings.iter().any(|it| is_futile(&it.advice))
    });
}
