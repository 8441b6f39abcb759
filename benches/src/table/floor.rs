//! The row of an empty server on h2. No server on that library can answer a get with less CPU time.

use std::time::Duration;

use bytes::Bytes;
use cairn_harness::loopback_url;
use http::{HeaderMap, HeaderValue, Response, header};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::benchmark::{Load, SATURATING, Summary};
use super::options::TableOptions;
use crate::error::BenchError;
use crate::runner::Figure;

/// A gRPC message without fields.
const EMPTY: Bytes = Bytes::from_static(&[0; 5]);

pub(super) async fn measure(options: &TableOptions) -> Result<Vec<Figure>, BenchError> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").map_err(BenchError::io("binding a port"))?;
    let url = loopback_url(listener.local_addr().map_err(BenchError::io("binding a port"))?.port());
    let (stop, stopped) = oneshot::channel();
    let server = tokio::task::spawn_blocking(|| serve(listener, stopped));
    let report = Load::Get.report(options, &url, options.requests, &SATURATING).await;
    drop(stop);
    let cpu = server.await.expect("the server does not panic").map_err(BenchError::io("serving"))?;
    Summary::parse(&report?, 0.0).map_err(BenchError::Failed)?;
    Ok(vec![Figure::new("Get: CPU us", cpu.as_secs_f64() * 1e6 / options.requests as f64)])
}

/// Serves on this thread until the sender of `stopped` is dropped, and returns the CPU time.
fn serve(listener: std::net::TcpListener, mut stopped: oneshot::Receiver<()>) -> std::io::Result<Duration> {
    let before = cairn_platform::background::cpu_time();
    listener.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let listener = TcpListener::from_std(listener)?;
        loop {
            let (stream, _) = tokio::select! {
                accepted = listener.accept() => accepted?,
                _ = &mut stopped => return Ok(cairn_platform::background::cpu_time() - before),
            };
            stream.set_nodelay(true)?;
            // The tool reports the calls of a connection that fails.
            tokio::spawn(answer(stream));
        }
    })
}

/// Answers each call of a connection once its request has arrived.
async fn answer(stream: TcpStream) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, mut respond)) = connection.accept().await.transpose()? {
        tokio::spawn(async move {
            let mut body = request.into_body();
            while let Some(data) = body.data().await.transpose()? {
                body.flow_control().release_capacity(data.len())?;
            }
            let mut head = Response::new(());
            head.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            let mut response = respond.send_response(head, false)?;
            response.send_data(EMPTY, false)?;
            response.send_trailers(HeaderMap::from_iter([(
                tonic::Status::GRPC_STATUS,
                HeaderValue::from_static("0"),
            )]))
        });
    }
    Ok(())
}
