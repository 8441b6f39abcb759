//! Presents chains to a real server as client certificates, and to a real client as server certificates.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::servers::await_ready;
use cairn_harness::{Ports, Process, programs};
use rustix::event::{PollFd, PollFlags, poll};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::generate::Chain;
use super::variations::REVOKED;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The programs of etcd or Cairn.
pub(super) struct Programs {
    pub(super) server: PathBuf,
    /// `None` selects Cairn's client library, which saves the start of a process for each chain.
    pub(super) client: Option<PathBuf>,
}

impl Programs {
    /// Returns whether the server accepts each chain from a client, and whether the client accepts it from a server.
    pub(super) fn verdicts(&self, chains: &[Chain]) -> Vec<[bool; 2]> {
        let directory = tempfile::tempdir().unwrap();
        let (directory, ca) = (directory.path(), Ca::new("server's CA"));
        let (mut server, port) = self.start_server(directory, &ca, chains);
        let verdict = |chain| [server_accepts(port, &ca, chain), self.client_accepts(directory, &ca, chain)];
        let verdicts = chains.iter().map(verdict).collect();
        server.check_running().unwrap();
        verdicts
    }

    /// Starts a server that trusts the bundles of all chains.
    fn start_server(&self, directory: &Path, ca: &Ca, chains: &[Chain]) -> (Process, u16) {
        ca.issue(directory, "server", &Spec::new("server"), "");
        write_bundle(&directory.join("all.pem"), ca, chains.iter().flat_map(|chain| &chain.bundle));
        let list = Ca::new("list's issuer").revoke(&[REVOKED.into()]);
        let list = CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap();
        std::fs::write(directory.join("crl.der"), list).unwrap();
        let ports = Ports::free();
        let (url, peer) = (format!("https://127.0.0.1:{}", ports.client), ports.peer_url());
        let flags = format!(
            "--cert-file=server.pem --key-file=server-key.pem --trusted-ca-file=all.pem --client-crl-file=crl.der \
             --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --enable-grpc-gateway=false"
        );
        let mut command = programs::command(&self.server);
        command.current_dir(directory).args(flags.split(' '));
        let mut server = Process::spawn(&mut command, &directory.join("server.log")).unwrap();
        await_ready(&mut server);
        (server, ports.client)
    }

    /// The name of a Unix socket is also the host name to verify, so any name works without a name server.
    fn client_accepts(&self, directory: &Path, ca: &Ca, chain: &Chain) -> bool {
        let directory = tempfile::tempdir_in(directory).unwrap();
        let (directory, socket) = (directory.path(), format!("{}:1", chain.draft.host));
        write_bundle(&directory.join("ca.pem"), ca, &chain.bundle);
        let listener = UnixListener::bind(directory.join(&socket)).unwrap();
        let Some(client) = &self.client else {
            let options =
                TlsOptions { trusted_ca_file: Some(directory.join("ca.pem")), ..TlsOptions::default() };
            let dialer = Dialer::from(Connector::open(&options).unwrap());
            let url = format!("unixs://{}/{socket}", directory.display());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            return std::thread::scope(|scope| {
                scope.spawn(move || runtime.block_on(dialer.channel(&url, |endpoint| endpoint)).is_ok());
                completes_handshake(&listener, chain)
            });
        };
        let mut command = programs::command(client);
        command.current_dir(directory).arg(format!("--endpoints=unixs://{socket}"));
        command.args(["--cacert=ca.pem", "--dial-timeout=60s", "--command-timeout=60s", "get", "key"]);
        let _client = Process::spawn(&mut command, &directory.join("client.log")).unwrap();
        completes_handshake(&listener, chain)
    }
}

/// Presents the chain to the first client of the listener.
fn completes_handshake(listener: &UnixListener, chain: &Chain) -> bool {
    let ready = poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&TIMEOUT.try_into().unwrap()));
    assert_eq!(ready, Ok(1), "the client does not connect: {}", chain.description);
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let config = ServerConfig::builder_with_provider(default_provider().into());
    let config = config.with_protocol_versions(&[version(chain)]).unwrap();
    let mut config = config.with_no_client_auth().with_cert_resolver(identity(chain));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let mut connection = ServerConnection::new(Arc::new(config)).unwrap();
    assert_no_timeout(&connection.complete_io(&mut stream), chain);
    !connection.is_handshaking()
}

fn server_accepts(port: u16, ca: &Ca, chain: &Chain) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[version(chain)])
        .unwrap();
    let config = config.with_root_certificates(roots).with_client_cert_resolver(identity(chain));
    let connection = ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap()).unwrap();
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    let (mut stream, mut response) = (StreamOwned::new(connection, stream), [0; 12]);
    let request = b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
    let exchange = stream.write_all(request).and_then(|()| stream.read_exact(&mut response));
    assert_no_timeout(&exchange, chain);
    &response == b"HTTP/1.1 200"
}

/// A timeout is no verdict.
fn assert_no_timeout<T>(result: &std::io::Result<T>, chain: &Chain) {
    let kind = result.as_ref().err().map(std::io::Error::kind);
    assert_ne!(kind, Some(std::io::ErrorKind::WouldBlock), "{}", chain.description);
}

fn version(chain: &Chain) -> &'static rustls::SupportedProtocolVersion {
    if chain.draft.is_tls12 { &TLS12 } else { &TLS13 }
}

fn identity(chain: &Chain) -> Arc<SingleCertAndKey> {
    let key = any_supported_type(&PrivateKeyDer::Pkcs8(chain.draft.specs[0].key.pkcs8().into())).unwrap();
    Arc::new(CertifiedKey::new(chain.sent.iter().cloned().map(Into::into).collect(), key).into())
}

/// Writes a bundle that also has `ca`, so that it is never empty.
fn write_bundle<'a>(path: &Path, ca: &Ca, certificates: impl IntoIterator<Item = &'a Vec<u8>>) {
    let blocks: String = certificates.into_iter().map(|der| pem("CERTIFICATE", der)).collect();
    std::fs::write(path, blocks + &ca.pem).unwrap();
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}
