//! A macro for stream wrappers that do not change what is written.

/// Implements `AsyncWrite` for `$wrapper<S>` by forwarding every method to its field `stream: S`.
///
/// A wrapper that follows the output names two of its methods: one sees the parts and the result of each write, and the other
/// performs the flush.
#[macro_export]
macro_rules! forward_async_write {
    ($wrapper:ident) => {
        $crate::forward_async_write!($wrapper, |_, _, _| (), |this: &mut Self, cx| Pin::new(
            &mut this.stream
        )
        .poll_flush(cx));
    };
    ($wrapper:ident, $wrote:expr, $flush:expr) => {
        const _: () = {
            use std::io::{IoSlice, Result};
            use std::pin::Pin;
            use std::task::{Context, Poll};

            use tokio::io::AsyncWrite;

            impl<S: AsyncWrite + Unpin> AsyncWrite for $wrapper<S> {
                fn poll_write(
                    self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    bytes: &[u8],
                ) -> Poll<Result<usize>> {
                    let this = self.get_mut();
                    let written = Pin::new(&mut this.stream).poll_write(cx, bytes);
                    $wrote(this, &[IoSlice::new(bytes)], &written);
                    written
                }

                fn poll_write_vectored(
                    self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    parts: &[IoSlice<'_>],
                ) -> Poll<Result<usize>> {
                    let this = self.get_mut();
                    let written = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
                    $wrote(this, parts, &written);
                    written
                }

                fn is_write_vectored(&self) -> bool {
                    self.stream.is_write_vectored()
                }

                fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    $flush(self.get_mut(), cx)
                }

                fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
                }
            }
        };
    };
}
