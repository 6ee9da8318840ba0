//! The emergency mode of a controller that has no license: once, for ten days, for every product.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::model::Model;
use serde::{Deserialize, Serialize};

use crate::leases::Leases;
use crate::{Uptime, lock};

const WHAT: &str = "record of the emergency mode";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The oldest id is forgotten beyond this many.
const IDS_MAX: usize = 4_096;
/// A controller without a valid clock gains at most this much at each power cut.
const SAVE_EVERY: Duration = Duration::from_secs(10 * 60);
/// A clock before 2025 has not been set.
const SET_CLOCK_MS_MIN: i64 = 1_735_689_600_000;

/// While the agent runs, the time since boot counts. The date counts only for the time between.
pub(super) struct Unlicensed {
    file: PathBuf,
    leases: Arc<Leases>,
    /// `None` until it is started.
    mode: Mutex<Option<Mode>>,
}

#[derive(Clone)]
struct Mode {
    /// By the time since boot.
    end_ms: u64,
    ids: VecDeque<u128>,
}

#[derive(Default, Serialize, Deserialize)]
struct Saved {
    left_ms: u64,
    date_ms: i64,
    ids: VecDeque<u128>,
}

impl Unlicensed {
    pub(super) fn open(state_dir: &Path, leases: Arc<Leases>) -> Result<Arc<Self>, Failure> {
        let file = state_dir.join("emergency.json");
        let saved = match input::read(&file, FILE_BYTES_MAX) {
            // A damaged file gives no second start, and must not stop the licensed products.
            Ok(json) => Some(serde_json::from_slice::<Saved>(&json).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::reading(WHAT, &file, &error)),
        };
        let mode = saved.map(|Saved { left_ms, date_ms, ids }| {
            let off_ms = leases.date_ms().saturating_sub(date_ms).max(0).cast_unsigned();
            let off_ms = if date_ms < SET_CLOCK_MS_MIN { 0 } else { off_ms };
            let left_ms = left_ms.min(Model::EMERGENCY_MS).saturating_sub(off_ms);
            Mode { end_ms: Uptime::SYSTEM.millis() + left_ms, ids }
        });
        let this = Arc::new(Self { file, leases, mode: Mutex::new(mode) });
        let weak = Arc::downgrade(&this);
        tokio::spawn(async move {
            while let Some(this) = weak.upgrade() {
                let is_over = this.is_used() && this.left_ms().is_none();
                if let Err(failure) = this.change(|_| ()).await {
                    tracing::warn!(%failure, "cannot save the time left of the emergency mode");
                } else if is_over {
                    return;
                }
                tokio::time::sleep(SAVE_EVERY).await;
            }
        });
        Ok(this)
    }

    pub(super) fn is_used(&self) -> bool {
        lock(&self.mode).is_some()
    }

    /// When the mode ends by the controller's clock, while it is on.
    pub(super) fn end_ms(&self) -> Option<i64> {
        Some(self.leases.date_ms().saturating_add_unsigned(self.left_ms()?))
    }

    fn left_ms(&self) -> Option<u64> {
        let end_ms = lock(&self.mode).as_ref()?.end_ms;
        end_ms.checked_sub(Uptime::SYSTEM.millis()).filter(|left| *left > 0)
    }

    /// Starts the mode, unless it was started before.
    pub(super) async fn start(self: Arc<Self>) -> Result<(), Failure> {
        let end_ms = Uptime::SYSTEM.millis() + Model::EMERGENCY_MS;
        self.change(move |mode| _ = mode.get_or_insert(Mode { end_ms, ids: VecDeque::new() }))
            .await?;
        tracing::warn!(
            "emergency mode has started; ctrlX applications need no license for ten days"
        );
        Ok(())
    }

    /// Returns the id of a new grant. A full disk does not stop the application.
    pub(super) async fn grant(self: Arc<Self>) -> u128 {
        let id = self.leases.new_id();
        let add = move |mode: &mut Mode| {
            mode.ids.drain(..mode.ids.len().saturating_sub(IDS_MAX - 1));
            mode.ids.push_back(id);
        };
        let _ = self.change(move |mode| mode.iter_mut().for_each(add)).await;
        id
    }

    /// Whether this mode has granted the id.
    pub(super) async fn release(self: Arc<Self>, id: u128) -> bool {
        let is_known = lock(&self.mode).as_ref().is_some_and(|mode| mode.ids.contains(&id));
        let remove = move |mode: &mut Mode| mode.ids.retain(|known| *known != id);
        if is_known {
            let _ = self.change(move |mode| mode.iter_mut().for_each(remove)).await;
        }
        is_known
    }

    /// The change counts only once it is on disk.
    async fn change(
        self: Arc<Self>,
        change: impl FnOnce(&mut Option<Mode>) + Send + 'static,
    ) -> Result<(), Failure> {
        let save = move || {
            let mut current = lock(&self.mode);
            let mut mode = current.clone();
            change(&mut mode);
            if let Some(Mode { end_ms, ids }) = mode.clone() {
                let left_ms = end_ms.saturating_sub(Uptime::SYSTEM.millis());
                let saved = Saved { left_ms, date_ms: self.leases.date_ms(), ids };
                let json = serde_json::to_vec(&saved).map_err(Failure::failed)?;
                files::write(WHAT, &self.file, &json, Access::Secret, Existing::Replace)?;
            }
            *current = mode;
            Ok(())
        };
        tokio::task::spawn_blocking(save).await.map_err(Failure::failed)?
    }
}
