//! Requests to a scripted server on the loopback address.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::Location;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// A server, or a proxy, that answers each request with the next response of its script.
struct Server {
    address: String,
    /// The head of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// The status 0 closes the connection without a response.
    async fn start(script: &[(u16, &[u8])]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let script: Vec<_> = script.iter().map(|(status, body)| (*status, body.to_vec())).collect();
        let requests = server.requests.clone();
        tokio::spawn(async move {
            for (status, body) in script {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let length = header(&head, "content-length").map_or(0, |length| length.parse().unwrap());
                stream.read_exact(&mut vec![0; length]).await.unwrap();
                requests.lock().unwrap().push(head);
                let head = format!(
                    "HTTP/1.1 {status} X\r\nConnection: close\r\nETag: \"1\"\r\nx-amz-bucket-region: far\r\n\
                     Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Length: {}\r\n\r\n",
                    body.len()
                );
                if status != 0 {
                    stream.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
                }
            }
        });
        server
    }

    fn open(&self, report: Option<Report>) -> S3 {
        open(&format!("s3://b/p?endpoint=http://{}", self.address), &[], report)
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn open(url: &str, variables: &[(&str, &str)], report: Option<Report>) -> S3 {
    let Ok(Location::S3(location)) = url.parse() else { panic!("{url} is invalid") };
    let variable =
        |name: &str| KEYS.iter().chain(variables).find(|it| it.0 == name).map(|it| it.1.to_owned());
    S3::open(&location, &CredentialSource::Environment, Dialer::default(), variable, report).unwrap()
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[tokio::test]
async fn a_request_has_the_host_and_the_query_that_were_signed() {
    for (endpoint, origin) in [
        ("http://127.0.0.1:80", "127.0.0.1"),
        ("HTTP://LocalHost:09000/", "localhost:9000"),
        ("http://[0:0::1]:80", "[::1]"),
        ("http://localhost:80&addressing=virtual", "vault.localhost"),
    ] {
        // The proxy stands in for servers on these ports.
        let proxy = Server::start(&[(200, b"<ListBucketResult/>")]).await;
        let variables = [("HTTP_PROXY", &*format!("ann:p%40ss@{}", proxy.address))];
        let s3 = open(&format!("s3://Vault/a b+c?proxy=env&endpoint={endpoint}"), &variables, None);
        s3.objects("").await.unwrap();
        let head = &proxy.requests()[0];
        assert!(
            head.starts_with(&format!("GET http://{origin}/")) && head.contains("prefix=a%20b%2Bc"),
            "{head}"
        );
        assert_eq!(header(head, "host"), Some(origin));
        assert_eq!(header(head, "proxy-authorization"), Some("Basic YW5uOnBAc3M="));
    }
}

#[tokio::test]
async fn a_proxy_needs_the_parameter_and_tunnels_tls() {
    let server = Server::start(&[(200, b"direct"), (200, b"direct")]).await;
    let proxy = Server::start(&[(403, b"")]).await;
    let url = format!("s3://b?endpoint=http://{}", server.address);
    let variables =
        [("HTTP_PROXY", &*proxy.address), ("HTTPS_PROXY", &proxy.address), ("NO_PROXY", "127.0.0.0/8")];
    assert_eq!(open(&url, &variables[..2], None).get("a").await.unwrap(), b"direct");
    let url = url + "&proxy=env";
    assert_eq!(open(&url, &variables, None).get("a").await.unwrap(), b"direct");

    let error = open(&url.replace("http:", "https:"), &variables[..2], None).get("a").await.unwrap_err();
    assert!(error.to_string().contains("through the proxy: the proxy refused the tunnel"), "{error}");
    assert!(proxy.requests()[0].starts_with(&format!("CONNECT {} ", server.address)));
}

#[tokio::test]
async fn an_upload_has_a_checksum_unless_the_server_refuses_it() {
    let server = Server::start(&[200, 501, 200, 200, 400, 200, 200].map(|status| (status, &b""[..]))).await;
    let s3 = server.open(None);
    for _ in 0..5 {
        s3.create("a", Bytes::from_static(b"abc")).await.unwrap();
    }
    let requests = server.requests();
    let found: Vec<_> = requests.iter().map(|head| header(head, "x-amz-checksum-sha256")).collect();
    let sum = Some("ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=");
    assert_eq!(found, [sum, sum, None, None, None, sum, sum]);
    assert!(header(&requests[0], "authorization").unwrap().contains("x-amz-checksum-sha256"));
}

#[tokio::test]
async fn only_a_failed_condition_means_that_an_object_exists() {
    let server = Server::start(&[(409, b""), (200, b""), (409, b""), (412, b"")]).await;
    let s3 = server.open(None);
    s3.create("a", Bytes::new()).await.unwrap();
    assert_eq!(s3.create("a", Bytes::new()).await.unwrap_err().kind(), ErrorKind::AlreadyExists);

    let server = Server::start(&[(409, &b""[..]); 20]).await;
    assert_eq!(server.open(None).create("a", Bytes::new()).await.unwrap_err().kind(), ErrorKind::Other);
}

#[tokio::test]
async fn a_command_waits_for_a_busy_server_and_says_why() {
    static REPORTS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let slow_down = (503, &b"<Error><Code>SlowDown</Code><Message>later</Message></Error>"[..]);
    let busy = [slow_down, (429, b""), (0, b""), (500, b""), slow_down, slow_down];
    let server =
        Server::start(&[&[(200, &b"1"[..])], &busy[..], &[(200, b"2"), (403, b""), slow_down]].concat())
            .await;
    let s3 = server.open(Some(|text| REPORTS.lock().unwrap().push(text.to_owned())));
    assert_eq!(s3.get("a").await.unwrap(), b"1");
    assert_eq!(s3.get("b").await.unwrap(), b"2");
    assert!(REPORTS.lock().unwrap()[0].starts_with("cannot read /p/b: SlowDown: later; retrying for up to "));

    assert_eq!(s3.get("c").await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    let member = server.open(None);
    assert_eq!(member.get("d").await.unwrap_err().to_string(), "SlowDown: later");
}

#[tokio::test]
async fn foreign_names_do_not_fail_a_listing() {
    let page = |names: &[&[u8]], end: &str| {
        let mut page = b"<ListBucketResult><Prefix>p/</Prefix>".to_vec();
        for name in names {
            let fields = b"</Key><Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
            page.extend([b"<Contents><Key>p/", *name, fields].concat());
        }
        for name in names {
            page.extend([b"<CommonPrefixes><Prefix>p/", *name, b"/</Prefix></CommonPrefixes>"].concat());
        }
        [&page, end.as_bytes(), b"</ListBucketResult>"].concat()
    };
    let foreign: [&[u8]; 7] = [b"/a", b"./a", b"..", b"a\r", b"a&#13;", b"a&#x1;", b"a&#0;"];
    let first = page(&foreign, "<NextContinuationToken>t</NextContinuationToken>");
    let second = page(&[b"1&#39;", b"b\xfcro"], "");
    let server = Server::start(&[(200, &first), (200, &second), (200, &first), (200, &second)]).await;
    let s3 = server.open(None);
    let expected = ["1'", "b\u{fffd}ro"];
    assert_eq!(s3.directories("").await.unwrap(), expected);
    assert_eq!(s3.objects("").await.unwrap().iter().map(|entry| &entry.name).collect::<Vec<_>>(), expected);
    assert!(server.requests()[1].contains("continuation-token=t"));
}

#[tokio::test]
async fn a_wrong_address_names_its_setting() {
    let server = Server::start(&[(301, b""), (404, b"")]).await;
    let s3 = server.open(None);
    assert!(s3.objects("").await.unwrap_err().to_string().contains("set region=far"));
    assert!(s3.objects("").await.unwrap_err().to_string().contains("the endpoint must not name it"));
}

#[tokio::test]
async fn a_cold_object_and_a_full_bucket_have_their_own_kinds() {
    let cold = b"<Error><Code>InvalidObjectState</Code></Error>";
    let quota = b"<Error><Code>QuotaExceeded</Code></Error>";
    let server = Server::start(&[(403, cold), (403, quota), (507, b"")]).await;
    let s3 = server.open(None);
    assert_eq!(s3.get("a").await.unwrap_err().kind(), COLD);
    for _ in 0..2 {
        assert_eq!(s3.create("a", Default::default()).await.unwrap_err().kind(), ErrorKind::StorageFull);
    }
}
