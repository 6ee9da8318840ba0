//! Binds each firm to the vendor root of its first license (level 2).
//!
//! Any root can certify any firm code, so trusting a root is not enough to let it sign for a firm.
//! Only a rotation binds a further root to a firm, and a firm always keeps at least one root.

use std::collections::BTreeSet;

use license::product::{FirmCode, LicenseId, WallTime};
use serde::{Deserialize, Serialize};

use crate::bound::check_table;
use crate::command::{FirmRefusal, RecordPortal, Refusal, RotateRoot};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::limits::FIRM_ROOTS_MAX;
use crate::time::wall::DateBound;

/// The digest of a vendor root's key.
pub(crate) type Root = [u8; 32];

/// The state of one pair of a firm and a vendor root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// Whether the root may sign for the firm.
    active: bool,
    /// Whether a license of the firm was ever installed under the root.
    used: bool,
    /// The firm's date before a reset under another root lowered it. Installing a license under
    /// this root restores that date, so rotating to another root and back revives no expired
    /// license.
    date: Option<DateBound>,
}

impl Ledger {
    /// Returns the digest of the vendor root that an installed or removed license is signed under.
    pub fn license_root(&self, id: LicenseId) -> Option<[u8; 32]> {
        self.known_license(id).map(|known| known.current.root())
    }

    /// Returns each firm with the digest of each root that may sign for it. Empty at level 1.
    pub fn firm_roots(&self) -> impl Iterator<Item = (FirmCode, [u8; 32])> + '_ {
        let bindings = self.state.tagged.firm_roots.iter();
        bindings.filter(|(_, binding)| binding.active).map(|(key, _)| *key)
    }

    /// Returns a firm's portal, and the date of its last sync or else of its first activation.
    pub fn portal_of(&self, firm: FirmCode) -> Option<&(RecordPortal, Option<WallTime>)> {
        self.state.tagged.portals.get(&firm)
    }

    pub(crate) fn record_portal(&mut self, body: &RecordPortal) {
        if body.fits() && self.firm_roots().any(|(firm, _)| firm == body.firm) {
            // An activation does not prove that syncing works, so it keeps the recorded state.
            let known = self.portal_of(body.firm).filter(|_| !body.synced);
            let (synced, date) =
                known.map_or((body.synced, self.wall()), |(known, date)| (known.synced, *date));
            let record = RecordPortal { synced, ..body.clone() };
            self.state.tagged.portals.insert(body.firm, (record, date));
        }
    }

    /// Checks that `offered` may sign for the firm: the firm is bound to it, or to no root yet.
    pub(crate) fn check_root(&self, firm: FirmCode, offered: Root) -> Result<(), Refusal> {
        if self.firm_roots().any(|bound| bound == (firm, offered)) {
            return Ok(());
        }
        match self.firm_roots().find(|(other, _)| *other == firm) {
            Some((_, bound)) => Err(refuse(FirmRefusal::OtherRoot { firm, bound, offered })),
            None => self.check_binding_capacity(1),
        }
    }

    /// Records that a license of the firm is installed under `root`.
    pub(crate) fn bind(&mut self, firm: FirmCode, root: Root) {
        if self.level() < Level::TWO {
            return;
        }
        let clock = self.clock();
        if let Some(date) = self.state.tagged.firm_roots.get(&(firm, root)).and_then(|it| it.date) {
            self.state.raise_firm_date(firm, date.at(clock));
        }
        self.state
            .tagged
            .firm_roots
            .insert((firm, root), Binding { active: true, used: true, date: None });
    }

    /// Binds the firms of the licenses that were installed at level 1.
    pub(crate) fn bind_installed(&mut self) {
        for (id, root) in self.installed_roots() {
            self.bind(id.firm, root);
        }
    }

    pub(crate) fn rotate_root(&mut self, body: &RotateRoot) -> Result<(), Refusal> {
        if !self.is_trusted(body.new) {
            return Err(refuse(FirmRefusal::Untrusted { root: body.new }));
        }
        let moving = self.firm_roots().filter(|(_, root)| *root == body.old);
        let keys: Vec<_> = moving.map(|(firm, _)| (firm, body.new)).collect();
        let added = keys.iter().filter(|key| self.state.tagged.firm_roots.get(key).is_none());
        self.check_binding_capacity(added.count() as u64)?;
        let bindings = &mut self.state.tagged.firm_roots;
        for key in keys {
            let known = bindings.get(&key).copied().unwrap_or_default();
            bindings.insert(key, Binding { active: true, ..known });
        }
        if !self.is_trusted(body.old) {
            self.retire_root(body.old);
        }
        Ok(())
    }

    /// Unbinds a distrusted root from every firm that has another.
    pub(crate) fn retire_root(&mut self, root: Root) {
        let others = self.firm_roots().filter(|(_, other)| *other != root);
        for firm in others.map(|(firm, _)| firm).collect::<BTreeSet<_>>() {
            self.state.tagged.firm_roots.update(&(firm, root), |binding| binding.active = false);
        }
    }

    /// Checks that `signer` may reset the firm's date, and saves the current date in the bindings
    /// of the firm's other roots.
    pub(crate) fn admit_reset(&mut self, firm: FirmCode, signer: Root) -> Result<(), Refusal> {
        if self.level() < Level::TWO {
            return Ok(());
        }
        self.check_root(firm, signer)?;
        let is_other = |(of, root): (FirmCode, Root)| of == firm && root != signer;
        let mut installed = self.installed_roots().into_iter().filter(|it| !self.is_returned(it.0));
        if let Some((license, root)) = installed.find(|(id, root)| is_other((id.firm, *root))) {
            return Err(refuse(FirmRefusal::ResetOfOtherRoot { license, root }));
        }
        let (clock, date) = (self.clock(), self.date_of(firm));
        let bindings = &mut self.state.tagged.firm_roots;
        let others = bindings.iter().filter(|(key, binding)| binding.used && is_other(**key));
        for key in others.map(|(key, _)| *key).collect::<Vec<_>>() {
            bindings.update(&key, |binding| {
                binding.date = date.map(|date| DateBound::raised(binding.date, date, clock));
            });
        }
        Ok(())
    }

    /// Returns the root of every installed license and pending update.
    pub(super) fn installed_roots(&self) -> Vec<(LicenseId, Root)> {
        let revisions = self.state.licenses.iter().flat_map(|(_, installed)| installed.revisions());
        revisions.map(|revision| (revision.license.terms().license, revision.root())).collect()
    }

    fn is_trusted(&self, root: Root) -> bool {
        let mut roots = self.charter().into_iter().flat_map(|charter| &charter.vendor_roots);
        roots.any(|trusted| trusted.key.digest() == root)
    }

    fn check_binding_capacity(&self, added: u64) -> Result<(), Refusal> {
        let entries = self.state.tagged.firm_roots.len() + added;
        check_table("pairs of a firm and a vendor root", entries, FIRM_ROOTS_MAX)
    }
}

fn refuse(refusal: FirmRefusal) -> Refusal {
    Refusal::Firm(Box::new(refusal))
}
