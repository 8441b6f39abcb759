//! Tests a PostgreSQL failover with Patroni, which stores its leader lock in Cairn.
//!
//! The setup has three Cairn members and two database nodes. The `etcd:` section of Patroni's configuration
//! selects the v2 API, and `etcd3:` selects the JSON gateway. PostgreSQL refuses to run as root, so root runs
//! Patroni as the user `postgres`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_harness::{Ports, Process, http};
use rustix::process::{Pid, Signal, getuid, kill_process};
use serde_json::{Value, json};

use crate::support::start_cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const USER: &str = "postgres";
/// The shortest TTL that Patroni accepts for the leader key.
const TTL_SECONDS: u64 = 20;
/// A failover takes about one TTL. The rest is a margin for slow machines.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the scenario with the v2 API.
pub(crate) fn with_v2() {
    run("etcd", &["--enable-v2"]);
}

/// Runs the scenario with the JSON gateway.
pub(crate) fn with_gateway() {
    run("etcd3", &[]);
}

fn run(section: &str, flags: &[&str]) {
    let cluster = start_cluster(3, flags);
    let hosts: Vec<String> = (0..3).map(|member| cluster.client_url(member).replace("http://", "")).collect();
    let setup = Setup { directory: tempfile::tempdir().expect("a temporary directory"), section, hosts };
    chown_to_postgres(setup.directory.path());

    let mut first = Node::start(&setup, "first", Ports::free());
    first.await_role("leader");
    let mut second = Node::start(&setup, "second", Ports::free());
    second.await_role("replica");
    first.sql("CREATE TABLE seen (what text); INSERT INTO seen VALUES ('before')");
    second.await_rows("before");

    let begin = Instant::now();
    first.kill();
    second.await_role("leader");
    // Patroni takes the lock before PostgreSQL has finished its promotion.
    let port = second.ports.client;
    second.await_that("second accepts no writes", || {
        (psql(port, "SELECT pg_is_in_recovery()").ok()?.trim() == "f").then_some(())
    });
    println!("the standby took over after {:.1} s", begin.elapsed().as_secs_f64());
    second.sql("INSERT INTO seen VALUES ('after')");
    second.await_rows("before\nafter");

    // The old primary rejoins as a standby of the new primary.
    let mut first = Node::start(&setup, "first", first.ports);
    first.await_role("replica");
    first.await_rows("before\nafter");
}

/// The settings that both nodes share.
struct Setup<'a> {
    directory: tempfile::TempDir,
    /// The section of Patroni's configuration that names the store: `etcd` or `etcd3`.
    section: &'a str,
    hosts: Vec<String>,
}

/// A database managed by Patroni. Dropping the node stops both processes.
struct Node {
    name: &'static str,
    /// The database listens on the client port, and Patroni's API listens on the peer port.
    ports: Ports,
    data: PathBuf,
    patroni: Process,
}

impl Node {
    fn start(setup: &Setup<'_>, name: &'static str, ports: Ports) -> Self {
        let directory = setup.directory.path().join(name);
        if !directory.exists() {
            std::fs::create_dir(&directory).expect("the temporary directory is writable");
            chown_to_postgres(&directory);
        }
        let data = directory.join("data");
        let file = directory.join("patroni.yml");
        let configuration = configuration(setup, name, ports, &directory, &data);
        // JSON is valid YAML.
        std::fs::write(&file, configuration.to_string()).expect("the temporary directory is writable");
        let file = file.to_str().expect("the path is ASCII");
        let patroni = if getuid().is_root() {
            let user =
                [&format!("--reuid={USER}"), &format!("--regid={USER}"), "--init-groups", "patroni", file];
            Process::start(Path::new("setpriv"), &directory, "patroni", &user)
        } else {
            Process::start(Path::new("patroni"), &directory, "patroni", &[file])
        };
        Self { name, ports, data, patroni: patroni.expect("Patroni starts") }
    }

    /// Waits until Patroni reports that this node is running with `role`.
    fn await_role(&mut self, role: &str) {
        let (url, name) = (self.ports.peer_url(), self.name);
        self.await_that(&format!("{name} is not the {role}"), || {
            let cluster: Value = serde_json::from_str(&http::get(&format!("{url}/cluster")).ok()?).ok()?;
            let member = cluster["members"].as_array()?.iter().find(|member| member["name"] == name)?.clone();
            let runs = ["running", "streaming"].iter().any(|state| member["state"] == *state);
            (runs && member["role"] == role).then_some(())
        });
    }

    /// Waits until the table contains exactly these rows.
    fn await_rows(&mut self, rows: &str) {
        let port = self.ports.client;
        self.await_that(&format!("{} does not have the rows {rows:?}", self.name), || {
            (psql(port, "SELECT what FROM seen").ok()?.trim() == rows).then_some(())
        });
    }

    fn sql(&self, statements: &str) {
        if let Err(error) = psql(self.ports.client, statements) {
            panic!("{statements}: {error}\n{}", self.patroni.log());
        }
    }

    fn await_that(&mut self, otherwise: &str, mut holds: impl FnMut() -> Option<()>) {
        let deadline = Instant::now() + TIMEOUT;
        while holds().is_none() {
            let ended = self.patroni.exit_status();
            let in_time = ended.is_none() && Instant::now() < deadline;
            assert!(in_time, "{otherwise} ({ended:?})\n{}", self.patroni.log());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Kills Patroni and the database together, as a power failure would.
    fn kill(&mut self) {
        self.patroni.kill();
        if let Some(postgres) = self.postgres() {
            kill_process(postgres, Signal::KILL).expect("the database runs");
        }
    }

    /// Returns the pid of the running database, which is not a child of Patroni. The pid file may be stale.
    fn postgres(&self) -> Option<Pid> {
        let file = std::fs::read_to_string(self.data.join("postmaster.pid")).ok()?;
        let id: i32 = file.lines().next()?.trim().parse().ok()?;
        let works_in = std::fs::read_link(format!("/proc/{id}/cwd")).ok()?;
        (works_in == self.data).then(|| Pid::from_raw(id))?
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.patroni.kill();
        let deadline = Instant::now() + TIMEOUT;
        while let Some(postgres) = self.postgres() {
            // The database may exit on its own meanwhile. SIGQUIT stops it without a checkpoint.
            let _ = kill_process(postgres, Signal::QUIT);
            if Instant::now() > deadline {
                eprintln!("the database {} does not exit", self.name);
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns a node's Patroni configuration with the shortest allowed timeouts.
fn configuration(setup: &Setup<'_>, name: &str, ports: Ports, directory: &Path, data: &Path) -> Value {
    let (database, api) = (format!("127.0.0.1:{}", ports.client), format!("127.0.0.1:{}", ports.peer));
    json!({
        "scope": "accounts",
        "name": name,
        "restapi": { "listen": api, "connect_address": api },
        setup.section: { "hosts": setup.hosts },
        "bootstrap": {
            "dcs": {
                "ttl": TTL_SECONDS,
                "loop_wait": 1,
                "retry_timeout": 3,
                "postgresql": { "use_pg_rewind": true, "parameters": { "fsync": "off" } },
            },
            "initdb": ["data-checksums", { "encoding": "UTF8" }, { "locale": "C" }],
        },
        "postgresql": {
            "listen": database,
            "connect_address": database,
            "data_dir": data,
            "bin_dir": postgres_binaries(),
            "pgpass": directory.join("pgpass"),
            "authentication": {
                "superuser": { "username": USER, "password": "secret" },
                "replication": { "username": "replicator", "password": "secret" },
            },
            "parameters": { "unix_socket_directories": directory },
            "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 trust",
                "host replication all 127.0.0.1/32 trust"],
        },
    })
}

/// Returns the binary directory of the newest PostgreSQL version that Debian has installed.
fn postgres_binaries() -> PathBuf {
    let versions =
        std::fs::read_dir("/usr/lib/postgresql").expect("Debian's package postgresql is installed");
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let newest = versions.flatten().map(|entry| entry.path()).max_by_key(number);
    newest.expect("Debian's package postgresql is installed").join("bin")
}

/// Makes the database user the owner of a directory.
fn chown_to_postgres(directory: &Path) {
    if getuid().is_root() {
        let status = Command::new("chown").arg(format!("{USER}:{USER}")).arg(directory).status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "Debian's package postgresql creates the user {USER}"
        );
    }
}

/// Runs SQL statements and returns their output or the error message.
fn psql(port: u16, statements: &str) -> Result<String, String> {
    let mut command = Command::new("psql");
    command.args([
        "-h",
        "127.0.0.1",
        "-p",
        &port.to_string(),
        "-U",
        USER,
        "-d",
        "postgres",
        "-XAtqc",
        statements,
    ]);
    let output =
        command.env("PGCONNECT_TIMEOUT", "5").stdin(Stdio::null()).output().expect("psql is installed");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
