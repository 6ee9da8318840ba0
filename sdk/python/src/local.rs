//! Managing node-locked licenses and sign-ins.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use trine_sdk::local::License;

use crate::convert::{self, Object, exception};
use crate::task::Task;

#[pyclass(frozen)]
pub(crate) struct Local(trine_sdk::local::Local);

#[pymethods]
impl Local {
    #[new]
    fn new(options: Vec<(String, String)>, vendor_roots: Vec<Vec<u8>>) -> PyResult<Self> {
        let mut local = trine_sdk::local::Local::default();
        for (name, value) in options {
            local.set(&name, &value).map_err(exception)?;
        }
        for root in vendor_roots {
            local.add_vendor_root(&root).map_err(exception)?;
        }
        Ok(Self(local))
    }

    fn activate(&self, ticket: &str) -> PyResult<Task> {
        Task::new(self.0.activate(ticket), licenses)
    }

    fn replace_machine(&self, ticket: &str, lost: Option<&str>) -> PyResult<Task> {
        Task::new(self.0.replace_machine(ticket, lost.unwrap_or("")), licenses)
    }

    fn start_trial(&self, product: &str, email: Option<&str>) -> PyResult<Task> {
        Task::new(self.0.start_trial(product, email.unwrap_or("")), licenses)
    }

    fn status(&self) -> PyResult<Task> {
        Task::new(self.0.status(), licenses)
    }

    fn sync(&self, product: Option<&str>) -> PyResult<Task> {
        Task::new(self.0.sync(product.unwrap_or("")), licenses)
    }

    fn deactivate(&self, product: &str) -> PyResult<Task> {
        Task::new(self.0.deactivate(product), |py, ()| Ok(py.None()))
    }

    fn request(&self, vendor_root: &[u8]) -> PyResult<Task> {
        Task::new(self.0.request(vendor_root), |py, file| file.into_py_any(py))
    }

    fn install(&self, data: &[u8]) -> PyResult<Task> {
        Task::new(self.0.install(data), licenses)
    }

    fn deactivate_offline(&self, product: &str) -> PyResult<Task> {
        Task::new(self.0.deactivate_offline(product), |py, file| file.into_py_any(py))
    }

    fn sign_in(&self, ticket: &str) -> PyResult<Task> {
        Task::new(self.0.sign_in(ticket), |py, ()| Ok(py.None()))
    }

    fn request_approval(&self) -> PyResult<Task> {
        Task::new(self.0.request_approval(), |py, approval| Approval(approval).into_py_any(py))
    }

    fn join(&self, code: &str, all_users: bool) -> PyResult<Task> {
        Task::new(self.0.join(code, all_users), |py, ()| Ok(py.None()))
    }

    fn sign_out(&self) -> PyResult<Task> {
        Task::new(self.0.sign_out(), |py, ()| Ok(py.None()))
    }
}

#[pyclass(frozen)]
pub(crate) struct Approval(trine_sdk::local::Approval);

#[pymethods]
impl Approval {
    fn url(&self) -> &str {
        self.0.url()
    }

    fn code(&self) -> &str {
        self.0.code()
    }

    fn finish(&self) -> PyResult<Task> {
        Task::new(self.0.finish(), |py, ()| Ok(py.None()))
    }
}

fn licenses(py: Python<'_>, licenses: Vec<License>) -> Object {
    let licenses = licenses.into_iter().map(|license| convert::local_license(py, license));
    licenses.collect::<PyResult<Vec<_>>>()?.into_py_any(py)
}
