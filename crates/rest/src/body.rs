//! The body of a request that is not gRPC: read on demand, or discarded before the response.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use futures_util::stream::{self, Fuse, Stream, StreamExt as _};

/// Bytes beyond the limit that are read and discarded. A client that is cut off while it
/// sends may never read the response.
const DISCARD_BYTES_MAX: usize = 4 << 20;

/// How long a response waits for a request body that nothing needs.
const DISCARD_MAX: Duration = Duration::from_secs(1);

/// A request body. Its clones share one read position.
#[derive(Clone)]
pub struct SharedBody(Arc<Mutex<Fuse<BodyDataStream>>>);

impl SharedBody {
    /// Takes over a body.
    pub fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(body.into_data_stream().fuse())))
    }

    /// The unread part.
    pub fn chunks(self) -> impl Stream<Item = Result<Bytes, axum::Error>> + Unpin {
        stream::poll_fn(move |context| {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).poll_next_unpin(context)
        })
    }

    /// The whole body, unless it is longer than `bytes_max`.
    pub async fn collect(self, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut pieces = self.chunks();
        let (mut collected, mut length) = (Vec::new(), 0);
        while length <= bytes_max.saturating_add(DISCARD_BYTES_MAX)
            && let Some(piece) = pieces.next().await
        {
            let piece = piece.map_err(|why| format!("the request was interrupted: {why}"))?;
            length += piece.len();
            match length <= bytes_max {
                true => collected.extend_from_slice(&piece),
                false => collected = Vec::new(),
            }
        }
        match length <= bytes_max {
            true => Ok(collected),
            false => Err(format!("the request is longer than {bytes_max} bytes, the limit")),
        }
    }

    /// Reads an unread body to its end and keeps none of it.
    ///
    /// An HTTP/1 client that is still sending gets a broken pipe instead of an early response.
    /// An HTTP/2 response that ends before its request is followed by `RST_STREAM`, and
    /// curl 7.88 then reports error 92 instead of the response.
    pub async fn discard(self) {
        drop(tokio::time::timeout(DISCARD_MAX, self.collect(0)).await);
    }
}
