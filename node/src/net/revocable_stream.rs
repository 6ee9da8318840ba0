//! A stream that fails when the peer's certificate is revoked.
//!
//! The peer must then repeat the TLS handshake, which succeeds only with a new certificate.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use pki::{Fingerprint, Trust};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that fails when the peer's certificate is revoked. Each read and write checks for
/// that, and keepalives ensure that an idle connection is checked too.
pub(crate) struct Guarded<S> {
    stream: S,
    guard: Option<Guard>,
}

struct Guard {
    fingerprint: Fingerprint,
    /// The certificate's subject and the start of its validity.
    name: Option<(String, pki::UnixTime)>,
    trust: Trust,
    /// The version of the trust store at the last successful check, if there was one.
    checked_version: Option<u64>,
}

impl<S> Guarded<S> {
    /// Wraps `stream`, whose peer presented `certificate`. With `None`, it never fails.
    pub(crate) fn new(stream: S, certificate: Option<(Fingerprint, Trust)>) -> Self {
        let guard = certificate.map(|(fingerprint, trust)| Guard {
            fingerprint,
            name: None,
            trust,
            checked_version: None,
        });
        Self { stream, guard }
    }

    /// Makes the stream also fail when `certificate` is revoked by its subject's name.
    pub(crate) fn named(mut self, certificate: Option<pki::Summary>) -> Self {
        if let Some(guard) = &mut self.guard {
            guard.name = certificate.and_then(|it| Some((it.identity.ok()?.subject(), it.from)));
        }
        self
    }

    fn check(&mut self) -> io::Result<()> {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        let version = guard.trust.version();
        if guard.checked_version == Some(version) {
            return Ok(());
        }
        if guard.trust.is_revoked(&guard.fingerprint)
            || guard
                .name
                .as_ref()
                .is_some_and(|(name, from)| guard.trust.is_name_revoked(name, *from))
        {
            let what = "the certificate at the other end was revoked";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
        }
        guard.checked_version = Some(version);
        Ok(())
    }
}

impl<S: fmt::Debug> fmt::Debug for Guarded<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guarded").field(&self.stream).finish()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_revoked_certificate_ends_the_connection_it_opened() {
        let (near, mut far) = tokio::io::duplex(64);
        let (fingerprint, trust) = (Fingerprint([7; 32]), Trust::nobody());
        let mut stream = Guarded::new(near, Some((fingerprint, trust.clone())));
        stream.write_all(b"in time").await.expect("nothing is revoked");
        trust.refuse([Fingerprint([8; 32])].into());
        far.write_all(b"!").await.expect("buffer space");
        stream.read_u8().await.expect("only another certificate is revoked");
        trust.refuse([Fingerprint([8; 32]), fingerprint].into());
        far.write_all(b"!").await.expect("buffer space");
        let read = stream.read_u8().await.expect_err("the certificate is revoked");
        assert_eq!(read.kind(), io::ErrorKind::PermissionDenied);
        stream.write_all(b"too late").await.expect_err("the certificate is revoked");
    }
}
