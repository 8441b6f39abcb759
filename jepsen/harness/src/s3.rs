//! SeaweedFS as an S3 server on the loopback address, with its telemetry off.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::http::{self, Request};
use crate::{Process, Result, free_port, loopback_url, programs};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test", "secretKey": "test-secret"}]}]}"#;

/// Runs a program with the current directory as its `/tmp`, where SeaweedFS puts sockets that no flag moves. The mount could
/// hide the program, so the script opens it first.
const WITH_PRIVATE_TMP: &str =
    r#"exec 3<"$0" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@""#;

/// A running server with one bucket. Dropping it kills the server and deletes its files.
#[derive(Debug)]
pub struct S3Server {
    /// The server's process.
    pub process: Process,
    /// The URL of an archive in the bucket.
    pub url: String,
    /// A file with valid credentials.
    pub credentials: PathBuf,
    _directory: TempDir,
}

impl S3Server {
    /// Starts the `weed` on the `PATH`, and waits until it stores objects.
    ///
    /// # Errors
    /// The program is missing or does not start.
    pub fn start() -> Result<Self> {
        let directory = TempDir::with_prefix("cairn-s3-")?;
        let credentials = directory.path().join("credentials");
        fs::write(
            &credentials,
            "[default]\naws_access_key_id = test\naws_secret_access_key = test-secret\n",
        )?;
        fs::write(directory.path().join("s3.json"), IDENTITIES)?;
        let mut command = programs::command("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", WITH_PRIVATE_TMP]);
        command.arg(programs::find("weed")?).env_remove("TMPDIR");
        command.current_dir(&directory).args([
            "-logtostderr",
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-master.telemetry=false",
        ]);
        command.args([
            "-master.peers=none",
            "-volume.max=100",
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        let [_, _, filer, s3] = ["master", "volume", "filer", "s3"].map(|service| {
            let port = free_port();
            command
                .args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={}", free_port())]);
            loopback_url(port)
        });
        let mut process = Process::spawn(&mut command, &directory.path().join("weed.log"))?;
        // A file creates the bucket and its volumes. The filer needs no signature.
        let first =
            Request::new("PUT", &format!("{filer}/buckets/test/first")).body("text/plain", "x".repeat(4096));
        process.wait_for("the first object", |_| {
            http::send(&first).ok().filter(|response| response.status < 300)
        })?;
        process.wait_for("the S3 port", |_| http::send(&Request::new("GET", &s3)).ok())?;
        Ok(Self {
            process,
            url: format!("s3://test/archive?endpoint={s3}"),
            credentials,
            _directory: directory,
        })
    }
}
