//! Peers that cannot be dialled, URLs that change, and the tickets of passed-on calls.

use tonic::Code;

use super::*;

const DEAD: &str = "http://127.0.0.1:1";

/// Checks that messages, calls and snapshots of `a` reach `b`.
async fn assert_reaches(a: &Node, b: &mut Node) {
    let chunk = Bytes::from(vec![7; 1 << 20]);
    a.transport.send_snapshot(B, Bytes::new(), Box::new([Ok(chunk.clone())].into_iter()), Box::new(drop));
    b.until(|event| *event == Event::Snapshot(vec![chunk.clone()])).await;
    a.send(B, chunk.clone());
    b.until(|event| *event == Event::Message(A, chunk.clone())).await;
    a.transport.call(B, Bytes::new(), Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_without_a_port_is_reached_over_its_own_connections() {
    let (mut a, mut b) = (node(A), node(B));
    let routes = |node: &Node| {
        axum::Router::new()
            .route(MESSAGES_PATH, node.transport.service().into_upgrade_handler())
            .route(LENDING_PATH, node.transport.service().into_lending_handler())
    };
    let (_serving, url) = a.serve_with(ANY, routes(&a));
    let grpc = Routes::new(b.transport.service().into_server());
    let _lent = b.transport.lend_connections().serve(routes(&b), grpc, ListenerOptions::for_test()).unwrap();
    a.transport.set_peer(B, vec![DEAD.to_owned()]);
    b.transport.set_peer(A, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    assert_reaches(&a, &mut b).await;
    assert_eq!((a.transport.lenders(), b.transport.lenders()), (vec![B], vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_stays_until_the_new_url_has_answered() {
    let (mut a, mut b) = (node(A), node(B));
    let (old, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    a.transport.set_peer(B, vec![DEAD.to_owned()]);
    assert_reaches(&a, &mut b).await;

    let (_new, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![DEAD.to_owned(), url]);
    a.until(|event| *event == Event::Connected(B)).await;
    old.shutdown(Duration::ZERO).await;
    assert_reaches(&a, &mut b).await;
}

#[tokio::test]
async fn a_passed_call_needs_the_ticket_of_a_listed_url() {
    let b = node(B);
    let (_serving, url) = b.serve(ANY);
    b.transport.set_peer(A, vec![DEAD.to_owned()]);
    let (config, tickets) = (PeerConfig::new(7, A), b.transport.service().tickets);
    let mut client = connect::client(connect::dial(&config, &url).await.unwrap());
    for (given, expected) in [
        (None, Code::PermissionDenied),
        (Some(tickets.issue(C, DEAD)), Code::PermissionDenied),
        (Some(tickets.issue(A, ANY)), Code::PermissionDenied),
        // This transport has no services behind it.
        (Some(tickets.issue(A, DEAD)), Code::FailedPrecondition),
    ] {
        let mut request = route::routed(&config, B, futures::stream::empty());
        if let Some(given) = given {
            request.metadata_mut().insert(ticket::FIELD, given);
        }
        assert_eq!(client.pass_on(request).await.unwrap_err().code(), expected);
    }
}
