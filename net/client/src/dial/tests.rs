//! Tests of the dialer, and of the HTTP/2 library's limits against a server that writes its frames by hand.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

use super::*;
use crate::error::is_endpoint_failure;
use crate::proto::health::HealthCheckRequest;
use crate::proto::health::health_client::HealthClient;

#[tokio::test]
async fn a_connection_comes_from_the_source_address() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let source = IpAddr::from([127, 0, 0, 9]);
    let _stream =
        Dialer::default().with_source(Some(source)).connect(&target, Protocol::Http2).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().1.ip(), source);
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The encoded headers `:status: 200` and `grpc-status: 5`.
const NOT_FOUND: &[u8] = b"\x88\x00\x0bgrpc-status\x015";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns a client whose only connection gets the frames of `respond` after each request.
async fn client(respond: fn(u32) -> Vec<Vec<u8>>) -> HealthClient<Channel> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut socket, mut head) = (listener.accept().await?.0, [0; 9]);
        socket.read_exact(&mut [0; 24]).await?;
        socket.write_all(&[frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, 1, 0, &[])].concat()).await?;
        while socket.read_exact(&mut head).await.is_ok() {
            let [_, high, low, kind, flags, stream @ ..] = head;
            socket.read_exact(&mut vec![0; u16::from_be_bytes([high, low]).into()]).await?;
            if (kind, flags) == (DATA, END_STREAM) {
                socket.write_all(&respond(u32::from_be_bytes(stream)).concat()).await?;
            }
        }
        io::Result::Ok(())
    });
    HealthClient::new(Dialer::default().open_channel(&url, |endpoint| endpoint, false).await.unwrap())
}

#[tokio::test]
async fn messages_that_cross_cancellations_do_not_end_the_connection() {
    let mut client = client(|stream| {
        let late = stream.checked_sub(4).map(|cancelled| frame(DATA, 0, cancelled, &[0; 5]));
        late.into_iter().chain([frame(HEADERS, END_HEADERS, stream, &NOT_FOUND[..1])]).collect()
    })
    .await;
    for _ in 0..3000 {
        drop(client.watch(HealthCheckRequest::default()).await.unwrap());
    }
}

#[tokio::test]
async fn a_long_error_message_arrives() {
    let mut client = client(|stream| {
        vec![
            frame(
                HEADERS,
                END_STREAM,
                stream,
                &[NOT_FOUND, b"\x00\x0cgrpc-message\x7f\x80\x80\x01"].concat(),
            ),
            frame(CONTINUATION, 0, stream, &[b'x'; 16_384]),
            frame(CONTINUATION, END_HEADERS, stream, &[b'x'; 127]),
        ]
    })
    .await;
    let status = client.check(HealthCheckRequest::default()).await.unwrap_err();
    assert_eq!((status.code(), status.message().len()), (Code::NotFound, 16_511));
}

#[tokio::test]
async fn a_window_of_the_smallest_messages_can_stay_unread() {
    let mut client = client(|stream| match stream {
        1 => vec![
            frame(HEADERS, END_HEADERS, 1, &NOT_FOUND[..1]),
            frame(DATA, 0, 1, &[0; 5]).repeat((2 << 20) / 5),
        ],
        _ => vec![frame(HEADERS, END_HEADERS | END_STREAM, stream, NOT_FOUND)],
    })
    .await;
    let _unread = client.watch(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(client.check(HealthCheckRequest::default()).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn a_limit_of_the_library_is_a_failure_of_the_endpoint() {
    let mut client = client(|stream| {
        vec![frame(HEADERS, END_HEADERS, stream, &NOT_FOUND[..1]), frame(DATA, 0, stream, &[]).repeat(102)]
    })
    .await;
    let status = client.check(HealthCheckRequest::default()).await.unwrap_err();
    assert!(status.code() == Code::ResourceExhausted && is_endpoint_failure(&status), "{status:?}");
    assert!(!is_endpoint_failure(&tonic::Status::resource_exhausted("a server's response")));
}
