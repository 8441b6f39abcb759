//! Reads a request body into memory, up to a limit.
//!
//! The excess of an oversized body is read and discarded, within a bound. Otherwise a client that sends its
//! whole request before reading the response would see a closed connection instead of the error.

use std::error::Error as _;

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt as _;

/// How much of an oversized body is discarded before the connection is closed.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// A body of several frames is collected in blocks of this size. A buffer that grows would leave its earlier copies with the
/// allocator, and so take twice the memory of the body.
const BLOCK_BYTES: usize = 64 << 10;

/// Why a body cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BodyError {
    TooLarge,
    /// The body ended early, or its chunks are malformed.
    Broken(String),
}

/// Reads a body of at most `bytes_max` bytes.
pub(crate) async fn read(mut body: Body, bytes_max: usize) -> Result<Bytes, BodyError> {
    let (mut first, mut blocks, mut length) = (Bytes::new(), Vec::new(), 0_usize);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| BodyError::Broken(cause(&error)))?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > bytes_max {
            (first, blocks) = Default::default();
            if length - bytes_max > DISCARDED_BYTES_MAX {
                break;
            }
        } else if length == data.len() {
            // Most bodies arrive in one frame, which needs no copy.
            first = data;
        } else {
            append(&mut blocks, &std::mem::take(&mut first));
            append(&mut blocks, &data);
        }
    }
    match length {
        _ if length > bytes_max => Err(BodyError::TooLarge),
        _ if blocks.is_empty() => Ok(first),
        _ => Ok(blocks.concat().into()),
    }
}

fn append(blocks: &mut Vec<Vec<u8>>, mut data: &[u8]) {
    while !data.is_empty() {
        match blocks.last_mut().filter(|last| last.len() < BLOCK_BYTES) {
            Some(last) => {
                let (fitting, rest) = data.split_at(data.len().min(BLOCK_BYTES - last.len()));
                last.extend_from_slice(fitting);
                data = rest;
            }
            None => blocks.push(Vec::with_capacity(BLOCK_BYTES)),
        }
    }
}

/// Returns the message of an error's root cause.
fn cause(error: &axum::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text = inner.to_string();
        source = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    async fn read_parts(parts: &[&'static [u8]], bytes_max: usize) -> Result<Bytes, BodyError> {
        let parts = parts.iter().map(|part| Ok::<_, std::io::Error>(Bytes::from_static(part)));
        read(Body::from_stream(stream::iter(parts.collect::<Vec<_>>())), bytes_max).await
    }

    #[tokio::test]
    async fn a_body_is_read_completely_or_rejected() {
        for parts in [&[&b"abcd"[..]][..], &[b"a", b"b", b"cd"], &[b"", b"abc", b"", b"d"]] {
            assert_eq!(read_parts(parts, 4).await, Ok(Bytes::from_static(b"abcd")));
            assert_eq!(read_parts(parts, 3).await, Err(BodyError::TooLarge));
        }
        assert_eq!(read_parts(&[], 0).await, Ok(Bytes::new()));
        let broken = stream::iter([Ok(Bytes::from_static(b"a")), Err(std::io::Error::other("gone"))]);
        assert_eq!(read(Body::from_stream(broken), 4).await, Err(BodyError::Broken("gone".to_owned())));
    }

    #[test]
    fn a_long_body_takes_no_more_memory_than_its_bytes() {
        let body: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();
        for frame_bytes in [1, 1000, BLOCK_BYTES, 3 * BLOCK_BYTES + 1] {
            let mut blocks = Vec::new();
            body.chunks(frame_bytes).for_each(|frame| append(&mut blocks, frame));
            assert_eq!(blocks.concat(), body);
            assert_eq!(blocks.iter().map(Vec::capacity).sum::<usize>(), body.len());
        }
    }

    #[tokio::test]
    async fn an_endless_body_is_rejected() {
        let endless = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(&[b'x'; 1 << 16])));
        assert_eq!(read(Body::from_stream(endless), 1 << 20).await, Err(BodyError::TooLarge));
    }
}
