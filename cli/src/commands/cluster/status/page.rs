//! The text that `trine cluster status` prints.

use admin::doctor::other_cluster;
use admin::report;
use admin::terminal::{Cell, Page, Tone};
use admin::validity::PendingUpdate;
use common::dates::show_millis;
use license::product::WallTime;

use super::{FirmDate, Node, Replacement, Report, Whole};

impl Report {
    pub(super) fn show(&self, page: &mut Page, now: WallTime) {
        match &self.cluster {
            Some(whole) => whole.show(page),
            None => {
                let problem = self.problem.as_deref().unwrap_or_default();
                let state =
                    if self.quorum { "The cluster's status is incomplete" } else { "No quorum" };
                let title = page.tone(Tone::Bad, &format!("{state}: {problem}"));
                page.line(title);
                page.line("Status reported by each node:");
            }
        }
        let is_single = self.cluster.as_ref().is_some_and(|whole| whole.single_server.is_some());
        page.is_single_server = is_single;
        if !is_single || self.nodes.iter().any(|node| node.alive == Some(false)) {
            page.table(
                &[
                    "node", "address", "role", "term", "alive", "log", "applied", "heard",
                    "offset", "version",
                ],
                self.nodes.iter().map(Node::row),
            );
        }
        if self.withholds() {
            let line = format!(
                "Nothing is granted or renewed now; releases work, and queued requests keep their positions: {}",
                self.why_withheld()
            );
            let line = page.tone(Tone::Bad, &line);
            page.line(line);
        }
        if let Some(from_before) = &self.from_before {
            let line = page.tone(Tone::Bad, &from_before.told());
            page.line(line);
        }
        for (node, cluster) in &self.other_cluster {
            let line = format!(
                "node-{node} belongs to another cluster, {cluster}: {}",
                other_cluster::ADVICE
            );
            let line = page.tone(Tone::Bad, &line);
            page.line(line);
        }
        let unheard =
            self.nodes.iter().filter(|node| node.alive.is_none()).filter_map(|node| node.id);
        let unheard: Vec<String> = unheard.map(|id| format!("node-{id}")).collect();
        if self.cluster.is_some() && !is_single && !unheard.is_empty() {
            let line = format!(
                "Not known yet whether {} is up: no heartbeat since the cluster was formed or \
                 restored, or since it joined; check again in 10 s",
                unheard.join(", ")
            );
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
        }
        for node in &self.nodes {
            node.warn_of_certificates(page, now);
        }
        if !self.licenses.is_empty() {
            report::license_summary(&self.licenses, &self.validity, self.withholds(), page);
            PendingUpdate::show_all(&self.pending_updates, page);
        } else if self.cluster.is_some() {
            page.line(
                "No licenses are installed. Ask the vendor for one with `trine license request`.",
            );
        }
    }

    pub(super) fn withholds(&self) -> bool {
        self.cluster.as_ref().is_some_and(|whole| whole.withheld)
    }

    /// The ledger says that it is so; why is seen from the nodes.
    pub(super) fn why_withheld(&self) -> &'static str {
        if self.from_before.is_some() {
            "there are nodes of two restore epochs, and a seat could be held in both"
        } else if self.ledgers_differ {
            "the ledgers of two nodes differ, and no third one decides; see `trine cluster doctor`"
        } else {
            "the leader has just started and has not yet confirmed the restore epoch; if this persists, see `trine cluster doctor`"
        }
    }
}

impl Whole {
    fn show(&self, page: &mut Page) {
        let serving = match &self.single_server {
            Some(address) => ("single server", address.clone()),
            None => ("leader", format!("node-{} in term {}", self.leader, self.term)),
        };
        page.facts(&[
            ("cluster", self.id.clone()),
            ("virtual container", self.virtual_container.clone()),
            ("activation id", self.activation_id.to_string()),
            serving,
            ("feature level", self.level.to_string()),
            ("cluster time", show_millis(self.cluster_time_ms)),
            ("date", self.wall_floor.clone().unwrap_or_else(|| "not known yet".to_owned())),
            (
                "seats",
                format!(
                    "{} held; {} granted, {} released, {} expired, {} revoked in all",
                    self.live, self.granted, self.released, self.expired, self.revoked
                ),
            ),
        ]);
        for date in self.firm_dates.iter().filter(|date| date.differs) {
            let FirmDate { firm, wall_floor, .. } = date;
            page.line(format_args!(
                "Licenses of firm {firm} have a date of their own: {wall_floor}"
            ));
        }
        if let Some(Replacement { old, new, at, stage, detail }) = &self.replacement {
            let line = format!(
                "A replacement is under way: node-{new} (at {at}) is replacing node-{old} \
                 ({stage}: {detail}); resume with `trine cluster replace {old} {new}`, or \
                 cancel with --undo"
            );
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
        }
        if let Some(quiet_ms) = self.quiet_ms {
            let freeze = match self.freeze_ms.is_empty() {
                true => format!("nothing is granted for another {}", show_millis(quiet_ms)),
                false => format!("grants are frozen by product: {}", self.freeze_ms),
            };
            let line = format!("Restored from a backup (epoch {}): {freeze}", self.epoch);
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
            if self.level >= 7 {
                page.line("The last minute of the freeze begins with the first request of an application, through a balancer if there are any");
            }
        }
    }
}

/// From then on an operator is told of a certificate's end.
const EXPIRY_NOTICE_MILLIS: i64 = 30 * 24 * 60 * 60 * 1_000;

impl Node {
    fn warn_of_certificates(&self, page: &mut Page, now: WallTime) {
        let id = self.id.map_or_else(|| self.address.clone(), |id| format!("node-{id}"));
        for one in &self.certificates {
            // ACME clients renew a public certificate about 30 days before its end.
            let (notice, how) = match one.which.as_str() {
                "public" => (EXPIRY_NOTICE_MILLIS / 2, "its CA"),
                _ => (EXPIRY_NOTICE_MILLIS, "`trine pki renew`"),
            };
            if one.expires_at > now.plus_millis(notice) {
                continue;
            }
            let is_over = one.expires_at < now;
            let (tone, verb) =
                if is_over { (Tone::Bad, "expired") } else { (Tone::Warning, "expires") };
            let text = format!(
                "{id}: its {} certificate {verb} at {}; renew it with {how}",
                one.which, one.expires
            );
            let text = page.tone(tone, &text);
            page.line(text);
        }
    }

    fn row(&self) -> Vec<Cell> {
        let number =
            |number: Option<u64>| number.map_or_else(String::new, |number| number.to_string());
        let alive = match self.alive {
            Some(true) => Cell::toned(Tone::Good, "yes"),
            Some(false) => Cell::toned(Tone::Bad, "no"),
            None => Cell::toned(Tone::Quiet, "?"),
        };
        let role = match self.role.as_str() {
            "leader" => Cell::toned(Tone::Strong, "leader"),
            "unreachable" => Cell::toned(Tone::Bad, "unreachable"),
            role => role.to_owned().into(),
        };
        let version = match (&self.version, &self.engine) {
            (Some(version), Some(engine)) => format!("{version} {engine}"),
            (version, _) => version.clone().unwrap_or_default(),
        };
        vec![
            self.id.map_or_else(|| "?".to_owned(), |id| format!("node-{id}")).into(),
            self.address.clone().into(),
            role,
            number(self.term).into(),
            alive,
            number(self.log_index).into(),
            number(self.applied_index).into(),
            self.heard_ms_ago
                .map_or_else(String::new, |ms| format!("{} ago", show_millis(ms)))
                .into(),
            self.clock_offset_ms.map_or_else(String::new, |ms| format!("{ms:+} ms")).into(),
            version.into(),
        ]
    }
}
