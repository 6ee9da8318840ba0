//! The plan directory on the operator's machine.

use std::fs::File;
use std::path::{Path, PathBuf};

use admin::context::{ContextFile, Pair, Target};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::{Identity, Pem, Summary};
use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_client::Endpoint;
use trine_client::credentials::CredentialsFile;

use crate::bundle::{Bundle, checksum};
use crate::certificates::{Certificates, Request, Signed, Subject, read_ca, remove, rename};
use crate::growth::{PlannedNode, ServerChange};
use crate::render;
use crate::spec::{Host, Inputs, Port, Spec};

pub(crate) const SPEC: &str = "plan.json";
const CONTEXT: &str = "context.toml";
const CONTAINERS: &str = "containers.json";
const SCRAPE_TARGETS: &str = "prometheus-targets.json";

/// What was written. While there are `requests`, nothing else is.
#[derive(Debug, Default, Serialize)]
pub struct Planned {
    /// What an external CA has yet to sign.
    pub requests: Vec<Request>,
    /// The nodes, then the balancers.
    pub bundles: Vec<PlannedHost>,
    /// The operator's context file.
    pub context: Option<PathBuf>,
    /// The application's credentials file.
    pub credentials: Option<PathBuf>,
    /// All credentials files that were rewritten.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub all_credentials: Vec<PathBuf>,
    /// The servers' health listeners, for Prometheus's `file_sd_configs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrape_targets: Option<PathBuf>,
    /// The revoked certificates that were replaced, as `trine pki list` names them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaced_revoked: Vec<String>,
    /// Why the plan may be behind the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A bundle and its destination.
#[derive(Debug, Serialize)]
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
        let external = inputs.ca.as_deref().map(read_ca).transpose()?;
        let server_pki = match &inputs.server {
            ServerChange::From(origin) => Some(origin.dir.join("pki")),
            _ => None,
        };
        let lock = self.exists().then(|| self.lock()).transpose()?;
        let old = self.spec()?;
        let new_id = checksum(format!("{} {} {:?}", now.0, std::process::id(), self.0));
        if inputs.days.is_some() && (external.is_some() || self.has_external_ca()) {
            return Err(lifetime_is_external());
        }
        let spec = Spec::new(inputs, old.as_ref(), new_id)?;
        // Refuses invalid names before anything is written.
        spec.subjects(&self.certificates(now))?;
        if old.is_none() && self.context().exists() {
            let message = format!("{} exists and belongs to no plan", self.context().display());
            return Err(Failure::usage(message).next("use another --dir"));
        }

        files::private_dir("plan directory", self.0)?;
        let _lock = lock.map_or_else(|| self.lock(), Ok)?;
        let certificates = self.certificates(now);
        match (external, server_pki) {
            (_, Some(pki)) => certificates.adopt(&pki)?,
            (Some(ca), _) => certificates.use_ca(&ca)?,
            _ if old.is_none() => certificates.create_ca()?,
            _ => {}
        }
        if old.is_some_and(|old| old.days() != spec.days()) {
            for subject in spec.subjects(&certificates)? {
                // A revoked one needs a new key too, which it gets below.
                if !certificates.is_revoked(&subject)? {
                    certificates.set_aside(&subject.stem)?;
                }
            }
        }
        self.write_all(&spec, now)
    }

    /// How long the plan's new certificates last, unless its CA ends sooner.
    pub fn days(self) -> Result<u32, Failure> {
        Ok(self.load()?.days())
    }

    /// Whether it holds a plan without its CA's key.
    pub fn has_external_ca(self) -> bool {
        self.exists() && !self.pki().join("ca.key").exists()
    }

    /// Saves `spec`, issues what it lacks and writes every derived file. Needs the lock.
    pub(crate) fn write_all(self, spec: &Spec, now: WallTime) -> Result<Planned, Failure> {
        let certificates = self.certificates(now);
        if !self.0.join(".gitignore").exists() {
            self.write(".gitignore", "*.key\n*.bundle\n*.credentials\n")?;
        }
        let mut planned = Planned::default();
        for subject in spec.subjects(&certificates)? {
            // With an external CA, a signing request would hold back all bundles.
            if certificates.has_ca_key() && certificates.retire_if_revoked(&subject)? {
                planned.replaced_revoked.push(subject.stem.clone());
            }
            planned.requests.extend(certificates.ensure(&subject)?);
        }
        self.save(spec)?;
        if !planned.requests.is_empty() {
            return Ok(planned);
        }

        planned.bundles = self.write_node_bundles(spec, &certificates)?;
        if let [first, second] = &spec.balancers[..] {
            for (number, host, peer) in [(1, first, second), (2, second, first)] {
                let bundle = render::balancer(spec, number, host, peer)?;
                planned.bundles.push(self.write_bundle(host, &bundle)?);
            }
        }
        planned.context = Some(self.write_context(spec)?);
        planned.scrape_targets = Some(self.write_scrape_targets(spec)?);
        let first = self.0.join(format!("{}.credentials", spec.application));
        write_credentials(&first, spec, &certificates, &spec.application()?)?;
        planned.credentials = Some(first);
        let mut files = self.credentials_files()?;
        // A rotation covers those whose first file came from elsewhere, such as a single server.
        let clients = self.is_rotating().then(|| certificates.clients(spec.days())).transpose()?;
        for client in clients.unwrap_or_default() {
            if client.stem != spec.operator()?.stem
                && files.iter().all(|it| it.1.stem != client.stem)
            {
                let names =
                    client.stem.strip_prefix("application-").into_iter().chain([&*client.stem]);
                let path = names
                    .map(|name| self.0.join(format!("{name}.credentials")))
                    .find(|path| !path.exists() && files.iter().all(|it| it.0 != *path));
                files.extend(path.map(|path| (path, client)));
            }
        }
        planned.all_credentials = rewrite_credentials(files, spec, &certificates)?;
        Ok(planned)
    }

    /// Puts the current certificates of these names, such as `backup-nightly`, into their
    /// credentials files.
    pub fn refresh_credentials(self, names: &[&str], now: WallTime) -> Result<(), Failure> {
        let _lock = self.lock()?;
        let mut files = self.credentials_files()?;
        files.retain(|(_, subject)| names.contains(&subject.stem.as_str()));
        rewrite_credentials(files, &self.load()?, &self.certificates(now)).map(drop)
    }

    /// The bundles of the members, then that of a joining node.
    fn write_node_bundles(
        self,
        spec: &Spec,
        certificates: &Certificates,
    ) -> Result<Vec<PlannedHost>, Failure> {
        let recovery = self.recovery(spec)?;
        let write = |spec: &Spec, id, host: &Host, is_joining: bool| {
            let mut signed = certificates.load(&spec.node(id, host)?)?;
            if is_joining {
                // Until it has the ledger, it must know the CA of every member.
                signed.ca = certificates.trusted()?;
            }
            self.write_bundle(host, &render::node(spec, id, host, &signed, &recovery))
        };
        let members = spec.numbered_nodes().map(|(id, host)| write(spec, id, host, false));
        let joining = spec.history.joining.iter();
        members
            .chain(joining.map(|it| write(&spec.joined_by(it)?, it.id, &it.host, true)))
            .collect()
    }

    /// Writes the credentials file of a client, with its existing certificate unless that
    /// is revoked or `days` is given.
    pub fn credentials(
        self,
        identity: &Identity,
        days: Option<u32>,
        now: WallTime,
    ) -> Result<Planned, Failure> {
        if days.is_some() && self.has_external_ca() {
            return Err(lifetime_is_external());
        }
        let _lock = self.lock()?;
        let (spec, certificates) = (self.load()?, self.certificates(now));
        let subject = Subject::of(identity, &[])?.lasting(days.unwrap_or(spec.days()));
        let name = subject.stem.strip_prefix("application-").unwrap_or(&subject.stem);
        let file = self.0.join(format!("{name}.credentials"));
        let is_taken =
            |(path, other): &(PathBuf, Subject)| *path == file && other.stem != subject.stem;
        if self.credentials_files()?.iter().any(is_taken) {
            return Err(Failure::usage(format!("{} has another role", file.display()))
                .next("choose another name"));
        }
        let mut planned = Planned::default();
        if certificates.retire_if_revoked(&subject)? {
            planned.replaced_revoked.push(subject.stem.clone());
        }
        if days.is_some() {
            certificates.set_aside(&subject.stem)?;
        }
        if let Some(request) = certificates.ensure(&subject)? {
            return Ok(Planned { requests: vec![request], ..planned });
        }
        write_credentials(&file, &spec, &certificates, &subject)?;
        Ok(Planned { credentials: Some(file), ..planned })
    }

    /// The credentials files in the directory, and whose each is.
    fn credentials_files(self) -> Result<Vec<(PathBuf, Subject)>, Failure> {
        let entries =
            self.0.read_dir().map_err(|error| Failure::reading("directory", self.0, &error))?;
        let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|ending| ending == "credentials"));
        paths.sort();
        let owner = |path: &Path| {
            let file = CredentialsFile::parse(&input::read(path, 1 << 20).ok()?)?;
            let certificate = Summary::read(Pem::new("", file.certificate.as_bytes())).ok()?;
            Subject::of(&certificate.identity.ok()?, &[]).ok()
        };
        Ok(paths.into_iter().filter_map(|path| owner(&path).map(|it| (path, it))).collect())
    }

    /// The plan's operator, at the three nodes.
    pub fn target(self) -> Result<Target, Failure> {
        self.load()?.target(&self.pki())
    }

    /// The three nodes.
    pub fn nodes(self) -> Result<Vec<PlannedNode>, Failure> {
        let spec = self.load()?;
        Ok(spec.numbered_nodes().map(|(id, host)| spec.planned_node(id, host)).collect())
    }

    /// Waits for other runs in this directory, and excludes them until the result is dropped.
    pub(crate) fn lock(self) -> Result<File, Failure> {
        if !self.0.is_dir() {
            return Err(self.missing());
        }
        let path = self.0.join(".lock");
        let lock = File::create(&path)
            .and_then(|file| file.lock().map(|()| file))
            .map_err(|error| Failure::writing("lock file", &path, &error))?;
        // A CA rotation was interrupted between its two renames.
        if !self.pki().exists() && self.next_pki().exists() {
            rename(&self.next_pki(), &self.pki())?;
        }
        Ok(lock)
    }

    pub(crate) fn certificates(self, now: WallTime) -> Certificates {
        Certificates::new(self.pki(), now)
    }

    /// Deletes the bundle and the key of a node that is not coming back.
    pub(crate) fn retire(self, node: u64, now: WallTime) -> Result<(), Failure> {
        remove(&self.0.join(format!("node-{node}.bundle")))?;
        self.certificates(now).retire(&format!("node-{node}"))
    }

    pub(crate) fn load(self) -> Result<Spec, Failure> {
        self.spec()?.ok_or_else(|| self.missing())
    }

    pub(crate) fn save(self, spec: &Spec) -> Result<(), Failure> {
        self.write(SPEC, to_json(spec)?).map(drop)
    }

    pub(crate) fn spec(self) -> Result<Option<Spec>, Failure> {
        read_json(&self.0.join(SPEC))
    }

    /// Whether it holds a plan.
    pub fn exists(self) -> bool {
        self.0.join(SPEC).exists()
    }

    /// The plan whose CA directory is `pki`, if there is one.
    pub fn owning(pki: &Path) -> Option<PlanDir<'_>> {
        let plan = PlanDir(files::parent(pki));
        (pki.ends_with("pki") && plan.exists()).then_some(plan)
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

    /// The fingerprints of the containers enrolled so far, in the order of the nodes. An
    /// unknown one is empty.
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
            host: host.label(),
            server,
        })
    }

    fn write_context(self, spec: &Spec) -> Result<PathBuf, Failure> {
        let pair = |Subject { stem, .. }: &Subject| Pair {
            cert: format!("pki/{stem}.pem").into(),
            key: format!("pki/{stem}.key").into(),
        };
        let nodes = spec.nodes.iter().map(|node| spec.socket(node, Port::Client).to_string());
        let address = |host| spec.socket(host, Port::Balancer).to_string();
        let ca = crate::certificates::trusted_file(&self.pki());
        let context = ContextFile {
            hosts: spec.entrances().iter().map(address).collect(),
            nodes: nodes.collect(),
            ca: ca.strip_prefix(self.0).ok().map(Path::to_owned),
            operator: Some(pair(&spec.operator()?)),
            application: Some(pair(&spec.application()?)),
            ..ContextFile::default()
        };
        let text = toml::to_string(&context).map_err(Failure::failed)?;
        self.write(CONTEXT, format!("# Rewritten by each `trine cluster plan`.\n{text}"))
    }

    fn write_scrape_targets(self, spec: &Spec) -> Result<PathBuf, Failure> {
        let path = self.0.join(SCRAPE_TARGETS);
        let text = to_json(&render::scrape_targets(spec))?;
        files::write("file", &path, text.as_bytes(), Access::Shared, Existing::Replace)?;
        Ok(path)
    }

    pub(crate) fn write(self, name: &str, bytes: impl AsRef<[u8]>) -> Result<PathBuf, Failure> {
        let path = self.0.join(name);
        files::write("file", &path, bytes.as_ref(), Access::Secret, Existing::Replace)?;
        Ok(path)
    }
}

fn lifetime_is_external() -> Failure {
    Failure::usage("your own CA decides how long its certificates last").next("leave out --days")
}

/// Returns the files that were written. An expired or revoked certificate is skipped.
fn rewrite_credentials(
    files: Vec<(PathBuf, Subject)>,
    spec: &Spec,
    certificates: &Certificates,
) -> Result<Vec<PathBuf>, Failure> {
    let mut written = Vec::new();
    for (file, subject) in files {
        if certificates.load(&subject).is_ok() && !certificates.is_revoked(&subject)? {
            write_credentials(&file, spec, certificates, &subject)?;
            written.push(file);
        }
    }
    Ok(written)
}

fn write_credentials(
    path: &Path,
    spec: &Spec,
    certificates: &Certificates,
    subject: &Subject,
) -> Result<(), Failure> {
    let Signed { certificate, key, .. } = certificates.load(subject)?;
    let hosts =
        spec.entrances().iter().map(|host| Endpoint::new(host.label(), spec.port).to_string());
    let hosts = hosts.collect::<Vec<_>>().join(",");
    let file = CredentialsFile { hosts, certificate, key, ca: certificates.trusted()? };
    let text = file.encode_with_fallbacks(&spec.fallbacks());
    files::write("file", path, text.as_bytes(), Access::Secret, Existing::Replace)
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
