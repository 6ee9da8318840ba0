//! Converts between SDK values and the classes in `trine._errors` and `trine._types`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pyo3::prelude::*;
use pyo3::types::PyDict;
use trine_sdk::local::License;
use trine_sdk::{Borrowed, Error, Holder, Info, Kind, Product, Verified, unix_seconds};

pub(crate) type Object = PyResult<Py<PyAny>>;

/// Calls a dataclass with keyword arguments.
macro_rules! dataclass {
    ($py:expr, $class:ident { $($field:ident: $value:expr,)* }) => {{
        let fields = PyDict::new($py);
        $(fields.set_item(stringify!($field), $value)?;)*
        Ok($py.import("trine._types")?.call_method(stringify!($class), (), Some(&fields))?.unbind())
    }};
}

pub(crate) fn exception(error: Error) -> PyErr {
    let class = match error.kind {
        Kind::Invalid => "InvalidError",
        Kind::Config => "ConfigError",
        Kind::NoSeat => "NoSeatError",
        Kind::Refused => "RefusedError",
        Kind::Authentication => "AuthenticationError",
        Kind::Unavailable => "UnavailableError",
        Kind::SeatLost | Kind::Forked => "SeatLostError",
        Kind::Proof => "ProofError",
        Kind::NotBorrowed => "NotBorrowedError",
        Kind::Content => "ContentError",
        Kind::Canceled => "ClosedError",
        Kind::Internal => "Error",
    };
    Python::attach(|py| {
        let arguments = (error.message, error.reason, error.outcome_unknown, error.code);
        let raised = py.import("trine._errors").and_then(|all| all.call_method1(class, arguments));
        raised.map_or_else(|failure| failure, PyErr::from_value)
    })
}

/// Reads seconds or a `timedelta`.
pub(crate) fn duration(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let seconds =
        value.extract().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.or_else(|| value.extract().ok()).ok_or_else(|| {
        let rule = "must be a finite, non-negative number of seconds or timedelta";
        exception(Error::invalid(format!("{name} {rule}")))
    })
}

/// Reads a count. The client checks its exact range.
pub(crate) fn count<T: TryFrom<u64>>(name: &str, value: &Bound<'_, PyAny>) -> PyResult<T> {
    value.extract::<u64>().ok().and_then(|count| count.try_into().ok()).ok_or_else(|| {
        let bits = 8 * size_of::<T>();
        exception(Error::invalid(format!("{name} must be a positive integer below 2**{bits}")))
    })
}

/// `datetime` ends with the year 9999.
fn datetime(time: SystemTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(unix_seconds(time).cast_unsigned())
}

pub(crate) fn info(py: Python<'_>, info: Info) -> Object {
    let Info { grant, details, in_outage, proof: verified } = info;
    dataclass! { py, SeatInfo {
        product: grant.product,
        display_name: details.display_name,
        licensee: details.licensee,
        fields: details.fields,
        license: grant.license,
        count: details.count,
        token: grant.token,
        feature_map: grant.feature_map,
        feature_text: grant.feature_text,
        ends: details.end.map(datetime),
        trial: details.trial,
        overdraft: details.overdraft,
        emergency: details.emergency,
        borrowed: details.borrowed,
        in_outage: in_outage,
        proof: verified.map(|verified| proof(py, &verified)).transpose()?,
    }}
}

pub(crate) fn proof(py: Python<'_>, proof: &Verified) -> Object {
    dataclass! { py, Proof {
        vendor: proof.vendor(),
        license: proof.terms().license.to_string(),
        license_seats: Some(proof.terms().seats).filter(|seats| *seats > 0),
        feature_map: proof.terms().feature.map,
        feature_text: &proof.terms().feature.text,
        subject: proof.claim().identity(),
        token: proof.claim().token,
        data: proof.as_bytes(),
    }}
}

pub(crate) fn product(py: Python<'_>, product: Product) -> Object {
    let ends = product.ends_ms.map(|ms| Duration::from_millis(ms.try_into().unwrap_or(0)));
    dataclass! { py, Product {
        name: product.name,
        display_name: product.display_name,
        state: product.state,
        version: Some(product.version).filter(|version| !version.is_empty()),
        total: product.total,
        used: product.used,
        free: product.free,
        queue: product.queue,
        units_left: product.units_left,
        borrow_max: product.borrow_max_ms.map(Duration::from_millis),
        ends: ends.and_then(|ends| UNIX_EPOCH.checked_add(ends)).map(datetime),
        trial: product.trial,
        emergency: product.emergency,
    }}
}

pub(crate) fn holder(py: Python<'_>, holder: Holder) -> Object {
    dataclass! { py, Holder {
        user: holder.user,
        machine: holder.machine,
        holder: holder.holder,
        count: holder.count,
        held: Duration::from_millis(holder.held_ms),
        idle: Duration::from_millis(holder.idle_ms),
        borrowed: holder.borrowed,
        lingering: holder.lingering,
    }}
}

pub(crate) fn local_license(py: Python<'_>, license: License) -> Object {
    dataclass! { py, LocalLicense {
        product: license.product,
        license: license.license,
        vendor: license.vendor,
        licensee: license.licensee,
        fields: license.fields,
        seats: license.seats,
        seats_used: license.seats_used,
        units_left: license.units_left,
        ends: license.end.map(datetime),
        contact_due: license.contact_due.map(datetime),
        trial: license.trial,
        on_drive: license.on_drive,
        reason: license.problem.as_ref().map(|problem| problem.reason.as_str()),
        code: license.problem.as_ref().map(|problem| problem.code()),
        problem: license.problem.map(|problem| problem.text()),
    }}
}

pub(crate) fn borrowed(py: Python<'_>, seat: Borrowed) -> Object {
    dataclass! { py, Borrowed {
        product: seat.product,
        count: seat.count,
        ends: datetime(seat.until),
        remaining: seat.remaining,
        feature_map: seat.feature_map,
        feature_text: seat.feature_text,
    }}
}
