//! Checks the files that a configuration names: their existence, permissions and contents.

use std::path::Path;

use enrollment::NotVouched;
use license::container::ContainerIdentity;
use license::product::WallTime;
use license::trust::VendorRoot;
use pki::ContainerRefusal::{Expired, OtherCa};
use pki::{Ca, CredentialError, Credentials, Pem, Shown};

use super::{Config, ConfigError, FILE_BYTES_MAX, Pair};
use crate::base::certificates::unix;
use crate::base::renewals;

/// The minimum size of a container's key file, so that the key cannot be guessed.
const KEY_FILE_BYTES_MIN: usize = 16;

/// The parsed contents of the files that a configuration names, from [`Config::check`].
#[derive(Debug, Clone)]
pub struct Checked {
    /// The credentials of the client listener.
    pub client: Credentials,
    /// The credentials of the peer listener and of connections to the other nodes.
    pub peer: Credentials,
    /// The vendors' trust roots, in the order of the configuration.
    pub vendor_roots: Vec<VendorRoot>,
}

/// The unparsed contents of a certificate file and its key file.
struct PairFiles<'a> {
    pair: &'a Pair,
    /// The name of the certificate's setting, such as `tls.peer.cert`.
    cert_key: String,
    cert: Vec<u8>,
    key: Vec<u8>,
}

impl Config {
    /// Reads the files that the configuration names, and checks them at wall time `now`.
    ///
    /// Creates nothing and binds nothing.
    ///
    /// # Errors
    /// All problems that were found, not only the first.
    pub fn check(&self, now: WallTime) -> Result<Checked, Vec<ConfigError>> {
        self.check_at(Some(now))
    }

    /// Like [`Config::check`], but accepts certificates that have expired or are not yet valid.
    /// Use it when the only source of time is this machine's clock, which may be wrong.
    ///
    /// # Errors
    /// All problems that were found, not only the first.
    pub fn check_undated(&self) -> Result<Checked, Vec<ConfigError>> {
        self.check_at(None)
    }

    fn check_at(&self, now: Option<WallTime>) -> Result<Checked, Vec<ConfigError>> {
        let mut errors = Vec::new();
        errors.extend(self.data_folder().err());
        let pairs = self.check_certificates(now).map_err(|more| errors.extend(more)).ok();
        errors.extend(self.container_chain().err());
        errors.extend(self.container_key().err());
        let mut vendor_roots = Vec::new();
        for (at, path) in self.vendor_roots.iter().enumerate() {
            let root = self.vendor_root(&format!("trust.vendor_roots[{at}]"), path);
            vendor_roots.extend(collect_error(&mut errors, root));
        }
        match pairs {
            Some((client, peer)) if errors.is_empty() => Ok(Checked { client, peer, vendor_roots }),
            _ => Err(errors),
        }
    }

    /// Reads and checks only the client and peer credentials, and returns them in that order.
    /// Without `now`, each certificate chain need only be valid at some time.
    ///
    /// # Errors
    /// All problems that were found, not only the first.
    pub fn check_certificates(
        &self,
        now: Option<WallTime>,
    ) -> Result<(Credentials, Credentials), Vec<ConfigError>> {
        let mut errors = Vec::new();
        let ca = collect_error(&mut errors, self.read("tls.ca", &self.tls.ca));
        let mut credentials = |table, pair| {
            let pair = self.pair(table, pair).map_err(|more| errors.extend(more)).ok();
            let (ca, files) = (ca.as_ref()?, pair?);
            collect_error(&mut errors, self.credentials(ca, &files, now))
        };
        let client = credentials("tls", &self.tls.client);
        let peer = if self.tls.peer == self.tls.client {
            client.clone()
        } else {
            credentials("tls.peer", &self.tls.peer)
        };
        client.zip(peer).ok_or(errors)
    }

    /// Reads the certificate and key of `[tls.public]`. Checks the dates only if `now` is given.
    pub fn check_public(
        &self,
        pair: &Pair,
        now: Option<WallTime>,
    ) -> Result<Shown, Vec<ConfigError>> {
        let PairFiles { cert_key, cert, key, .. } = self.pair("tls.public", pair)?;
        let names = [&pair.cert, &pair.key].map(|path| path.display().to_string());
        pki::public_certificate(
            Pem::new(&names[0], &cert),
            Pem::new(&names[1], &key),
            now.map(unix),
        )
        .map_err(|error| {
            vec![self.invalid_value(&cert_key, quoted_path(&pair.cert), error.to_string())]
        })
    }

    /// Reads the key file that the container is sealed to, if one is configured.
    pub(crate) fn container_key(&self) -> Result<Option<Vec<u8>>, ConfigError> {
        let Some(path) = &self.container.key_file else { return Ok(None) };
        let key = "container.key_file";
        self.check_key_permissions(key, path)?;
        let contents = self.read(key, path)?;
        if contents.len() < KEY_FILE_BYTES_MIN {
            let rule = "it must hold at least 16 random bytes; make one with \
                        `head -c 32 /dev/urandom > FILE`";
            return Err(self.invalid_value(key, quoted_path(path), rule));
        }
        Ok(Some(contents))
    }

    /// Reads the certificate and key of `table`, which is `tls` or one of its subtables.
    fn pair<'a>(&self, table: &str, pair: &'a Pair) -> Result<PairFiles<'a>, Vec<ConfigError>> {
        let mut errors = Vec::new();
        let cert_key = format!("{table}.cert");
        let cert = collect_error(&mut errors, self.read(&cert_key, &pair.cert));
        let key_key = format!("{table}.key");
        let key = self.check_key_permissions(&key_key, &pair.key);
        let key = collect_error(&mut errors, key.and_then(|()| self.read(&key_key, &pair.key)));
        match cert.zip(key) {
            Some((cert, key)) => Ok(PairFiles { pair, cert_key, cert, key }),
            None => Err(errors),
        }
    }

    /// Parses a certificate and key with the CA. The certificate must name this node, and must be
    /// valid at `now` or, without `now`, at some time.
    fn credentials(
        &self,
        ca: &[u8],
        files: &PairFiles<'_>,
        now: Option<WallTime>,
    ) -> Result<Credentials, ConfigError> {
        let PairFiles { pair, cert_key, cert, key } = files;
        let names = [&self.tls.ca, &pair.cert, &pair.key].map(|path| path.display().to_string());
        let invalid_cert = |error: CredentialError| {
            self.invalid_value(cert_key, quoted_path(&pair.cert), error.to_string())
        };
        let credentials = Credentials::parse(
            Pem::new(&names[0], ca),
            Pem::new(&names[1], cert),
            Pem::new(&names[2], key),
        )
        .map_err(invalid_cert)?;
        // The node cannot write the configured files, so a renewal is in the data directory.
        let renewal = renewals::find(&self.data, credentials.fingerprint());
        let credentials = renewal.and_then(|it| credentials.renewed(&it)).unwrap_or(credentials);
        let at = now.map_or_else(|| credentials.first_moment(), |now| Ok(unix(now)));
        at.and_then(|at| credentials.check(at)).map_err(invalid_cert)?;
        if credentials.identity().node_id() != Some(self.id.0) {
            let rule = format!(
                "the certificate is {}'s, and this is node {} (key `id`); name this node's \
                 certificate, or issue one with `trine pki issue`",
                credentials.identity(),
                self.id.0,
            );
            return Err(self.invalid_value(cert_key, quoted_path(&pair.cert), rule));
        }
        Ok(credentials)
    }

    /// Reads the cluster CA without checking its dates.
    ///
    /// # Errors
    /// The file is unreadable or contains no CA certificate.
    pub fn ca(&self) -> Result<Ca, ConfigError> {
        let ca = self.read("tls.ca", &self.tls.ca)?;
        Ca::parse_all(Pem::new(&self.tls.ca.display().to_string(), &ca))
            .map(|mut cas| cas.swap_remove(0))
            .map_err(|error| {
                self.invalid_value("tls.ca", quoted_path(&self.tls.ca), error.to_string())
            })
    }

    /// Checks that the container certificate, if there is one, names this node and the
    /// container with this `serial`, if that is known.
    ///
    /// This is not a condition for starting: a node can be enrolled while it runs.
    ///
    /// # Errors
    /// The certificate is unreadable or belongs to something else.
    pub fn check_enrollment(&self, serial: Option<&str>) -> Result<(), ConfigError> {
        let chain = self.container_chain()?;
        let Some(certificate) = chain.first() else { return Ok(()) };
        let problem = match (pki::container_of(certificate), serial) {
            (None, _) => "it is not a container certificate".to_owned(),
            (Some((node, _)), _) if node != self.id.0 => {
                format!("the certificate is node {node}'s, and this is node {}", self.id.0)
            }
            (Some((_, found)), Some(own)) if found != own => {
                format!("the certificate is for container {found}, and this node has {own}")
            }
            _ => return Ok(()),
        };
        let rule = format!(
            "{problem}; use this node's file, or make one with `trine node enroll` and `trine pki enroll`"
        );
        Err(self.invalid_value("tls.container", quoted_path(&self.tls.container), rule))
    }

    /// Checks for problems that allow a start, but cause failures later: with other TLS libraries,
    /// in forming the cluster, or in a license request. `container` is this node's, if known.
    ///
    /// Returns warnings for the problems that an enrolled node can serve with. These occur during
    /// a CA rotation.
    ///
    /// # Errors
    /// The first other problem, with its remedy.
    pub fn check_later_use(
        &self,
        checked: &Checked,
        container: Option<&ContainerIdentity>,
        now: WallTime,
    ) -> Result<Vec<ConfigError>, ConfigError> {
        let Checked { client, peer, .. } = checked;
        let peer_key = if self.tls.peer == self.tls.client { "tls.cert" } else { "tls.peer.cert" };
        let invalid_peer_cert =
            |rule: String| self.invalid_value(peer_key, quoted_path(&self.tls.peer.cert), rule);
        peer.check_peer_name().map_err(|error| invalid_peer_cert(error.to_string()))?;
        self.check_enrollment(container.map(|own| own.serial().to_string()).as_deref())?;

        let mut warnings = Vec::new();
        if let Err(error) = client.check_portable() {
            warnings.push(self.invalid_value(
                "tls.cert",
                quoted_path(&self.tls.client.cert),
                error.to_string(),
            ));
        }
        if !peer.issuers().contains(client.ca()) {
            let rule = "it is from another CA than tls.cert; have one CA sign both";
            warnings.push(invalid_peer_cert(rule.to_owned()));
        }
        let chain = self.container_chain()?;
        if chain.is_empty() {
            return warnings.into_iter().next().map_or(Ok(Vec::new()), Err);
        }
        let cas = client.cluster_cas();
        let is_trusted = |digest: &[u8; 32]| cas.iter().any(|ca| ca.digest() == *digest);
        if let Some(container) = container
            && let Err(why) = enrollment::check_chain(self.id, container, &chain, is_trusted, now)
        {
            let problem = self.invalid_value(
                "tls.container",
                quoted_path(&self.tls.container),
                why.to_string(),
            );
            if !matches!(why, NotVouched::Container { why: OtherCa { .. } | Expired { .. }, .. }) {
                return Err(problem);
            }
            warnings.push(problem);
        }
        Ok(warnings)
    }

    /// Reads the container's certificate chain. A missing file gives an empty chain, because a
    /// node can be enrolled after it has started. Invalid contents are an error.
    fn container_chain(&self) -> Result<Vec<Vec<u8>>, ConfigError> {
        let path = &self.tls.container;
        if !path.exists() {
            return Ok(Vec::new());
        }
        let chain = self.read("tls.container", path)?;
        let name = path.display().to_string();
        pki::container_chain(Pem::new(&name, &chain)).map_err(|error| {
            let rule = format!("{error}; put what `trine pki enroll` wrote there");
            self.invalid_value("tls.container", quoted_path(path), rule)
        })
    }

    fn vendor_root(&self, key: &str, path: &Path) -> Result<VendorRoot, ConfigError> {
        let file = self.read(key, path)?;
        let file = input::to_binary(&file)
            .map_err(|error| self.invalid_value(key, quoted_path(path), error.to_string()))?;
        VendorRoot::decode(&file).map_err(|refusal| {
            let rule = format!("{refusal}; name the root file that the vendor published");
            self.invalid_value(key, quoted_path(path), rule)
        })
    }

    /// Checks that the current user can write to the data directory, or can create it.
    pub(crate) fn data_folder(&self) -> Result<(), ConfigError> {
        let Some(exists) = self.data.ancestors().find(|path| path.exists()) else { return Ok(()) };
        if !exists.is_dir() {
            let rule =
                "a file exists where this directory should be; use another path, or move the file";
            return Err(self.invalid_value("data", quoted_path(&self.data), rule));
        }
        trine_os::fs::check_writable(exists).map_err(|error| {
            let rule = format!(
                "the current user cannot write to {} ({error}); run it as the user that the node's \
                 service runs as (`sudo -u USER trine node …`), and give that user the folder \
                 (`chown -R USER: {}`)",
                exists.display(),
                self.data.display()
            );
            self.invalid_value("data", quoted_path(&self.data), rule)
        })
    }

    fn read(&self, key: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
        let unreadable = |error: std::io::Error| {
            let rule = format!("cannot read it ({error}); put the file there, or fix the path");
            self.invalid_value(key, quoted_path(path), rule)
        };
        let metadata = std::fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            let rule = "it must be a file of at most 1 MiB; fix the path";
            return Err(self.invalid_value(key, quoted_path(path), rule));
        }
        input::read(path, FILE_BYTES_MAX).map_err(unreadable)
    }

    /// Refuses a private key that every user of the machine can access. Group access is allowed,
    /// because Kubernetes mounts secrets that way.
    fn check_key_permissions(&self, key: &str, path: &Path) -> Result<(), ConfigError> {
        if let Some(command) = trine_os::fs::command_to_protect(path) {
            let rule =
                format!("every user of this machine can access the private key; run `{command}`");
            return Err(self.invalid_value(key, quoted_path(path), rule));
        }
        Ok(())
    }
}

/// Returns the value of `result`, or adds its error to `errors`.
fn collect_error<T>(errors: &mut Vec<ConfigError>, result: Result<T, ConfigError>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            errors.push(error);
            None
        }
    }
}

fn quoted_path(path: &Path) -> String {
    format!("{:?}", path.display().to_string())
}
