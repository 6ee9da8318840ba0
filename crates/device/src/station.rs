//! An offline station: part of a quota, drawn in advance and issued from a local journal.
//!
//! Every change is one journal record, synced before its effect is visible outside.

mod exchange;
mod journal;
mod state;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use common::failure::Failure;
use license::device::DeviceId;
use serde::{Deserialize, Serialize};

pub use self::exchange::{Reconcile, Reconciled};
use self::journal::Journal;
use self::state::{Draw, Record};
pub use self::state::{DrawStatus, Phase};
use crate::issuer::{Check, DENIED, EXHAUSTED, Issued, NO_QUOTA};

/// A station's directory. Several processes may use it at once.
pub struct Station {
    dir: PathBuf,
    journal: Arc<Mutex<Journal>>,
}

/// A product's invoiced or development licenses. Each has its own set of ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stock {
    /// The product's name, in lower case.
    pub product: String,
    /// Whether these are the development licenses.
    pub development: bool,
}

impl Station {
    /// Opens a station, and creates it if necessary.
    pub async fn create(dir: &Path) -> Result<Self, Failure> {
        Journal::create(dir)?;
        Self::open(dir).await
    }

    /// Opens an existing station and checks its journal.
    pub async fn open(dir: &Path) -> Result<Self, Failure> {
        let station = Self { dir: dir.into(), journal: Arc::new(Mutex::new(Journal::new(dir))) };
        station.locked(|_| Ok(())).await?;
        Ok(station)
    }

    /// The draws that were not refused, oldest first.
    pub async fn status(&self) -> Result<Vec<DrawStatus>, Failure> {
        self.locked(|journal| {
            let draws = journal.state.draws.iter().filter(|draw| draw.phase != Phase::Refused);
            Ok(draws.map(Draw::status).collect())
        })
        .await
    }

    /// The ids that the station has issued, oldest first.
    pub async fn ids(&self, stock: Stock) -> Result<Vec<DeviceId>, Failure> {
        self.locked(move |it| Ok(it.state.draws_of(&stock).flat_map(Draw::ids).collect())).await
    }

    /// Issues all or none of these distinct ids.
    pub(crate) async fn issue(
        &self,
        stock: &Stock,
        ids: &[DeviceId],
    ) -> Result<Vec<Issued>, Failure> {
        let (stock, ids) = (stock.clone(), ids.to_vec());
        self.locked(move |journal| {
            let Check { known, denied, remaining, .. } = journal.state.check(&stock, &ids);
            if journal.state.draws_of(&stock).next().is_none() {
                return Err(Failure::refused(NO_QUOTA, format!("the station never drew {stock}"))
                    .next(
                        "see `trine device station status`; a development draw needs --development",
                    ));
            }
            if let Some((id, _)) = ids.iter().zip(denied).find(|(_, denied)| *denied) {
                return Err(Failure::refused(
                    DENIED,
                    format!("{id} is on the station's deny list"),
                )
                .next("`trine device station sync` updates the list"));
            }
            let new = ids.iter().zip(&known).filter(|(_, known)| !**known);
            let new: Vec<_> = new.map(|(id, _)| id.to_string()).collect();
            if new.len() as u64 > remaining {
                let message = format!("the station has {remaining} {stock} left");
                return Err(Failure::refused(EXHAUSTED, message)
                    .next("draw more with `trine device station draw`"));
            }
            if !new.is_empty() {
                journal.append(Record::Issued { stock: stock.clone(), ids: new })?;
            }
            let issued = ids.iter().zip(known).map(|(id, known)| Issued {
                new: !known,
                ..journal.state.license(&stock, *id).expect("the id is in the journal")
            });
            Ok(issued.collect())
        })
        .await
    }

    /// The licenses that the station already issued for these ids.
    pub(crate) async fn find(
        &self,
        stock: &Stock,
        ids: &[DeviceId],
    ) -> Result<Vec<Option<Issued>>, Failure> {
        let (stock, ids) = (stock.clone(), ids.to_vec());
        self.locked(move |it| Ok(ids.iter().map(|id| it.state.license(&stock, *id)).collect()))
            .await
    }

    pub(crate) async fn check(&self, stock: &Stock, ids: &[DeviceId]) -> Result<Check, Failure> {
        let (stock, ids) = (stock.clone(), ids.to_vec());
        self.locked(move |journal| Ok(journal.state.check(&stock, &ids))).await
    }

    /// Runs `work` on the current journal, excluding all other threads and processes.
    async fn locked<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Journal) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let journal = self.journal.clone();
        let task = tokio::task::spawn_blocking(move || {
            let mut journal = journal.lock().map_err(Failure::failed)?;
            let _lock = journal.lock_and_read()?;
            work(&mut journal)
        });
        task.await.map_err(Failure::failed)?
    }
}

/// Omits the journal, which holds keys.
impl fmt::Debug for Station {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Station").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl fmt::Display for Stock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.development { "development " } else { "" };
        write!(f, "{kind}licenses of {}", self.product)
    }
}
