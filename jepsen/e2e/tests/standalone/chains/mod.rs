//! Generated certificate chains get the same verdict from Cairn as from etcd 3.7, as client and as server certificates.
//!
//! `verdicts.txt` has etcd's verdicts for the first chains. With `CAIRN_CHAINS_ETCD`, a directory with `etcd` and
//! `etcdctl`, the test asks those programs instead, and runs `cairnctl` instead of the client library. `CAIRN_CHAINS`
//! sets the number of chains. After a change to the generator, also set `CAIRN_CHAINS_RECORD` to rewrite the file.

mod der;
mod draft;
mod generate;
mod handshakes;
mod keys;
mod variations;

use std::env;
use std::path::{Path, PathBuf};

use cairn_client::tls::{Connector, TlsOptions};
use cairn_harness::programs;

use self::generate::Chain;
use self::handshakes::{Programs, pem};

/// The number of chains in `verdicts.txt`.
const RECORDED: usize = 750;
/// The number of chains that share a server. Their CAs' names must fit into one handshake message.
const BATCH: usize = 250;

#[test]
fn generated_chains_get_the_verdicts_of_etcd() {
    let count = env::var("CAIRN_CHAINS").map_or(RECORDED, |count| count.parse().unwrap());
    let chains: Vec<Chain> = (0..count).map(generate::chain).collect();
    let lines = |programs: Programs| -> Vec<String> {
        let verdicts = chains.chunks(BATCH).flat_map(|batch| programs.verdicts(batch));
        verdicts.zip(&chains).map(|(verdict, chain)| line(verdict, chain)).collect()
    };
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/standalone/chains/verdicts.txt");
    let live = env::var_os("CAIRN_CHAINS_ETCD").map(|path| std::path::absolute(path).unwrap());
    let etcd = match &live {
        Some(directory) => {
            lines(Programs { server: directory.join("etcd"), client: Some(directory.join("etcdctl")) })
        }
        None => std::fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect(),
    };
    assert!(etcd.len() >= count, "only {} verdicts are recorded; set CAIRN_CHAINS_ETCD", etcd.len());
    if env::var_os("CAIRN_CHAINS_RECORD").is_some() {
        std::fs::write(&file, etcd[..RECORDED].join("\n") + "\n").unwrap();
    }
    let cairn = lines(Programs {
        server: programs::cairn().unwrap(),
        client: live.map(|_| programs::cairnctl().unwrap()),
    });

    let mut differences = Vec::new();
    for ((chain, etcd), cairn) in chains.iter().zip(&etcd).zip(&cairn) {
        let expected = chain.exception.map_or_else(|| etcd.clone(), |verdict| line([verdict; 2], chain));
        assert!(chain.exception.is_none() || expected != *etcd, "etcd agrees with an exception: {etcd}");
        if *cairn != expected {
            differences.push(format!("- {expected}\n+ {cairn}"));
        }
        if cairn.contains("=yes") {
            assert_can_be_presented(chain);
        }
    }
    let accepted = |role: &str| cairn.iter().filter(|line| line.contains(role)).count();
    println!(
        "of {count} chains, {} are accepted from clients and {} from servers",
        accepted("client=yes"),
        accepted("server=yes")
    );
    assert!(differences.is_empty(), "{} verdicts differ:\n{}", differences.len(), differences.join("\n"));
}

fn line(verdict: [bool; 2], chain: &Chain) -> String {
    let [client, server] = verdict.map(|is_accepted| if is_accepted { "yes" } else { "no " });
    format!("client={client} server={server} {}", chain.description)
}

/// Checks that Cairn loads the chain as its own certificate.
fn assert_can_be_presented(chain: &Chain) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let certificates: String = chain.sent.iter().map(|der| pem("CERTIFICATE", der)).collect();
    std::fs::write(&file, certificates + &pem("PRIVATE KEY", &chain.draft.specs[0].key.pkcs8())).unwrap();
    let path = Some(PathBuf::from(file.path()));
    let options = TlsOptions {
        cert_file: path.clone(),
        key_file: path,
        skip_verification: true,
        ..TlsOptions::default()
    };
    if let Err(error) = Connector::open(&options) {
        panic!("{}: {error}", chain.description);
    }
}
