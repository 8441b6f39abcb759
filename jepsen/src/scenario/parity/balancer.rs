//! HAProxy in TCP mode, with and without a readiness probe. All connections go to the first member until
//! [`Balancer::spread`], so that the clients' streams are where the fault will be.

use cairn_harness::{Deadline, Process, Result, TIMEOUT, http, programs};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::site::{SICK, Site, metrics_url};

pub(super) const WITHOUT_PROBE: &str = "127.0.0.1:2001";
pub(super) const WITH_PROBE: &str = "127.0.0.1:2002";
const ADMIN: &str = "127.0.0.1:2000";

/// The probe has kubeadm's period, timeout and thresholds.
const DEFAULTS: &str = "defaults
  mode tcp
  balance roundrobin
  option redispatch 1
  timeout connect 2s
  timeout client 1h
  timeout server 1h
  timeout check 15s
  default-server check inter 1s rise 1 fall 3
";

pub(super) struct Balancer {
    process: Process,
    members: usize,
}

impl Balancer {
    pub(super) async fn start(site: &Site<'_>) -> Result<Self> {
        let cluster = site.testbed.cluster();
        let probe = wait_ready(site).await?;
        let mut servers = String::new();
        for (index, member) in cluster.members.iter().enumerate() {
            let weight = u8::from(index == SICK);
            servers +=
                &format!("  server m{index} {}:{} weight {weight}\n", member.address, member.ports.client);
        }
        let sections = [
            format!("global\n  nbthread 1\n  maxconn 400\n  stats socket ipv4@{ADMIN} level admin\n"),
            DEFAULTS.to_owned(),
            format!("listen balancer\n  bind {WITHOUT_PROBE}\n{servers}"),
            format!(
                "listen service\n  bind {WITH_PROBE}\n  option httpchk GET {probe}\n  default-server port 2381\n{servers}"
            ),
        ];
        let file = cluster.directory().join("haproxy.cfg");
        std::fs::write(&file, sections.concat())?;
        let mut command = programs::command("setpriv");
        command.args(["--pdeathsig=KILL", "haproxy", "-db", "-f"]).arg(&file);
        let mut process = Process::spawn(&mut command, &file.with_extension("log"))?;
        let deadline = Deadline::after(TIMEOUT);
        while administer("show info").await.is_err() {
            process.check_running()?;
            deadline.pause_async("HAProxy to listen").await?;
        }
        Ok(Self { process, members: cluster.members.len() })
    }

    /// Lets new connections go to all members.
    pub(super) async fn spread(&mut self) -> Result<()> {
        for index in 0..self.members {
            administer(&format!("set weight balancer/m{index} 1; set weight service/m{index} 1")).await?;
        }
        self.process.check_running()
    }
}

/// Waits until all members pass the probe, and returns its path. Older releases of etcd have only `/health`.
async fn wait_ready(site: &Site<'_>) -> Result<&'static str> {
    let deadline = Deadline::after(TIMEOUT);
    let mut probe = "/readyz";
    for member in &site.testbed.cluster().members {
        loop {
            let request = http::Request::new("GET", &(metrics_url(member) + probe));
            match http::send_async(&request, TIMEOUT).await.map(|response| response.status) {
                Ok(200) => break,
                Ok(404) => probe = "/health",
                _ => {}
            }
            deadline.pause_async("the members to be ready").await?;
        }
    }
    Ok(probe)
}

async fn administer(command: &str) -> Result<()> {
    let mut stream = TcpStream::connect(ADMIN).await?;
    stream.write_all(format!("{command}\n").as_bytes()).await?;
    stream.read_to_end(&mut Vec::new()).await?;
    Ok(())
}
