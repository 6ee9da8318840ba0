//! The plan directory on the operator's machine.

use std::fs::File;
use std::path::{Path, PathBuf};

use admin::context::{ContextFile, Pair};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_client::credentials::CredentialsFile;

use crate::bundle::{Bundle, checksum};
use crate::certificates::{Certificates, Request, Signed, Subject, read_ca};
use crate::growth::ServerChange;
use crate::render;
use crate::spec::{Host, Inputs, Port, Spec};

const SPEC: &str = "plan.json";
const CONTEXT: &str = "context.toml";
const CONTAINERS: &str = "containers.json";

/// What was written. While there are `requests`, nothing else is.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Planned {
    /// What an external CA has yet to sign.
    pub requests: Vec<Request>,
    /// The nodes, then the balancers.
    pub bundles: Vec<PlannedHost>,
    /// The operator's context file.
    pub context: Option<PathBuf>,
    /// The application's credentials file.
    pub credentials: Option<PathBuf>,
}

/// A bundle and its destination.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PlannedHost {
    /// Such as `node-1`.
    pub server: String,
    /// Its name, else its address.
    pub host: String,
    /// The file.
    pub bundle: PathBuf,
}

/// A directory that holds, or will hold, a plan.
#[derive(Debug, Clone, Copy)]
pub struct PlanDir<'a>(pub &'a Path);

impl PlanDir<'_> {
    /// Creates or updates the plan. Existing keys and certificates are kept.
    pub fn plan(self, inputs: Inputs, now: WallTime) -> Result<Planned, Failure> {
        self.plan_with(inputs, ServerChange::None, now)
    }

    /// Like [`PlanDir::plan`], for a plan that may grow from a single server.
    #[doc(hidden)]
    pub fn plan_with(
        self,
        inputs: Inputs,
        server: ServerChange,
        now: WallTime,
    ) -> Result<Planned, Failure> {
        let external = inputs.ca.as_deref().map(read_ca).transpose()?;
        let server_pki = match &server {
            ServerChange::From(origin) => Some(origin.dir.join("pki")),
            _ => None,
        };
        let old = self.spec()?;
        let new_id = checksum(format!("{} {} {:?}", now.0, std::process::id(), self.0));
        let spec = Spec::new(inputs, server, old.as_ref(), new_id)?;
        let node =
            |(id, host)| Subject::new(Role::Peer, &format!("node-{id}"), &spec.names_of(host));
        let nodes = spec.numbered_nodes().map(node).collect::<Result<Vec<_>, _>>()?;
        let operator = Subject::new(Role::Operator, &spec.operator, &[])?;
        let application = Subject::new(Role::Application, &spec.application, &[])?;
        if old.is_none() && self.context().exists() {
            let message = format!("{} exists and belongs to no plan", self.context().display());
            return Err(Failure::usage(message).next("use another --dir"));
        }

        files::private_dir("plan directory", self.0)?;
        let _lock = lock(self.0)?;
        if !self.0.join(".gitignore").exists() {
            self.write(".gitignore", "*.key\n*.bundle\n*.credentials\n")?;
        }
        let certificates = Certificates::new(self.pki(), now);
        match (external, server_pki) {
            (_, Some(pki)) => certificates.adopt(&pki)?,
            (Some(ca), _) => certificates.use_ca(&ca)?,
            _ if old.is_none() => certificates.create_ca()?,
            _ => {}
        }
        let enroller = (!certificates.has_ca_key()).then(Subject::enroller);
        let mut planned = Planned::default();
        for subject in nodes.iter().chain([&operator, &application]).chain(&enroller) {
            planned.requests.extend(certificates.ensure(subject)?);
        }
        self.write(SPEC, to_json(&spec)?)?;
        if !planned.requests.is_empty() {
            return Ok(planned);
        }

        for ((id, host), subject) in spec.numbered_nodes().zip(&nodes) {
            let bundle = render::node(&spec, id, host, &certificates.load(subject)?);
            planned.bundles.push(self.write_bundle(host, &bundle)?);
        }
        let [first, second] = &spec.balancers;
        for (number, host, peer) in [(1, first, second), (2, second, first)] {
            let bundle = render::balancer(&spec, number, host, peer)?;
            planned.bundles.push(self.write_bundle(host, &bundle)?);
        }
        planned.context = Some(self.write_context(&spec, &operator, &application)?);
        let signed = certificates.load(&application)?;
        planned.credentials = Some(self.write_credentials(&spec, &spec.application, signed)?);
        Ok(planned)
    }

    /// Writes the credentials file of an application, with its existing certificate if any.
    pub fn credentials(self, name: &str, now: WallTime) -> Result<Planned, Failure> {
        let spec = self.spec()?.ok_or_else(|| self.missing())?;
        let subject = Subject::new(Role::Application, name, &[])?;
        let _lock = lock(self.0)?;
        let certificates = Certificates::new(self.pki(), now);
        if let Some(request) = certificates.ensure(&subject)? {
            return Ok(Planned { requests: vec![request], ..Planned::default() });
        }
        let file = self.write_credentials(&spec, name, certificates.load(&subject)?)?;
        Ok(Planned { credentials: Some(file), ..Planned::default() })
    }

    pub(crate) fn spec(self) -> Result<Option<Spec>, Failure> {
        read_json(&self.0.join(SPEC))
    }

    /// Whether it holds a plan.
    pub fn exists(self) -> bool {
        self.0.join(SPEC).exists()
    }

    /// The error for a directory without a plan.
    pub fn missing(self) -> Failure {
        Failure::usage(format!("there is no plan in {}", self.0.display()))
            .next("name its directory with --dir, or create one with `trine cluster plan`")
    }

    /// The operator's context file.
    pub fn context(self) -> PathBuf {
        self.0.join(CONTEXT)
    }

    /// The directory for `trine pki --dir`.
    pub fn pki(self) -> PathBuf {
        self.0.join("pki")
    }

    /// The fingerprints of the containers enrolled so far, in the order of the nodes.
    pub(crate) fn containers(self) -> Result<Vec<String>, Failure> {
        Ok(read_json(&self.0.join(CONTAINERS))?.unwrap_or_default())
    }

    pub(crate) fn record_container(self, index: usize, fingerprint: &str) -> Result<(), Failure> {
        let mut known = self.containers()?;
        known.resize(known.len().max(index + 1), String::new());
        fingerprint.clone_into(&mut known[index]);
        self.write(CONTAINERS, to_json(&known)?).map(drop)
    }

    fn write_bundle(self, host: &Host, bundle: &Bundle) -> Result<PlannedHost, Failure> {
        let server = bundle.manifest.server();
        let bytes = bundle.encode().map_err(Failure::failed)?;
        Ok(PlannedHost {
            bundle: self.write(&format!("{server}.bundle"), bytes)?,
            host: host.name.clone().unwrap_or_else(|| host.address.to_string()),
            server,
        })
    }

    fn write_context(
        self,
        spec: &Spec,
        operator: &Subject,
        application: &Subject,
    ) -> Result<PathBuf, Failure> {
        let pair = |Subject { stem, .. }: &Subject| Pair {
            cert: format!("pki/{stem}.pem").into(),
            key: format!("pki/{stem}.key").into(),
        };
        let nodes = spec.nodes.iter().map(|node| spec.socket(node, Port::Client).to_string());
        let context = ContextFile {
            hosts: vec![spec.endpoint()],
            nodes: nodes.collect(),
            ca: Some("pki/ca.pem".into()),
            operator: Some(pair(operator)),
            application: Some(pair(application)),
            ..ContextFile::default()
        };
        let text = toml::to_string(&context).map_err(Failure::failed)?;
        self.write(CONTEXT, format!("# Rewritten by each `trine cluster plan`.\n{text}"))
    }

    fn write_credentials(self, spec: &Spec, name: &str, own: Signed) -> Result<PathBuf, Failure> {
        let Signed { ca, certificate, key } = own;
        let file = CredentialsFile { hosts: spec.endpoint(), certificate, key, ca };
        self.write(&format!("{name}.credentials"), file.encode())
    }

    fn write(self, name: &str, bytes: impl AsRef<[u8]>) -> Result<PathBuf, Failure> {
        let path = self.0.join(name);
        files::write("file", &path, bytes.as_ref(), Access::Secret, Existing::Replace)?;
        Ok(path)
    }
}

/// Waits for other runs in this directory, and excludes them until the result is dropped.
fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join(".lock");
    File::create(&path)
        .and_then(|file| file.lock().map(|()| file))
        .map_err(|error| Failure::writing("lock file", &path, &error))
}

/// `None` if the file does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Failure> {
    if !path.try_exists().map_err(|error| Failure::reading("file", path, &error))? {
        return Ok(None);
    }
    serde_json::from_str(&files::read_text("file", path, 1 << 20)?)
        .map(Some)
        .map_err(|error| Failure::usage(format!("{} is damaged: {error}", path.display())))
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    Ok(serde_json::to_string_pretty(value).map_err(Failure::failed)? + "\n")
}
