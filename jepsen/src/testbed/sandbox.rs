//! A private loopback network and a private directory in memory, for scenarios that start many short-lived clusters.
//! All sandboxes can use the same ports, so a data directory from one sandbox is valid in another.

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use cairn_harness::{Cluster, Member, Ports, Result, programs};
use tempfile::TempDir;
use tokio::task::{JoinSet, LocalSet};

use super::namespace;

/// Runs `body` in a new sandbox, with the path of the sandbox's directory.
pub(crate) async fn run<T: Send + 'static>(
    body: impl AsyncFnOnce(PathBuf) -> Result<T> + Send + 'static,
) -> Result<T> {
    let mount_point = TempDir::with_prefix("cairn-jepsen-")?;
    let directory = mount_point.path().to_owned();
    namespace::isolate(async move || {
        programs::output(programs::command("ip").args(["link", "set", "lo", "up"]))?;
        mount_memory(&directory, "50%")?;
        body(directory).await
    })
    .await
}

/// Awaits up to `jobs` futures at a time, and returns their results in the order of the futures.
pub(crate) async fn in_parallel<T: 'static>(
    jobs: NonZeroU16,
    futures: impl Iterator<Item = impl Future<Output = T> + 'static>,
) -> Result<Vec<T>> {
    let all = async {
        let (mut running, mut results) = (JoinSet::new(), Vec::new());
        for (number, future) in futures.enumerate() {
            if running.len() >= usize::from(jobs.get()) {
                results.extend(running.join_next().await.transpose()?);
            }
            running.spawn_local(async move { (number, future.await) });
        }
        results.extend(running.join_all().await);
        results.sort_by_key(|(number, _)| *number);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    };
    // Dropping a local set drops its tasks at once, so no sandbox outlives a cancellation.
    LocalSet::new().run_until(all).await
}

/// Mounts a tmpfs, which ends with the sandbox.
pub(crate) fn mount_memory(directory: &Path, size: &str) -> Result<()> {
    let mut mount = programs::command("mount");
    mount.args(["--no-mtab", "--types", "tmpfs", "--options", &format!("size={size},mode=0700")]);
    programs::output(mount.arg("cairn-jepsen").arg(directory)).map(drop)
}

/// Configures a cluster in a sandbox's directory, without starting it.
pub(crate) fn cluster(directory: &Path, binary: &Path, size: usize, flags: &[&str]) -> Result<Cluster> {
    let ports: Vec<Ports> = (0..size).map(ports).collect();
    let mut cluster = Cluster::new_in(directory, binary, &ports, flags)?;
    cluster.members.iter_mut().for_each(confine);
    Ok(cluster)
}

/// Configures one more member of a sandbox's cluster, and returns its index.
pub(crate) fn add_member(cluster: &mut Cluster) -> usize {
    let index = cluster.members.len();
    confine(cluster.add_member(ports(index)));
    index
}

fn ports(index: usize) -> Ports {
    let client = 12_379 + 10 * index as u16;
    Ports { client, peer: client + 1 }
}

/// A member must not outlive this process, even if a SIGKILL prevents the clean-up.
fn confine(member: &mut Member) {
    member.wrapper = ["setpriv", "--pdeathsig=KILL"].map(str::to_owned).into();
}
