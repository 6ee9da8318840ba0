//! The client, and the checks that need none.

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use trine_sdk::{Item, Request, Settings};

use crate::convert::{self, Object, count, duration, exception};
use crate::seat::Seat;
use crate::task::Task;

#[pyclass(frozen)]
pub(crate) struct Client(trine_sdk::Client);

#[pymethods]
impl Client {
    #[new]
    fn new(
        py: Python<'_>,
        options: Vec<(String, String)>,
        vendor_roots: Vec<Vec<u8>>,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let mut settings = Settings::default();
        settings.timeout = timeout.map(|given| duration("timeout", given)).transpose()?;
        for (name, value) in options {
            settings.set(&name, &value).map_err(exception)?;
        }
        for root in vendor_roots {
            settings.vendor_roots.push(trine_sdk::vendor_root(&root).map_err(exception)?);
        }
        let client = py.detach(|| trine_sdk::Client::new(&settings)).map_err(exception)?;
        // `multiprocessing` ends its workers with this signal.
        #[cfg(unix)]
        client.close_at_sigterm();
        Ok(Self(client))
    }

    fn acquire(
        &self,
        items: Vec<Bound<'_, PyAny>>,
        options: Vec<(String, Bound<'_, PyAny>)>,
    ) -> PyResult<Task> {
        let items = items.iter().map(item).collect::<PyResult<_>>()?;
        let mut request = Request { items, ..Request::default() };
        for (name, value) in &options {
            match name.as_str() {
                "ttl" => request.ttl = Some(duration(name, value)?),
                "wait" => request.wait = duration(name, value)?,
                "reacquire" => request.reacquire = value.is_truthy()?,
                "pause_limit" if value.is_none() => {}
                "pause_limit" => request.pause_limit = Some(duration(name, value)?),
                "holder" => request.holder = value.extract()?,
                "user" => request.user = value.extract()?,
                "machine" => request.machine = value.extract()?,
                "project" => request.project = value.extract()?,
                "alternatives" => {
                    let items: Vec<Bound<'_, PyAny>> = value.extract()?;
                    request.alternatives = items.iter().map(item).collect::<PyResult<_>>()?;
                }
                "release_date" => request.release_date = value.extract()?,
                "on_queue" | "on_lost" if !value.is_none() && !value.is_callable() => {
                    return Err(PyTypeError::new_err(format!("{name} must be callable")));
                }
                "on_queue" => request.report_queue = !value.is_none(),
                "on_lost" => {}
                _ => return Err(PyTypeError::new_err(format!("unexpected argument '{name}'"))),
            }
        }
        Task::new(self.0.acquire(&request), |py, seats| {
            seats.into_iter().map(Seat).collect::<Vec<_>>().into_py_any(py)
        })
    }

    fn consume(&self, product: &str, units: &Bound<'_, PyAny>, id: Option<&str>) -> PyResult<Task> {
        let task = self.0.consume(product, count("units", units)?, id);
        Task::new(task, |py, left| left.into_py_any(py))
    }

    fn consume_with_proof(
        &self,
        product: &str,
        units: &Bound<'_, PyAny>,
        id: Option<&str>,
        required: bool,
    ) -> PyResult<Task> {
        let task = self.0.consume_with_proof(product, count("units", units)?, id, required);
        Task::new(task, |py, consumed| consumed.into_py_any(py))
    }

    fn products(&self) -> PyResult<Task> {
        Task::new(self.0.products(), |py, products| {
            let products = products.into_iter().map(|product| convert::product(py, product));
            products.collect::<PyResult<Vec<_>>>()?.into_py_any(py)
        })
    }

    fn holders(&self, product: &str) -> PyResult<Task> {
        Task::new(self.0.holders(product), |py, holders| {
            let holders = holders.into_iter().map(|holder| convert::holder(py, holder));
            holders.collect::<PyResult<Vec<_>>>()?.into_py_any(py)
        })
    }

    fn borrow(&self, product: &Bound<'_, PyAny>, period: &Bound<'_, PyAny>) -> PyResult<Task> {
        let request = Request { items: vec![item(product)?], ..Request::default() };
        Task::new(self.0.borrow(&request, duration("period", period)?), convert::borrowed)
    }

    fn extend_borrowed(&self, product: &str, period: &Bound<'_, PyAny>) -> PyResult<Task> {
        Task::new(self.0.extend_borrowed(product, duration("period", period)?), convert::borrowed)
    }

    fn return_borrowed(&self, product: &str) -> PyResult<Task> {
        Task::new(self.0.return_borrowed(product), |py, ()| Ok(py.None()))
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.0.close());
    }
}

fn item(item: &Bound<'_, PyAny>) -> PyResult<Item> {
    Ok(Item {
        product: item.getattr("product")?.extract()?,
        count: count("count", &item.getattr("count")?)?,
        version: item.getattr("version")?.extract::<Option<_>>()?.unwrap_or_default(),
        features: count("features", &item.getattr("features")?)?,
    })
}

/// Verifies offline that a seat was once granted. It does not show that it is still held.
#[pyfunction]
#[pyo3(signature = (data, *, vendor_root, product, version=None))]
pub(crate) fn verify_proof(
    py: Python<'_>,
    data: &[u8],
    vendor_root: &[u8],
    product: &str,
    version: Option<&str>,
) -> Object {
    let verify = || trine_sdk::verify_proof(data, vendor_root, product, version.unwrap_or(""));
    convert::proof(py, &py.detach(verify).map_err(exception)?)
}

/// Verifies this machine's borrowed seat offline, or raises NotBorrowedError.
#[pyfunction]
#[pyo3(signature = (product, *, vendor_root))]
pub(crate) fn check_borrowed(py: Python<'_>, product: &str, vendor_root: &[u8]) -> Object {
    let seat = py.detach(|| trine_sdk::check_borrowed(product, vendor_root));
    convert::borrowed(py, seat.map_err(exception)?)
}
