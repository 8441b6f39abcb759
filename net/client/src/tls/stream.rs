//! An outgoing TLS connection whose errors name the server's alert.
//!
//! In TLS 1.3 the client's handshake ends before the server has checked the client's certificate. A rejection therefore
//! arrives as an alert on the open connection, and a write may fail before the client has read that alert.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::client::TlsStream;

use super::reject::{REMOTE_ERROR, reason};

/// An open connection to a server.
#[derive(Debug)]
pub(crate) struct ClientStream<S>(pub(super) TlsStream<S>);

/// Returns the description of the server's alert, if an alert caused the error. The HTTP/2 library keeps only the text
/// of an I/O error.
pub(crate) fn alert(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| Some(cause.to_string()).filter(|text| text.starts_with(REMOTE_ERROR)))
}

fn describe_alert(error: &io::Error) -> Option<io::Error> {
    let is_alert = matches!(error.get_ref()?.downcast_ref(), Some(rustls::Error::AlertReceived(_)));
    is_alert.then(|| io::Error::new(error.kind(), reason(error)))
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// Replaces the error of a write by the alert that is waiting to be read, if there is one.
    fn explain<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        written.map_err(|error| {
            // An empty buffer consumes no data.
            match Pin::new(&mut self.0).poll_read(cx, &mut ReadBuf::new(&mut [])) {
                Poll::Ready(Err(read)) => describe_alert(&read).unwrap_or(error),
                _ => error,
            }
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf).map_err(|error| describe_alert(&error).unwrap_or(error))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(cx, bytes);
        self.explain(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write_vectored(cx, parts);
        self.explain(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.0).poll_flush(cx);
        self.explain(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
