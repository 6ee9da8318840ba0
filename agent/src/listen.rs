//! The three listeners: binding and HTTP.

mod limits;

use std::error::Error;
use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::serve::Listener;
use common::failure::Failure;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rest::idle::OpenCall;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;
use trine_client::connect::Stream;

pub(crate) use self::limits::Counters;
use self::limits::{Admission, Limits};
use crate::caller::{Caller, LoginNames, Owner};
use crate::{ctrlx, lock, routes};

const HEADER_BYTES_MAX: u32 = 16_384;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Also closes an idle HTTP/1 connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a connection beyond the limit stays to hear why it is not served.
const OVERLOADED_STAY: Duration = Duration::from_secs(1);

/// Binds `address`, and replaces port 0 with the chosen port.
pub(crate) async fn bind_tcp(flag: &str, address: &mut SocketAddr) -> Result<TcpListener, Failure> {
    let wanted = *address;
    let failed = |error| {
        Failure::failed(format!("cannot listen on {wanted}: {error}"))
            .next(format!("choose another address with {flag}"))
    };
    let listener = TcpListener::bind(wanted).await.map_err(failed)?;
    *address = listener.local_addr().map_err(failed)?;
    Ok(listener)
}

/// A listening socket, whose file is removed on drop.
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

/// Binds a socket for all users. Replaces a dead agent's socket, and no other file.
pub(crate) async fn bind_socket(path: &Path) -> Result<Socket, Failure> {
    let bind = async {
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket())
            && UnixStream::connect(path).await.is_err_and(is_refused)
        {
            fs::remove_file(path)?;
        }
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let socket = Socket { listener: UnixListener::bind(path)?, path: path.to_owned() };
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        io::Result::Ok(socket)
    };
    bind.await.map_err(|error| {
        Failure::failed(format!("cannot listen on {}: {error}", path.display()))
            .next("give --socket an unused path of at most 107 bytes")
    })
}

impl Drop for Socket {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

/// A response extension that reverses the request if its caller has closed the socket.
#[derive(Clone)]
pub(crate) struct Undo(pub(crate) Arc<dyn Fn() + Send + Sync>);

/// Serves one listener.
pub(crate) struct Server {
    router: Router,
    /// For connections beyond the limit.
    overloaded: Router,
    limits: Mutex<Limits>,
}

/// Counts against the limits until dropped.
struct Connection {
    server: Arc<Server>,
    caller: Caller,
    /// Present if the connection is beyond the limit.
    overloaded: Option<OpenCall>,
}

impl Server {
    pub(crate) fn new(router: Router, counters: &Arc<Counters>) -> Arc<Self> {
        // `with_state` builds the handlers once instead of for each request.
        Arc::new(Self {
            router: router.with_state(()),
            overloaded: routes::overloaded(),
            limits: Mutex::new(Limits::new(Arc::clone(counters))),
        })
    }

    pub(crate) async fn socket(self: Arc<Self>, mut socket: Socket) {
        let names = Arc::new(LoginNames::default());
        loop {
            let (stream, _) = Listener::accept(&mut socket.listener).await;
            let Ok(peer) = stream.peer_cred() else { continue };
            let Some(mut connection) = self.admit(Owner::Uid(peer.uid())) else { continue };
            connection.caller.pid = peer.pid().filter(|pid| *pid > 0);
            if let Some(pid) = connection.caller.pid {
                connection.caller.activity.name_caller(format!("process {pid}"));
            }
            let names = Arc::clone(&names);
            tokio::spawn(async move {
                let Some(name) = names.get(peer.uid()).await else { return };
                connection.caller.user = Some(name);
                connection.serve(Box::new(stream)).await;
            });
        }
    }

    pub(crate) async fn loopback(self: Arc<Self>, mut listener: TcpListener) {
        loop {
            let (stream, peer) = Listener::accept(&mut listener).await;
            // NAT rules can deliver other machines' packets to a loopback address.
            if peer.ip().is_loopback()
                && let Some(connection) = self.admit(Owner::Loopback)
            {
                connection.caller.activity.name_caller(peer.to_string());
                drop(stream.set_nodelay(true));
                tokio::spawn(connection.serve(Box::new(stream)));
            }
        }
    }

    pub(crate) async fn https(self: Arc<Self>, mut listener: TcpListener, tls: TlsAcceptor) {
        loop {
            let (stream, peer) = Listener::accept(&mut listener).await;
            let Some(connection) = self.admit(Owner::Address(peer.ip())) else { continue };
            drop(stream.set_nodelay(true));
            let handshake = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream));
            tokio::spawn(async move {
                if let Some(Ok(Ok(stream))) = connection.unless_closed(handshake).await {
                    connection.serve(Box::new(stream)).await;
                }
            });
        }
    }

    fn admit(self: &Arc<Self>, owner: Owner) -> Option<Connection> {
        let (activity, overloaded) = match lock(&self.limits).admit(&owner) {
            Admission::Admitted(activity) => (activity, None),
            Admission::Overloaded(activity, call) => (activity, Some(call)),
            Admission::Refused => return None,
        };
        let caller = Caller { activity, ..Caller::anonymous(owner) };
        Some(Connection { server: Arc::clone(self), caller, overloaded })
    }
}

impl Connection {
    /// `None` if the connection is to close before `work` is done.
    async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.caller.activity.evicted() => None,
            () = sleep(OVERLOADED_STAY), if self.overloaded.is_some() => None,
        }
    }

    async fn serve(self, stream: Box<dyn Stream>) {
        let mut stream = BufReader::with_capacity(512, stream);
        let start = self.unless_closed(timeout(HEADER_TIMEOUT, stream.fill_buf())).await;
        let Some(Ok(Ok(start))) = start else { return };
        // A ctrlX client may shut down its sending side and then read. For REST, the end
        // of input cancels a wait. On TCP, a reply to a caller that has left would not fail.
        let half_close = matches!(self.caller.owner, Owner::Uid(_))
            && String::from_utf8_lossy(start).contains(ctrlx::BASE);
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX as usize)
            .title_case_headers(true)
            .half_close(half_close);
        http.http2().max_concurrent_streams(256).max_header_list_size(HEADER_BYTES_MAX);
        if matches!(self.caller.owner, Owner::Address(_)) {
            http = http.http1_only();
        }
        let undo = Arc::new(Mutex::new(None::<Undo>));
        let latest = Arc::clone(&undo);
        let router =
            if self.overloaded.is_some() { &self.server.overloaded } else { &self.server.router };
        let (router, caller) = (router.clone(), self.caller.clone());
        let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(caller.clone());
            // Only a session has a reply that is streamed, and it counts its own calls.
            let call = caller.activity.begin_call();
            let (response, latest) = (router.clone().oneshot(request), Arc::clone(&latest));
            lock(&latest).take();
            async move {
                let _open = call;
                response.await.inspect(|it| *lock(&latest) = it.extensions().get().cloned())
            }
        });
        let mut serving = pin!(http.serve_connection(TokioIo::new(stream), service));
        let served = match self.unless_closed(serving.as_mut()).await {
            Some(served) => served,
            None => {
                serving.as_mut().graceful_shutdown();
                tokio::select! {
                    served = serving => served,
                    () = self.caller.activity.grace_ended() => return,
                    () = sleep(OVERLOADED_STAY), if self.overloaded.is_some() => return,
                }
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "connection ended");
            if half_close
                && is_broken_pipe(&*error)
                && let Some(Undo(undo)) = lock(&undo).take()
            {
                undo();
            }
        }
    }
}

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::BrokenPipe)
        || error.source().is_some_and(is_broken_pipe)
}

impl Drop for Connection {
    fn drop(&mut self) {
        lock(&self.server.limits).closed(&self.caller.owner, &self.caller.activity);
    }
}
