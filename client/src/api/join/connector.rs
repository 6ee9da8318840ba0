//! The connector for a joined server. It handles a CA rotation and a change of address.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use pki::Trust;

use super::Record;
use crate::stores::identity::Bearer;
use crate::transport::connect::{Connecting, Connector, Progress, Stream, Tls};
use crate::transport::options::Options;
use crate::transport::self_renewal;
use crate::types::endpoints::Endpoint;
use crate::types::error::OptionsError;
use crate::types::lock;
use crate::types::log::debug;
use crate::types::proxy::Proxy;

#[derive(Clone)]
struct JoinedConnector {
    file: PathBuf,
    /// The file's last contents, and whether the server has been asked for its CAs since then.
    record: Arc<Mutex<(Record, bool)>>,
    trust: Trust,
    bearer: Arc<Bearer>,
    tls: Arc<dyn Connector>,
    proxy: Option<Proxy>,
    /// The addresses in the file.
    saved: Vec<Endpoint>,
    /// The addresses in `TRINE_HOST`, where the server may have moved, and a round-robin counter.
    further: (Vec<Endpoint>, Arc<AtomicUsize>),
}

impl Options {
    pub(crate) fn joined(file: &Path, mut further: Vec<Endpoint>) -> Result<Self, OptionsError> {
        let damaged = || OptionsError::File {
            variable: "TRINE_CREDENTIALS",
            path: file.display().to_string(),
            source: io::Error::other("it is damaged or unreadable; join again, or delete it"),
        };
        let record = Record::read(file).ok_or_else(damaged)?;
        let endpoints = Endpoint::parse_list(&record.hosts).map_err(|_| damaged())?;
        let (trust, bearer) =
            (Trust::new(&record.trusted())?, Arc::new(Bearer::fixed(&record.token)?));
        let fallbacks = Endpoint::parse_list(&record.fallback_hosts).unwrap_or_default();
        further.retain(|it| !endpoints.contains(it));
        let connector = JoinedConnector {
            saved: endpoints.clone(),
            further: (further, Arc::default()),
            file: file.to_owned(),
            record: Arc::new(Mutex::new((record, false))),
            tls: Arc::new(Tls::new(pki::client_config(&trust, None)?)),
            trust,
            bearer: Arc::clone(&bearer),
            proxy: None,
        };
        Ok(Self { bearer, ..Self::new(endpoints, Arc::new(connector)).fall_back_on(fallbacks) })
    }
}

impl JoinedConnector {
    /// Reloads the file, in case the machine has joined again. Returns `true`, once for each
    /// version of the file, if it has several CAs: one may be left over from a rotation.
    fn reload(&self) -> bool {
        let mut known = lock(&self.record);
        if let Some(record) = Record::read(&self.file).filter(|it| *it != known.0)
            && self.trust.believe(&record.trusted()).is_ok()
        {
            self.bearer.replace(&record.token);
            *known = (record, false);
        }
        known.0.cas.len() > 1 && !std::mem::replace(&mut known.1, true)
    }

    async fn connect_to(
        &self,
        endpoint: &Endpoint,
        progress: &Progress,
    ) -> io::Result<Box<dyn Stream>> {
        let may_be_stale = self.reload();
        let connected = self.tls.connect_reporting(endpoint, progress).await;
        let cause = connected.as_ref().err().and_then(|it| it.get_ref()?.downcast_ref());
        if matches!(cause, Some(rustls::Error::InvalidCertificate(_))) {
            Box::pin(self.refresh_cas(endpoint)).await?;
            return self.tls.connect_reporting(endpoint, progress).await;
        }
        if may_be_stale && connected.is_ok() {
            // Ignore errors. If the machine was removed, its first call reports that.
            let _ = Box::pin(self.refresh_cas(endpoint)).await;
        }
        connected
    }

    /// Replaces the trusted CAs with those that the server proves to have, and saves them.
    async fn refresh_cas(&self, endpoint: &Endpoint) -> io::Result<()> {
        let old = lock(&self.record).0.clone();
        let server = super::connect(vec![endpoint.clone()], None, self.proxy.clone()).await;
        let cas = old.current_cas(&server.map_err(|it| io::Error::other(it.message))?).await;
        let unknown =
            "it has another CA and does not know this machine; join again with a new code";
        let unknown = || io::Error::other(rustls::Error::General(unknown.to_owned()));
        let mut new = old.clone();
        new.set_cas(&cas.map_err(io::Error::other)?.ok_or_else(unknown)?);
        self.trust.believe(&new.trusted()).map_err(io::Error::other)?;
        let text = serde_json::to_string_pretty(&new)?;
        let edit = |found: &[u8]| {
            (serde_json::from_slice(found).ok().as_ref() == Some(&old)).then_some(text)
        };
        if new != old
            && let Err(error) = self_renewal::edit_file(&self.file, edit)
        {
            debug!(%error, "cannot save the new CA; each program asks the server for it");
        }
        Ok(())
    }
}

/// Combines the errors of both dials. A wrapped error, such as a TLS error, is returned unchanged,
/// because callers downcast it to explain the failure.
fn combine_errors(saved: io::Error, further: &Endpoint, why: &io::Error) -> io::Error {
    match saved.get_ref() {
        Some(_) => saved,
        None => {
            io::Error::new(saved.kind(), format!("{saved}; nor can {further} of TRINE_HOST: {why}"))
        }
    }
}

impl Connector for JoinedConnector {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        Box::pin(async move { self.connect_reporting(endpoint, &Progress::default()).await })
    }

    fn connect_reporting<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        progress: &'a Progress,
    ) -> Connecting<'a> {
        let (further, turn) = &self.further;
        if further.is_empty() || !self.saved.contains(endpoint) {
            return Box::pin(self.connect_to(endpoint, progress));
        }
        // Dial both. The named address may be another server's, so the certificate check decides.
        Box::pin(async move {
            let other = &further[turn.fetch_add(1, Ordering::Relaxed) % further.len()];
            let mut saved = Box::pin(self.connect_to(endpoint, progress));
            let mut further =
                Box::pin(async { self.connect_to(other, &Progress::default()).await });
            tokio::select! {
                first = &mut saved => match first {
                    Ok(stream) => Ok(stream),
                    Err(error) => further.await.map_err(|why| combine_errors(error, other, &why)),
                },
                first = &mut further => match first {
                    Ok(stream) => Ok(stream),
                    Err(why) => saved.await.map_err(|error| combine_errors(error, other, &why)),
                },
            }
        })
    }

    fn is_in_handshake(&self) -> bool {
        self.tls.is_in_handshake()
    }

    fn through(self: Arc<Self>, proxy: Proxy) -> Option<Arc<dyn Connector>> {
        let tls = Arc::clone(&self.tls).through(proxy.clone())?;
        Some(Arc::new(Self { tls, proxy: Some(proxy), ..Self::clone(&self) }))
    }
}
