//! The plan's part in replacing a node.

use admin::certificates;
use admin::connection::Connection;
use admin::enroll;
use common::failure::Failure;
use license::product::WallTime;

use crate::directory::{PlanDir, Planned};
use crate::follow::Live;
use crate::growth::PlannedNode;
use crate::history::{Joining, Retired};
use crate::spec::{Host, Port};

/// A replacement that fits the plan and the cluster's members.
pub struct Replacement<'a> {
    /// The new node.
    pub node: PlannedNode,
    /// Whether it is a member already.
    pub is_member: bool,
    plan: PlanDir<'a>,
    joining: Joining,
}

impl<'a> PlanDir<'a> {
    /// The old and the new node of a replacement that this plan has begun.
    pub fn replacing(self) -> Option<(u64, u64)> {
        self.spec().ok()??.history.joining.map(|joining| (joining.old, joining.id))
    }

    /// Checks a replacement, and changes nothing. What is omitted comes from an earlier run.
    pub fn replacement(
        self,
        (old, new): (u64, Option<u64>),
        host: Option<&str>,
        live: &Live,
    ) -> Result<Replacement<'a>, Failure> {
        let spec = self.load()?;
        let refused = |message: String| Failure::refused("REPLACEMENT_REFUSED", message);
        let is_ipv4 = spec.nodes[0].address.is_ipv4();
        let host = host.map(|text| Host::resolve(text, |address| address.is_ipv4() == is_ipv4));
        let host = host.transpose()?;
        let checked = |joining: Joining, is_member| Replacement {
            node: spec.planned_node(joining.id, &joining.host),
            is_member,
            plan: self,
            joining,
        };
        let is_meant = |known: &Joining| {
            new.is_none_or(|new| new == known.id)
                && host.as_ref().is_none_or(|host| host.address == known.host.address)
        };

        let Some(old_host) = spec.host_of(old) else {
            let retired = spec.history.retired.iter().find(|retired| retired.id == old);
            let done = retired.and_then(|retired| retired.successor).and_then(|id| {
                spec.host_of(id).map(|host| Joining { old, id, host: host.clone() })
            });
            return done.filter(is_meant).map(|done| checked(done, true)).ok_or_else(|| {
                let [a, b, c] = spec.ids();
                refused(format!("node-{old} is not a member; the nodes are {a}, {b} and {c}"))
                    .next("see `trine cluster status`")
            });
        };
        let earlier = spec.history.joining.as_ref();
        if let Some(joining) = earlier.filter(|it| it.old == old && is_meant(it)) {
            return Ok(checked(joining.clone(), false));
        }
        if let Some(begun) = &live.status.replacement {
            let (old, new) = (begun.old_node, begun.new_node);
            return Err(refused(format!("node-{old} is being replaced by node-{new}")).next(
                format!("finish with `trine cluster replace {old} {new}`, or cancel with --undo"),
            ));
        }
        let host = host.ok_or_else(|| Failure::usage("--with is missing"))?;
        let is_alive = live.status.nodes.iter().any(|node| node.id == old && node.alive);
        if is_alive && host.address == old_host.address {
            return Err(refused(format!("node-{old} still runs at {}", host.address))
                .next("stop it first, or name another host"));
        }
        let used = spec.ids().into_iter().chain(spec.history.retired.iter().map(|it| it.id));
        let id = new.unwrap_or_else(|| used.clone().max().unwrap_or(0).saturating_add(1));
        if used.clone().any(|used| used == id) {
            return Err(refused(format!("the id {id} was used before")).next("omit the new id"));
        }
        let joining = Joining { old, id, host };
        let client = |spec: &crate::spec::Spec| spec.socket(&joining.host, Port::Client);
        if client(&spec.joined_by(&joining)?) != client(&spec) {
            return Err(refused(format!("{} is a balancer's host", joining.host.address))
                .next("name another host"));
        }
        Ok(checked(joining, false))
    }
}

impl Replacement<'_> {
    /// Records the replacement and writes the new node's bundle.
    pub fn begin(&self, live: &Live, now: WallTime) -> Result<Planned, Failure> {
        let plan = self.plan;
        let _lock = plan.lock()?;
        let mut spec = plan.load()?;
        let earlier = spec.history.joining.replace(self.joining.clone());
        if earlier.as_ref() != Some(&self.joining) {
            let subject = spec.joined_by(&self.joining)?.node(self.node.id, &self.joining.host)?;
            plan.certificates(now).set_aside_if_unfit(&subject)?;
            if let Some(other) = earlier.filter(|other| other.id != self.node.id) {
                plan.retire(other.id, now)?;
            }
        }
        spec.history.act = Some(live.status.act);
        plan.write_all(&spec, now)
    }

    /// Certifies the new node's container, and gives its fingerprint. Tries once.
    pub async fn enroll(
        &self,
        live: &Live,
        expected: &[String],
        now: WallTime,
    ) -> Result<String, Failure> {
        let (connection, host) = (&live.connection, self.node.endpoint());
        self.node.check(connection, &live.status.cluster_id).await?;
        let enroller = enroll::open_enroller(&self.plan.pki(), now)?;
        let confirmed = !expected.is_empty();
        let node =
            enroll::enroll_node(&connection.target, &host, &enroller, expected, confirmed, now);
        Ok(node.await?.fingerprint)
    }

    /// Adopts the new member, revokes the old node and rewrites all files.
    pub async fn finish(&self, container: &str, now: WallTime) -> Result<Planned, Failure> {
        let plan = self.plan;
        let live = plan.follow(now).await?;
        let _lock = plan.lock()?;
        let spec = plan.load()?;
        if let Some(slot) = spec.ids().iter().position(|id| *id == self.node.id) {
            plan.record_container(slot, container)?;
        }
        let planned = plan.write_all(&spec, now)?;
        self.revoke(&live.connection, self.joining.old).await?;
        Ok(planned)
    }

    /// Takes the new node out of the plan, once the cluster no longer waits for it.
    pub async fn cancel(&self, live: &Live, now: WallTime) -> Result<(), Failure> {
        let plan = self.plan;
        let _lock = plan.lock()?;
        let mut spec = plan.load()?;
        let (id, address) = (self.node.id, self.joining.host.address);
        self.revoke(&live.connection, id).await?;
        plan.retire(id, now)?;
        spec.history.joining = None;
        spec.history.retired.push(Retired { id, address, successor: None });
        plan.save(&spec)
    }

    async fn revoke(&self, connection: &Connection, node: u64) -> Result<(), Failure> {
        let (pki, name) = (self.plan.pki(), format!("node-{node}"));
        for filed in certificates::all(&pki)?.iter().filter(|it| it.name == name && !it.revoked) {
            let revoked =
                connection.operator().revoke_certificate(filed.certificate.der.to_vec()).await;
            revoked
                .map_err(|error| connection.failed(&error).during(&format!("revoking {name}")))?;
            certificates::note_revoked(&pki, filed)?;
        }
        Ok(())
    }
}
