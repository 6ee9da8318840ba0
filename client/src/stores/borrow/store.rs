//! The directory of borrowed seats. Each product has a [`Record`], a [`Supplement`], an
//! [`Origin`] and a lock file.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use license::content::ContentKey;
use license::sort::sort_by_key;

use super::record::{Checked, Origin, Record, Supplement};
use super::{BorrowError, Borrowed};
use crate::stores::offline::{self, Stored, data_dir, path_in};
use crate::types::clock::{Clock, StoreClock};
use crate::types::proof::{VendorRoot, Verifier};
use crate::types::protocol::Call;
use crate::types::request::validate_product;

const RECORD_BYTES_MAX: u64 = 128 * 1_024;

/// A directory in which borrowed seats are saved.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) dir: PathBuf,
    pub(crate) clock: StoreClock,
}

impl Store {
    /// Returns the store in `dir`. The first borrow creates the directory.
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), clock: StoreClock::default() }
    }

    /// Reads the date from this clock.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock: StoreClock::new(clock), ..self }
    }

    /// Returns the store in `TRINE_BORROW_DIR`, or else in `trine/borrowed` under the user's data
    /// directory.
    ///
    /// # Errors
    /// The variable is not set, and the user has no data directory.
    pub fn from_env() -> Result<Self, BorrowError> {
        Self::from_vars(|name| std::env::var(name).ok()).ok_or_else(|| BorrowError::Request {
            why: "there is no home directory for borrowed seats; set TRINE_BORROW_DIR".to_owned(),
        })
    }

    pub(crate) fn from_vars(var: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let dir = path_in(&var, "TRINE_BORROW_DIR");
        dir.or_else(|| Some(data_dir(&var)?.join("borrowed"))).map(Self::at)
    }

    /// Verifies a borrowed product offline, against the vendor root.
    ///
    /// # Errors
    /// The product is not borrowed on this machine, its proof is invalid, its period is over, or
    /// the clock was set back.
    pub fn check(&self, product: &str, root: &VendorRoot) -> Result<Borrowed, BorrowError> {
        let verifier = Mutex::new(Verifier::new(vec![root.clone()]));
        Ok(self.shared(product)?.check(Some(&verifier))?.borrowed)
    }

    /// Like [`check`](Self::check), but verifies no signature. For display only.
    ///
    /// # Errors
    /// As for `check`.
    pub fn status(&self, product: &str) -> Result<Borrowed, BorrowError> {
        Ok(self.shared(product)?.check(None)?.borrowed)
    }

    /// Lists the products that have a record, valid or not, sorted by name.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn products(&self) -> Result<Vec<String>, BorrowError> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| self.failed(error))?,
        };
        let product = |entry: fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_suffix(Record::SUFFIX)?.to_owned())
        };
        let mut products: Vec<String> = entries.flatten().filter_map(product).collect();
        sort_by_key(&mut products, Clone::clone);
        Ok(products)
    }

    /// Returns whether any product can be used offline now.
    pub(crate) fn has_valid_borrow(&self) -> bool {
        self.products().is_ok_and(|all| all.iter().any(|product| self.status(product).is_ok()))
    }

    /// Returns whether `product` has a record. The name must already be validated.
    pub(crate) fn has(&self, product: &str) -> bool {
        self.path::<Record>(product).exists()
    }

    /// Locks a product for use, which prevents its return.
    pub(crate) fn shared(&self, product: &str) -> Result<Slot, BorrowError> {
        let product = normalized(product)?;
        if !self.has(&product) {
            return Err(BorrowError::NotBorrowed { product });
        }
        self.lock(product, File::try_lock_shared)
    }

    /// Locks a product for a borrow or a return.
    pub(crate) fn exclusive(&self, product: &str) -> Result<Slot, BorrowError> {
        let product = normalized(product)?;
        trine_os::fs::create_client_dir(&self.dir).map_err(|error| self.failed(error))?;
        self.lock(product, File::try_lock)
    }

    fn lock(
        &self,
        product: String,
        try_lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Slot, BorrowError> {
        let path = self.dir.join(format!("{product}.lock"));
        let file = File::options().read(true).append(true).create(true).open(path);
        let file = file.map_err(|error| self.failed(error))?;
        match try_lock(&file) {
            Ok(()) => Ok(Slot { store: self.clone(), product, _lock: file }),
            Err(TryLockError::WouldBlock) => Err(BorrowError::InUse { product }),
            Err(TryLockError::Error(error)) => Err(self.failed(error)),
        }
    }

    fn path<T: Stored>(&self, product: &str) -> PathBuf {
        self.dir.join([product, T::SUFFIX].concat())
    }

    fn failed(&self, source: io::Error) -> BorrowError {
        BorrowError::Store { path: self.dir.clone(), source }
    }
}

/// A valid product name, which is also safe as part of a file name.
fn normalized(product: &str) -> Result<String, BorrowError> {
    let product = product.to_ascii_lowercase();
    validate_product(&product).map_err(|why| BorrowError::Request { why: why.to_string() })?;
    Ok(product)
}

/// The locked record of one product.
pub(crate) struct Slot {
    store: Store,
    product: String,
    _lock: File,
}

impl Slot {
    /// Checks the borrow, and saves the clock reading. A failed write is ignored, so that a full
    /// disk does not make the seat unusable.
    pub(crate) fn check(&self, verifier: Option<&Mutex<Verifier>>) -> Result<Checked, BorrowError> {
        let mut record = self.read()?;
        let checked = record.check(
            &self.product,
            self.supplement()?.extension.as_ref(),
            verifier,
            self.store.clock.date_ms(),
        );
        if matches!(checked, Ok(_) | Err(BorrowError::Expired { .. })) {
            let _ = self.write(&record);
        }
        checked
    }

    /// Saves that the clock has reached `time`. Errors are ignored.
    pub(crate) fn advance_seen(&self, time: SystemTime) {
        if let Ok(mut record) = self.read() {
            record.advance_seen(time);
            let _ = self.write(&record);
        }
    }

    /// Returns the content key, if the license allowed the borrow to save it.
    pub(crate) fn content_key(&self) -> Option<ContentKey> {
        self.read().ok()?.recipient().join(&self.supplement().ok()?.key_parts)
    }

    /// Marks the borrow as expired regardless of the wall clock, unless it was extended beyond
    /// `end`. Returns the call that releases its seats.
    pub(crate) fn expire(&self, end: SystemTime) -> Option<Call> {
        let (mut record, supplement) = (self.read().ok()?, self.supplement().ok()?);
        record.advance_seen(end);
        let checked = record.check(
            &self.product,
            supplement.extension.as_ref(),
            None,
            self.store.clock.date_ms(),
        );
        let is_over = matches!(checked, Err(BorrowError::Expired { .. }));
        (is_over && self.write(&record).is_ok()).then(|| record.release())
    }

    /// Reads the supplement. A missing or damaged one reads as empty, because the record is valid
    /// by itself.
    pub(crate) fn supplement(&self) -> Result<Supplement, BorrowError> {
        match input::read(&self.store.path::<Supplement>(&self.product), RECORD_BYTES_MAX) {
            Ok(file) => Ok(Supplement::decode(&file).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Supplement::default()),
            Err(error) => Err(self.store.failed(error)),
        }
    }

    pub(crate) fn read(&self) -> Result<Record, BorrowError> {
        let (path, product) = (self.store.path::<Record>(&self.product), self.product.clone());
        if !path.exists() {
            return Err(BorrowError::NotBorrowed { product });
        }
        let file = input::read(&path, RECORD_BYTES_MAX);
        let file = file.map_err(|error| self.store.failed(io::Error::other(error)))?;
        let mut record = Record::decode(&file).ok_or_else(|| BorrowError::Invalid {
            product,
            why: format!("{} is damaged; borrow it again", path.display()),
        })?;
        let origin = input::read(&self.store.path::<Origin>(&self.product), RECORD_BYTES_MAX);
        if let Some(origin) = origin.ok().and_then(|file| Origin::decode(&file)) {
            record.recognize(origin);
        }
        Ok(record)
    }

    pub(crate) fn write<T: Stored>(&self, value: &T) -> Result<(), BorrowError> {
        offline::replace(
            &self.store.path::<T>(&self.product),
            &value.encode(),
            trine_os::fs::create_client_file,
        )
        .map_err(|error| self.store.failed(error))
    }

    pub(crate) fn remove(&self) -> Result<(), BorrowError> {
        // Errors do not matter here: these two files are useless without the record.
        let _ = fs::remove_file(self.store.path::<Origin>(&self.product));
        let _ = fs::remove_file(self.store.path::<Supplement>(&self.product));
        let record = self.store.path::<Record>(&self.product);
        fs::remove_file(record).map_err(|error| self.store.failed(error))
    }
}
