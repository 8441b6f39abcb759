//! The context of a command: its global flags, its output format, and connections on demand.
//!
//! As in etcdctl, the global flags are validated only at the first connection, so that errors in the
//! arguments are reported first.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_client::dial::{Dialer, with_scheme};
use cairn_client::pool::{DialEvent, FailFastOptions, MessageLimits, WaitOptions};
use cairn_client::{Pool, advertised, referral};
use cairn_core::types::ClusterId;
use cairn_core::url::has_url;
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use crate::args::Global;
use crate::compat::Compat;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::login::{self, Credentials};
use crate::output::Format;

/// A command's access to a cluster. Clones share the discovered endpoints and the credentials.
#[derive(Clone)]
pub(crate) struct Client {
    /// The global flags.
    pub(crate) global: Global,
    /// The output format. An unknown format is reported at the first connection.
    pub(crate) format: Format,
    prepared: Arc<OnceCell<Prepared>>,
    /// The error of the last failed connection attempt, across all of the command's pools.
    dial_error: Arc<Mutex<Option<String>>>,
    /// The mode of each endpoint that has referred a request, by its URL.
    referrals: watch::Sender<BTreeMap<String, String>>,
}

struct Prepared {
    dialer: Dialer,
    credentials: Option<Credentials>,
    endpoints: Vec<String>,
}

impl Client {
    /// Creates a client without connecting.
    pub(crate) fn new(global: Global) -> Self {
        let format = Format::named(&global.write_out).unwrap_or(Format::Simple);
        Self {
            global,
            format,
            prepared: Arc::default(),
            dial_error: Arc::default(),
            referrals: watch::Sender::default(),
        }
    }

    /// Returns a clone that records its referrals separately.
    pub(crate) fn with_own_referrals(&self) -> Self {
        Self { referrals: watch::Sender::default(), ..self.clone() }
    }

    /// Returns the reason of a member that has referred a request.
    pub(crate) fn referral_reason(&self) -> Option<String> {
        self.referrals.borrow().values().next().map(|mode| referral::describe(mode))
    }

    /// Validates the flags once, in the order in which etcdctl reports their errors.
    async fn prepared(&self) -> Outcome<&Prepared> {
        self.prepared.get_or_try_init(|| self.prepare()).await
    }

    async fn prepare(&self) -> Outcome<Prepared> {
        let global = &self.global;
        global.environment.report()?;
        if global.debug {
            global.print_debug();
        }
        let endpoints = self.discover().await?;
        global.environment.refuse_empty_files()?;
        let dialer = global.tls.dialer()?;
        let credentials = global.login.credentials()?;
        Format::named(&global.write_out)?;
        Ok(Prepared { dialer, credentials, endpoints })
    }

    /// Returns the endpoints from `--discovery-srv` if there are any, and otherwise from `--endpoints`.
    async fn discover(&self) -> Outcome<Vec<String>> {
        let found = self.global.discovery.find().await.map_err(|error| CtlError::new(EXIT_ERROR, error))?;
        if !found.is_empty() {
            return Ok(found);
        }
        Ok(self.global.endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect())
    }

    /// Validates the global flags without connecting.
    pub(crate) async fn check(&self) -> Outcome {
        self.prepared().await.map(drop)
    }

    /// Returns the command's endpoints.
    pub(crate) async fn endpoints(&self) -> Outcome<&[String]> {
        Ok(&self.prepared().await?.endpoints)
    }

    /// Returns the command's credentials.
    pub(crate) async fn credentials(&self) -> Outcome<Option<&Credentials>> {
        Ok(self.prepared().await?.credentials.as_ref())
    }

    /// Returns the deadline of a request that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.global.command_timeout
    }

    /// Connects to the cluster, with failover between all endpoints.
    pub(crate) async fn connect(&self) -> Outcome<Pool> {
        self.check().await?;
        if self.global.command_timeout.is_zero() {
            return Err(CtlError::deadline());
        }
        let deadline = self.deadline();
        self.connect_to(self.endpoints().await?, Some(deadline)).await
    }

    /// Waits for the look-ups of `endpoints`, so that a short deadline does not take a slow name server for a dead member.
    pub(crate) async fn look_up(&self, endpoints: &[String]) {
        for url in urls(endpoints, self.global.is_secure()) {
            Dialer::default().look_up(&url).await;
        }
    }

    /// Connects to a single endpoint.
    pub(crate) async fn connect_one(&self, endpoint: &str) -> Outcome<Pool> {
        self.connect_to(&[endpoint.to_owned()], Some(self.deadline())).await
    }

    /// Creates a fail-fast pool for the client URLs that a member of `cluster` advertises. A URL gets no request, and so
    /// no credentials, until it has reported that cluster's ID.
    pub(crate) async fn advertised(&self, cluster: ClusterId, advertised: &[String]) -> Outcome<Pool> {
        let Prepared { dialer, credentials, endpoints } = self.prepared().await?;
        let given = urls(endpoints, self.global.is_secure());
        let mut usable = advertised.to_vec();
        usable.retain(|url| {
            credentials.is_none() || has_url(&given, url) || advertised::is_usable(url, &given)
        });
        if usable.is_empty() {
            return Err(CtlError::args(format!(
                "a member advertises {advertised:?}, which lacks TLS or leads to this host; correct that, or add the URL to \
                 --endpoints to send the credentials there"
            )));
        }
        let options =
            FailFastOptions { dial_timeout: self.global.dial_timeout, ..FailFastOptions::default() };
        let pool = Pool::fail_fast(dialer.clone(), Vec::new(), options);
        pool.learn(cluster, &usable);
        Ok(match credentials.clone() {
            None => pool,
            Some(Credentials::Token(token)) => pool.with_token(token),
            Some(Credentials::Password(name, password)) => pool.logged_in(name, password),
        })
    }

    /// Connects to any of `endpoints`. Without a deadline, only a login is limited in time.
    pub(crate) async fn connect_to(&self, endpoints: &[String], deadline: Option<Instant>) -> Outcome<Pool> {
        let prepared = self.prepared().await?;
        let urls = urls(endpoints, self.global.is_secure());
        if urls.is_empty() {
            return Err(CtlError::new(EXIT_BAD_CONNECTION, "etcdclient: no available endpoints"));
        }
        for url in &urls {
            let scheme = url.split(':').next().unwrap_or_default();
            if !["http", "https", "unix", "unixs"].contains(&scheme) {
                return Err(CtlError::args(format!(
                    "endpoint {url} must begin with http://, https:// or unix://"
                )));
            }
        }
        let login_timeout =
            self.global.dial_timeout.saturating_mul(u32::try_from(urls.len()).unwrap_or(u32::MAX));
        let limit = |bytes: i64| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0);
        let pool =
            Pool::waiting(prepared.dialer.clone(), urls, self.wait_options()).with_limits(MessageLimits {
                request_bytes_max: limit(self.global.max_request_bytes),
                response_bytes_max: limit(self.global.max_recv_bytes),
            });
        let (pool, deadline, code) = match prepared.credentials.clone() {
            None => (pool, deadline, EXIT_ERROR),
            Some(Credentials::Token(token)) => (pool.with_token(token), deadline, EXIT_ERROR),
            Some(Credentials::Password(name, password)) if deadline.is_some() && !Compat::V3_4.applies() => {
                (pool.logged_in(name, password), deadline, EXIT_ERROR)
            }
            // etcdctl logs in while it dials.
            Some(Credentials::Password(name, password)) => {
                let deadline = self.deadline().max(Instant::now() + login_timeout);
                (pool.logged_in(name, password), Some(deadline), EXIT_BAD_CONNECTION)
            }
        };
        let opened = async {
            pool.connect().await.map_err(|status| login::denied(&status))?;
            Ok(pool)
        };
        let Some(deadline) = deadline else { return opened.await };
        timeout_at(deadline, opened).await.unwrap_or_else(|_| Err(CtlError { code, ..self.timed_out() }))
    }

    fn wait_options(&self) -> WaitOptions {
        let Global { debug, dial_timeout, keepalive_time, keepalive_timeout, .. } = self.global;
        let dial_error = self.dial_error.clone();
        let referrals = self.referrals.clone();
        let on_dial = move |event: DialEvent<'_>| match event {
            DialEvent::Started { url } if debug => eprintln!("connecting to {url}"),
            DialEvent::Started { .. } => {}
            DialEvent::Referred { url, mode } => {
                if debug {
                    eprintln!("{url}: {}", referral::describe(mode));
                }
                referrals.send_modify(|referrals| drop(referrals.insert(url.to_owned(), mode.to_owned())));
            }
            DialEvent::Failed { url, reason } => {
                let message = format!("cannot connect to {url}: {reason}");
                if debug {
                    eprintln!("{message}");
                }
                *dial_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(message);
            }
        };
        WaitOptions { dial_timeout, keepalive_time, keepalive_timeout, on_dial: Arc::new(on_dial) }
    }

    /// Awaits a call, limited by `--command-timeout`.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<T> {
        match timeout_at(self.deadline(), call).await {
            Ok(reply) => Ok(reply?.into_inner()),
            Err(_) => Err(self.timed_out()),
        }
    }

    /// Returns etcdctl's timeout error, after printing the last connection error, such as a rejected
    /// certificate, and the reasons for referrals.
    fn timed_out(&self) -> CtlError {
        if let Some(message) = &*self.dial_error.lock().unwrap_or_else(PoisonError::into_inner) {
            eprintln!("{message}");
        }
        for (url, mode) in &*self.referrals.borrow() {
            eprintln!("{url}: {}", referral::describe(mode));
        }
        CtlError::deadline()
    }
}

/// Converts endpoints to URLs.
pub(crate) fn urls(endpoints: &[String], secure: bool) -> Vec<String> {
    let given = endpoints.iter().filter(|endpoint| !endpoint.is_empty());
    given.map(|endpoint| with_scheme(endpoint, secure)).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    #[tokio::test]
    async fn credentials_go_only_to_advertised_urls_that_keep_tls_and_prove_their_cluster() {
        let client =
            Client::new(Cli::parse_from(["ctl", "--endpoints=https://a:1", "--user=u:p", "version"]).global);
        let advertised = ["http://b:1", "https://localhost:1", "https://b:2"].map(String::from);
        let pool = client.advertised(7, &advertised).await.unwrap();
        assert_eq!((pool.urls(), pool.trusted_urls()), (advertised[2..].to_vec(), Vec::new()));
        assert!(client.advertised(7, &advertised[..2]).await.is_err());
    }
}
