//! The servers of one measurement: a harness cluster, and the credentials that its clients need.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{PutRequest, RangeRequest};
use cairn_harness::usage::Usage;
use cairn_harness::{Cluster, Deadline, Member, Ports, Process, TIMEOUT};

use crate::access::AccessOptions;
use crate::connection::{READY, connect};
use crate::error::BenchError;
use crate::security::{self, KeyType, Security, USER};

/// 32 GiB, because ten million keys exceed the default quota of 2 GiB.
const QUOTA: &str = "--quota-backend-bytes=34359738368";
/// A server that is quiet for this long has no deferred writes. It must exceed the delay of an idle server's flush.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The most CPU time that a quiet server uses in that time.
const QUIET_CPU_MAX: Duration = Duration::from_millis(100);
/// The most that a quiet server writes in that time.
const QUIET_BYTES_MAX: u64 = 1 << 20;

/// A running cluster of etcd or Cairn. Dropping it kills the members and deletes their files.
#[derive(Debug)]
pub struct Testbed {
    /// The members.
    pub cluster: Cluster,
    /// The credentials that clients need.
    pub access: AccessOptions,
}

impl Testbed {
    /// Starts `size` members of `binary` below `parent` and waits until each member accepts a write.
    ///
    /// # Errors
    /// A member does not start in time. The error contains the end of its log.
    pub async fn start(
        binary: &Path,
        parent: &Path,
        size: usize,
        security: Security,
    ) -> Result<Self, BenchError> {
        Self::start_with(binary, parent, size, security, |_| ()).await
    }

    /// Like [`Testbed::start`], and lets `configure` change each member before it starts.
    ///
    /// # Errors
    /// As [`Testbed::start`].
    pub async fn start_with(
        binary: &Path,
        parent: &Path,
        size: usize,
        security: Security,
        mut configure: impl FnMut(&mut Member),
    ) -> Result<Self, BenchError> {
        let mut cluster = Cluster::new_in(parent, binary, &Ports::for_members(size), &[QUOTA])?;
        let (flags, access) = match security {
            Security::Certificates | Security::CertificateUsers => {
                security::create_certificates(cluster.directory(), KeyType::Ecdsa)?
            }
            Security::ClientAndPeerCertificates(key) => {
                security::create_certificates(cluster.directory(), key)?
            }
            Security::OpenWithV2 => (vec!["--enable-v2".to_owned()], AccessOptions::default()),
            Security::Open | Security::Users => Default::default(),
        };
        for member in &mut cluster.members {
            if let Security::ClientAndPeerCertificates(_) = security {
                let [ca, cert, key] = access.tls_files().expect("the certificates were created");
                member.use_mutual_tls(ca, cert, key);
            } else {
                member.client_tls = access.tls_files().is_some();
                member.flags.extend_from_slice(&flags);
            }
            configure(member);
        }
        cluster.spawn_all()?;
        let mut testbed = Self { cluster, access };
        for index in 0..size {
            testbed.wait_until_serving(index, true).await?;
        }
        if matches!(security, Security::Users | Security::CertificateUsers) {
            security::enable_auth(&testbed.endpoint(), &testbed.access).await?;
        }
        if security == Security::Users {
            testbed.access.user = Some(format!("{}:{}", USER.0, USER.1));
        }
        Ok(testbed)
    }

    /// Returns the first member's client URL.
    pub fn endpoint(&self) -> String {
        self.cluster.client_url(0)
    }

    /// Returns the members' process IDs.
    pub fn pids(&self) -> Vec<u32> {
        self.cluster.members.iter().filter_map(Member::pid).collect()
    }

    /// Starts a killed member again, and returns the time until its first successful read.
    ///
    /// # Errors
    /// As [`Testbed::start`].
    pub async fn restart(&mut self, index: usize) -> Result<Duration, BenchError> {
        let started = Instant::now();
        self.cluster.members[index].spawn()?;
        self.wait_until_serving(index, false).await?;
        Ok(started.elapsed())
    }

    /// Returns the sum of the members' resource usage.
    pub(crate) fn usage(&self) -> Result<Usage, BenchError> {
        self.cluster.members.iter().try_fold(Usage::default(), |sum, member| Ok(sum + member.usage()?))
    }

    /// Waits until all members have finished their deferred work, such as a flush or a compaction.
    pub(crate) async fn settle(&self) -> Result<(), BenchError> {
        let usage = || self.cluster.members.iter().map(Member::usage).collect::<Result<Vec<_>, _>>();
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let before = usage()?;
            tokio::time::sleep(QUIET_TIME).await;
            let is_quiet = before.iter().zip(usage()?).all(|(before, after)| {
                after.cpu <= before.cpu + QUIET_CPU_MAX
                    && after.dirtied_bytes <= before.dirtied_bytes + QUIET_BYTES_MAX
            });
            if is_quiet {
                return Ok(());
            }
            deadline.pause_async("the members to become idle").await?;
        }
    }

    /// Kills all members, starts them again, and waits until each member accepts a write.
    pub(crate) async fn restart_all(&mut self) -> Result<(), BenchError> {
        self.cluster.kill_all();
        self.cluster.spawn_all()?;
        for index in 0..self.cluster.members.len() {
            self.wait_until_serving(index, true).await?;
        }
        Ok(())
    }

    async fn wait_until_serving(&mut self, index: usize, write: bool) -> Result<(), BenchError> {
        let member = &mut self.cluster.members[index];
        let url = member.client_url();
        wait_until_serving(member.process(), &url, &self.access, write).await
    }
}

/// Polls with gRPC requests instead of `/health`, because the first request is what a restart is measured by, and
/// because the server may require a client certificate.
pub(crate) async fn wait_until_serving(
    server: &mut Process,
    url: &str,
    access: &AccessOptions,
    write: bool,
) -> Result<(), BenchError> {
    let deadline = Deadline::after(TIMEOUT);
    while !serves(url, access, write).await {
        server.check_running()?;
        deadline.pause_async("a successful request").await.map_err(|error| error.with(server.log_tail()))?;
    }
    Ok(())
}

async fn serves(endpoint: &str, access: &AccessOptions, write: bool) -> bool {
    let Ok(access) = access.open(endpoint).await else { return false };
    let Ok(connection) = connect(endpoint, &access).await else { return false };
    let mut kv = KvClient::new(connection);
    if write {
        return kv.put(PutRequest { key: READY.into(), ..PutRequest::default() }).await.is_ok();
    }
    kv.range(RangeRequest { key: READY.into(), ..RangeRequest::default() }).await.is_ok()
}
