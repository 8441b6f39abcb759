//! `gateway start`: a TCP load balancer that gives a cluster a single address.
//!
//! It copies bytes without inspecting them, so TLS is end to end. A member that refuses a connection is
//! skipped for a while, unless all members are in that state. Members that join later are discovered from the
//! cluster. They are used after the configured endpoints, and only once they have reported the same cluster
//! ID. A member that is not ready gets a connection only if no other member takes it.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client::advertised;
use cairn_client::dial::Dialer;
use cairn_client::srv::{self, Record};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_net::listener::RawListener;
// Only Linux can splice sockets.
#[cfg(not(target_os = "linux"))]
use tokio::io::copy_bidirectional as relay;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::flags::GatewayOptions;
use super::learned::{AdvertisedUrl, is_own, list_members};
use super::probe::Probe;
#[cfg(target_os = "linux")]
use super::relay::relay;
use crate::guards::{Guards, Role};
use crate::log::{self, LogConfig, LogFormat, LogLevel, LogOutput};
use crate::sd_notify;
use crate::signals::Signals;

/// The timeout for connecting to a member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the member list is refreshed. All members may be replaced during one client connection.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two refreshes.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// The priority of discovered members, which ranks below that of any SRV record.
const LEARNED_PRIORITY: u32 = u32::MAX;

/// A member's address.
#[derive(Clone, Debug)]
struct Backend {
    address: String,
    priority: u32,
    weight: u32,
    /// After a failed connection, the member is skipped until this time.
    inactive_until: Option<Instant>,
    /// `None` for a configured endpoint.
    learned: Option<Arc<AdvertisedUrl>>,
    probe: Arc<Probe>,
}

impl Backend {
    fn is_active(&self, now: Instant) -> bool {
        self.inactive_until.is_none_or(|until| until <= now)
    }
}

/// Chooses members by priority and weight.
#[derive(Debug)]
struct Balancer {
    backends: Vec<Backend>,
    turn: usize,
}

impl Balancer {
    /// Returns the next member to try, excluding those in `tried`.
    fn pick(&mut self, tried: &[String], now: Instant) -> Option<String> {
        let left = |backend: &&Backend| !tried.contains(&backend.address);
        let active = |backend: &&Backend| backend.is_active(now);
        let mut choices: Vec<&Backend> = self.backends.iter().filter(left).filter(active).collect();
        if choices.is_empty() {
            choices = self.backends.iter().filter(left).collect();
        }
        let best = choices.iter().map(|backend| backend.priority).min()?;
        choices.retain(|backend| backend.priority == best);
        // A weight of zero beside others means a very small share (RFC 2782).
        let weighted = choices.iter().any(|backend| backend.weight > 0);
        let share = |backend: &Backend| if weighted { (backend.weight as usize * 100).max(1) } else { 1 };
        let total: usize = choices.iter().map(|backend| share(backend)).sum();
        self.turn = self.turn.wrapping_add(1);
        // Multiplying by the golden ratio interleaves the members in proportion to their weights.
        let mut at = if weighted { self.turn.wrapping_mul(0x9e37_79b9) % total } else { self.turn % total };
        for backend in choices {
            if at < share(backend) {
                return Some(backend.address.clone());
            }
            at -= share(backend);
        }
        None
    }

    fn deactivate(&mut self, address: &str, until: Instant) {
        for backend in self.backends.iter_mut().filter(|backend| backend.address == address) {
            backend.inactive_until = Some(until);
        }
    }

    fn find(&self, address: &str) -> Option<Backend> {
        self.backends.iter().find(|backend| backend.address == address).cloned()
    }

    /// Returns whether an active member other than those in `tried` is left.
    fn has_alternative(&self, tried: &[String], now: Instant) -> bool {
        self.backends.iter().any(|backend| backend.is_active(now) && !tried.contains(&backend.address))
    }

    /// Replaces the discovered members. Each is given with its address.
    fn learn(&mut self, members: Vec<(String, AdvertisedUrl)>) {
        let is_listed = |old: &AdvertisedUrl| {
            members.iter().any(|(_, new)| new.url == old.url && new.cluster == old.cluster)
        };
        self.backends.retain(|backend| backend.learned.as_deref().is_none_or(is_listed));
        for (address, learned) in members {
            if !self.backends.iter().any(|backend| backend.address == address) {
                eprintln!("discovered a member at [{address}]");
                let probe = Arc::new(Probe::new(&learned.url));
                let learned = Some(Arc::new(learned));
                self.backends.push(Backend {
                    address,
                    priority: LEARNED_PRIORITY,
                    weight: 0,
                    inactive_until: None,
                    learned,
                    probe,
                });
            }
        }
    }
}

/// Runs the gateway until it receives a signal.
pub(super) async fn run(options: GatewayOptions) -> ExitCode {
    match start(options).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn start(options: GatewayOptions) -> Result<(), String> {
    let outputs = vec![LogOutput::Stderr];
    log::init(&LogConfig { level: LogLevel::Warn, format: LogFormat::Json, outputs, rotation: None })?;
    for argument in &options.stray {
        eprintln!("ignoring the argument {argument:?}, which is not a flag");
    }
    let found = endpoints(&options).await?;
    let listener = RawListener::bind(&options.listen_addr).map_err(|error| error.message)?;
    let own = listener.local_addr().map_err(|error| error.to_string())?;
    let mut urls = Vec::new();
    for (url, backend) in found {
        // The gateway would connect to itself until it runs out of file descriptors.
        if backend.address.ends_with(&format!(":{}", own.port())) && is_own(&backend.address, own).await {
            eprintln!(
                "SRV or endpoint ({}) should not resolve to the gateway listen addr ({own})",
                backend.address
            );
        } else {
            urls.push((url, backend));
        }
    }
    if urls.is_empty() {
        return Err("no endpoints found".to_owned());
    }
    let backends: Vec<Backend> = urls.iter().map(|(_, backend)| backend.clone()).collect();
    let addresses: Vec<String> = backends.iter().map(|backend| backend.address.clone()).collect();
    let balancer = Arc::new(Mutex::new(Balancer { backends, turn: 0 }));
    let mut signals = Signals::new()?;
    let urls = urls.into_iter().map(|(url, _)| url).collect();
    let outdated = Arc::new(Notify::new());
    if options.follow_members {
        match dialer(&options) {
            Ok(dialer) => drop(tokio::spawn(follow(balancer.clone(), urls, own, dialer, outdated.clone()))),
            // etcd's gateway reads its TLS files only for discovery, so they must not stop this gateway either.
            Err(error) => eprintln!("not following the member list: {error}"),
        }
    }
    let prober = dialer(&options).unwrap_or_default();
    let forward = move |client, _| {
        connect(balancer.clone(), prober.clone(), client, options.retry_delay, outdated.clone())
    };
    let serving = listener.serve(Guards::new(Role::Proxy, false).clients, forward);
    tokio::spawn(serving.map_err(|error| error.to_string())?);
    eprintln!("ready to proxy client requests to [{}]", addresses.join(" "));
    sd_notify::ready();
    signals.next().await;
    Ok(())
}

/// Returns the members' URLs and addresses, from SRV records or from `--endpoints`.
async fn endpoints(options: &GatewayOptions) -> Result<Vec<(String, Backend)>, String> {
    let backend = |url: &str, address: &str, priority, weight| Backend {
        address: address.to_owned(),
        priority,
        weight,
        inactive_until: None,
        learned: None,
        probe: Arc::new(Probe::new(url)),
    };
    let found =
        discovered(&options.discovery_srv, &options.discovery_srv_name, options.insecure_discovery).await?;
    if !found.is_empty() {
        let row = |(url, record): (String, Record)| {
            let address = format!("{}:{}", record.target, record.port);
            (url.clone(), backend(&url, &address, record.priority.into(), record.weight.into()))
        };
        return Ok(found.into_iter().map(row).collect());
    }
    let mut found = Vec::new();
    for endpoint in options.endpoints.iter().map(|endpoint| endpoint.trim()).filter(|text| !text.is_empty()) {
        let url = if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
        let address = address(&url).ok_or_else(|| format!("error parsing endpoint {endpoint:?}"))?;
        found.push((url.clone(), backend(&url, &address, 0, 0)));
    }
    Ok(found)
}

/// Returns the client URLs in a domain's SRV records. URLs without TLS are included only if `insecure` is
/// set. If there is no domain or no such URL, `--endpoints` applies, as in etcd.
pub(super) async fn discovered(
    domain: &str,
    name: &str,
    insecure: bool,
) -> Result<Vec<(String, Record)>, String> {
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = srv::clients(domain, name).await?;
    found.retain(|(url, _)| insecure || url.starts_with("https://"));
    if found.is_empty() {
        eprintln!(
            "using --endpoints, because the SRV records of {domain} name only members without TLS; accept them with \
             --insecure-discovery"
        );
    }
    Ok(found)
}

/// Returns a URL's `host:port`.
fn address(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://")?;
    let authority = rest.split('/').next()?;
    let (host, port) = authority.rsplit_once(':')?;
    (!host.is_empty() && port.parse::<u16>().is_ok()).then(|| authority.to_owned())
}

fn dialer(options: &GatewayOptions) -> Result<Dialer, String> {
    if options.trusted_ca_file.is_empty() {
        return Ok(Dialer::default());
    }
    let tls =
        TlsOptions { trusted_ca_file: Some((&options.trusted_ca_file).into()), ..TlsOptions::default() };
    Connector::open(&tls).map(Dialer::from).map_err(|error| error.to_string())
}

/// Forwards one connection.
async fn connect(
    balancer: Arc<Mutex<Balancer>>,
    prober: Dialer,
    mut client: TcpStream,
    retry_delay: Duration,
    outdated: Arc<Notify>,
) {
    let lock = || balancer.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut tried, accepted) = (Vec::new(), Instant::now());
    let mut unready = Vec::new();
    loop {
        let (backend, has_alternative) = {
            let (mut balancer, now) = (lock(), Instant::now());
            let fallback = if balancer.has_alternative(&tried, now) { None } else { unready.pop() };
            let Some(address) = fallback.or_else(|| balancer.pick(&tried, now)) else { return };
            let backend = balancer.find(&address);
            tried.push(address);
            (backend, balancer.has_alternative(&tried, now))
        };
        let Some(Backend { address, learned, probe, .. }) = backend else { continue };
        if has_alternative && probe.is_unready(&prober).await {
            unready.push(address);
            continue;
        }
        let checked = match learned {
            Some(learned) => learned.check(accepted).await,
            None => Ok(()),
        };
        let dial = async {
            checked.map_err(std::io::Error::other)?;
            Dialer::default().tcp(&address, DIAL_TIMEOUT).await
        };
        let why = match dial.await {
            Ok(mut member) => {
                let _ = member.set_nodelay(true);
                // Either side may close or reset the connection.
                let _ = relay(&mut client, &mut member).await;
                return;
            }
            Err(error) => error.to_string(),
        };
        eprintln!("deactivated endpoint [{address}] due to {why} for {retry_delay:?}");
        lock().deactivate(&address, Instant::now() + retry_delay);
        outdated.notify_one();
    }
}

/// Refreshes the member list periodically, and early when `outdated` is notified. If no member responds, the
/// list stays unchanged.
async fn follow(
    balancer: Arc<Mutex<Balancer>>,
    given: Vec<String>,
    own: SocketAddr,
    dialer: Dialer,
    outdated: Arc<Notify>,
) {
    let (mut urls, mut cluster) = (given.clone(), 0);
    loop {
        for url in urls.clone() {
            let Some((found, members)) = list_members(&dialer, &url).await else { continue };
            if found != cluster && !given.contains(&url) {
                continue;
            }
            cluster = found;
            let mut learned = Vec::new();
            for url in advertised::select(members, &given, &urls) {
                if let Some(address) =
                    address(&url).filter(|_| url.starts_with("http") && !given.contains(&url))
                    && !is_own(&address, own).await
                {
                    learned.push((address, AdvertisedUrl::new(url, cluster, dialer.clone())));
                }
            }
            urls = given.iter().chain(learned.iter().map(|(_, member)| &member.url)).cloned().collect();
            balancer.lock().unwrap_or_else(PoisonError::into_inner).learn(learned);
            break;
        }
        sleep(REFRESH_PAUSE).await;
        let _ = timeout(REFRESH_INTERVAL, outdated.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(rows: &[(&str, u32, u32)]) -> Balancer {
        let backends = rows.iter().map(|(address, priority, weight)| Backend {
            address: (*address).to_owned(),
            priority: *priority,
            weight: *weight,
            probe: Arc::new(Probe::new(address)),
            learned: None,
            inactive_until: None,
        });
        Balancer { backends: backends.collect(), turn: 0 }
    }

    fn count(balancer: &mut Balancer, address: &str, rounds: usize) -> usize {
        (0..rounds).filter(|_| balancer.pick(&[], Instant::now()).as_deref() == Some(address)).count()
    }

    #[test]
    fn members_take_turns() {
        let mut balancer = balancer(&[("a", 0, 0), ("b", 0, 0), ("c", 1, 0)]);
        assert_eq!(count(&mut balancer, "a", 100), 50);
        assert_eq!(count(&mut balancer, "c", 100), 0);
    }

    #[test]
    fn connections_are_proportional_to_weights() {
        let mut balancer = balancer(&[("a", 0, 30), ("b", 0, 10), ("c", 0, 0)]);
        let heavy = count(&mut balancer, "a", 4000);
        assert!((2800..3200).contains(&heavy), "{heavy} of 4000 is not three quarters");
    }

    #[test]
    fn a_member_that_refuses_is_the_last_resort() {
        let now = Instant::now();
        let mut balancer = balancer(&[("a", 0, 0), ("b", 1, 0)]);
        balancer.deactivate("a", now + Duration::from_secs(60));
        assert_eq!(balancer.pick(&[], now).as_deref(), Some("b"));
        assert_eq!(balancer.pick(&["b".to_owned()], now).as_deref(), Some("a"));
        assert_eq!(balancer.pick(&["a".to_owned(), "b".to_owned()], now), None);
        assert_eq!(balancer.pick(&[], now + Duration::from_secs(61)).as_deref(), Some("a"));
    }

    #[test]
    fn members_that_left_are_forgotten() {
        let mut balancer = balancer(&[("a", 0, 0)]);
        let member = |name: &str| {
            (name.to_owned(), AdvertisedUrl::new(format!("http://{name}"), 1, Dialer::default()))
        };
        balancer.learn(vec![member("a"), member("b")]);
        assert_eq!(balancer.pick(&["a".to_owned()], Instant::now()).as_deref(), Some("b"));
        balancer.learn(vec![member("c")]);
        assert_eq!(balancer.pick(&["a".to_owned()], Instant::now()).as_deref(), Some("c"));
    }

    #[test]
    fn addresses_need_a_port() {
        assert_eq!(address("https://a:1/x").as_deref(), Some("a:1"));
        assert_eq!(address("http://[::1]:2379").as_deref(), Some("[::1]:2379"));
        assert_eq!(address("http://a"), None);
    }
}
