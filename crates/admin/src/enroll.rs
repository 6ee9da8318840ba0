//! Certifies the containers of nodes, from a request file or over the network.

use std::path::Path;
use std::time::Duration;

use common::failure::Failure;
use enrollment::unix;
use license::enrollment::EnrollmentRequest;
use license::product::WallTime;
use pki::{Authority, ContainerSubject, Enroller, Pem, Validity};
use serde::Serialize;
use trine_client::{Endpoint, Options};
use wire::v2::GetEnrollmentReply;

use crate::authority::{DAYS_MAX, period};
use crate::certificates::PemFile;
use crate::connection::Connection;
use crate::context::Target;

/// Includes two syncs on the node's disk.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// A node with a valid container certificate.
#[derive(Debug, Clone, Serialize)]
pub struct Enrolled {
    /// The node's id.
    pub node: u64,
    /// Its container, 130-…
    pub container: String,
    /// Of the container's key, as `trine node enroll` prints it.
    pub fingerprint: String,
    /// Whether a new certificate was installed.
    pub changed: bool,
}

/// Enrolls the node at `host`, unless `enroller` already has. Tries once.
///
/// Unless `expected` is empty, it must have the container's fingerprint.
/// `force` always installs a new certificate, even over that of another container.
pub async fn enroll_node(
    target: &Target,
    host: &Endpoint,
    enroller: &Enroller,
    expected: &[String],
    force: bool,
    now: WallTime,
) -> Result<Enrolled, Failure> {
    let target = Target { hosts: vec![host.clone()], nodes: Vec::new(), ..target.clone() };
    // Any node could claim this id, so ask again and require that node's certificate.
    let node =
        ask(&Connection::patient(target.clone(), ANSWER_WITHIN).await?, host).await?.0.node();
    let pinned = |options: Options| options.only_node(node.0).answer_within(ANSWER_WITHIN);
    let connection = Connection::configured(target, pinned).await?;
    let (request, stored) = ask(&connection, host).await?;
    if request.node() != node {
        let message = format!("{node} at {host} presented a container for {}", request.node());
        return Err(Failure::failed(message).next("investigate that node before enrolling it"));
    }
    let fingerprint = request.container().key().fingerprint();
    if !expected.is_empty()
        && !expected.iter().any(|one| one.trim().eq_ignore_ascii_case(&fingerprint))
    {
        let message = format!("{node}'s container has the unexpected fingerprint {fingerprint}");
        return Err(Failure::refused("CONTAINER_CHANGED", message)
            .next("compare it with the one that `trine node enroll` prints on the node"));
    }
    let container = request.container().serial().to_string();
    if let Some((_, before)) = stored.chain.first().and_then(|der| pki::container_of(der))
        && before != container
        && !force
    {
        let message =
            format!("{node} was enrolled with container {before} and now has {container}");
        return Err(Failure::refused("CONTAINER_CHANGED", message)
            .next("find out who replaced it; to accept it, run `trine cluster enroll --force`"));
    }
    let pem = certify(&request, DAYS_MAX, now, enroller)?;
    let chain = pki::container_chain(Pem::new("the new chain", pem.as_bytes()));
    let same_signer = chain.map_err(Failure::failed)?.get(1..) == stored.chain.get(1..);
    let changed = force || !stored.valid || !same_signer;
    if changed {
        let installed = connection.operator().at(host.clone()).install_enrollment(pem).await;
        installed.map_err(|error| connection.failed(&error))?;
    }
    Ok(Enrolled { node: node.0, container, fingerprint, changed })
}

async fn ask(
    connection: &Connection,
    host: &Endpoint,
) -> Result<(EnrollmentRequest, GetEnrollmentReply), Failure> {
    let reply = connection.operator().at(host.clone()).enrollment().await;
    let reply = reply.map_err(|error| connection.unread(&error))?;
    Ok((EnrollmentRequest::decode(&reply.request).map_err(Failure::failed)?, reply))
}

/// The certificate chain for a request, as PEM.
pub fn certify(
    request: &EnrollmentRequest,
    days: u32,
    now: WallTime,
    enroller: &Enroller,
) -> Result<String, Failure> {
    let container = request.container();
    let (serial, key) = (container.serial().to_string(), container.key().to_spki_der());
    let subject = ContainerSubject { node: request.node().0, serial: &serial, key: &key };
    let validity = Validity::starting(unix(now), period(days));
    enroller.certify_container(&subject, validity).map_err(Failure::usage)
}

/// Reads `ca.pem` in `dir`, with `ca.key` or else with `enroller.pem` and `enroller.key`.
pub fn open_enroller(dir: &Path, now: WallTime) -> Result<Enroller, Failure> {
    let read = |what: &str, name: &str| {
        PemFile::read(what, &dir.join(name)).map_err(|failure| {
            failure.next(
                "name a directory with ca.pem and either ca.key (`trine pki init`) or \
                 enroller.pem and enroller.key (`trine pki request enroller`)",
            )
        })
    };
    let ca = read("CA certificate", "ca.pem")?;
    if dir.join("ca.key").exists() {
        let authority = Authority::from_pem(ca.pem(), read("CA key", "ca.key")?.pem());
        return authority.map(Enroller::from).map_err(Failure::usage);
    }
    let certificate = read("enroller certificate", "enroller.pem")?;
    let key = read("enroller key", "enroller.key")?;
    Enroller::parse(ca.pem(), certificate.pem(), key.pem(), unix(now)).map_err(Failure::usage)
}
