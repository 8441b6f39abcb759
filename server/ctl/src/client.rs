//! What a command needs of its flags: the format of its output, and connections on demand.
//!
//! Nothing of it is looked at before the first connection, so that wrong arguments are reported first, as etcdctl does.
//! A command for one endpoint connects to that one only; every other one fails over, see `failover`.

use std::future::Future;
use std::sync::{Arc, Mutex};

use cairn_client::dial::with_scheme;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use crate::cli::Global;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::failover::{Connection, Dial};
use crate::output::Format;

/// A client of a cluster. Clones share what has been found out.
#[derive(Clone)]
pub(crate) struct Client {
    /// The global flags.
    pub(crate) global: Global,
    /// The output format; an unknown one is refused by the first connection.
    pub(crate) format: Format,
    prepared: Arc<OnceCell<Prepared>>,
}

struct Prepared {
    dial: Dial,
    endpoints: Vec<String>,
}

impl Client {
    /// A client for these flags.
    pub(crate) fn new(global: Global) -> Self {
        let format = Format::named(&global.write_out).unwrap_or(Format::Simple);
        Self { global, format, prepared: Arc::default() }
    }

    /// Looks at the flags, in the order in which etcdctl complains about them.
    async fn prepared(&self) -> Outcome<&Prepared> {
        self.prepared.get_or_try_init(|| self.prepare()).await
    }

    async fn prepare(&self) -> Outcome<Prepared> {
        let global = &self.global;
        global.environment.tell()?;
        if global.debug {
            global.tell();
        }
        let endpoints = self.discover().await?;
        global.environment.refuse_empty_files()?;
        let dialer = global.tls.dialer()?;
        let credentials = global.login.credentials()?;
        Format::named(&global.write_out)?;
        let dial = Dial {
            dialer,
            dial_timeout: global.dial_timeout,
            keepalive_time: global.keepalive_time,
            keepalive_timeout: global.keepalive_timeout,
            credentials,
            debug: global.debug,
            refused: Arc::new(Mutex::default()),
        };
        Ok(Prepared { dial, endpoints })
    }

    /// The endpoints of `--discovery-srv`, else those of `--endpoints`.
    async fn discover(&self) -> Outcome<Vec<String>> {
        let found = self.global.discovery.find().await.map_err(|error| CtlError::new(EXIT_ERROR, error))?;
        if !found.is_empty() {
            return Ok(found);
        }
        Ok(self.global.endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect())
    }

    /// Refuses wrong global flags before a connection does.
    pub(crate) async fn check(&self) -> Outcome {
        self.prepared().await.map(drop)
    }

    /// The endpoints that the command is for.
    pub(crate) async fn endpoints(&self) -> Outcome<&[String]> {
        Ok(&self.prepared().await?.endpoints)
    }

    /// When a command that starts now must be over.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.global.command_timeout
    }

    /// A connection to the cluster.
    pub(crate) async fn connect(&self) -> Outcome<Connection> {
        self.check().await?;
        if self.global.command_timeout.is_zero() {
            return Err(CtlError::deadline());
        }
        let deadline = self.deadline();
        self.connect_to(self.endpoints().await?, Some(deadline)).await
    }

    /// A connection to one endpoint.
    pub(crate) async fn connect_one(&self, endpoint: &str) -> Outcome<Connection> {
        self.connect_to(&[endpoint.to_owned()], Some(self.deadline())).await
    }

    /// A connection to any of `endpoints`; without a deadline the attempts never end.
    pub(crate) async fn connect_to(
        &self,
        endpoints: &[String],
        deadline: Option<Instant>,
    ) -> Outcome<Connection> {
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
        let opened = Connection::open(prepared.dial.clone(), urls);
        match deadline {
            None => opened.await,
            Some(deadline) => timeout_at(deadline, opened).await.unwrap_or_else(|_| Err(self.timed_out())),
        }
    }

    /// Waits for a call, at most as long as a command may take.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<T> {
        match timeout_at(self.deadline(), call).await {
            Ok(reply) => Ok(reply?.into_inner()),
            Err(_) => Err(self.timed_out()),
        }
    }

    /// etcdctl's error, and beside it what that does not say: what is wrong with a certificate, for instance.
    fn timed_out(&self) -> CtlError {
        let refused = self.prepared.get().and_then(|prepared| prepared.dial.refused.lock().ok());
        if let Some(refused) = refused.filter(|refused| !refused.is_empty()) {
            eprintln!("{refused}");
        }
        CtlError::deadline()
    }
}

/// The endpoints as URLs.
pub(crate) fn urls(endpoints: &[String], secure: bool) -> Vec<String> {
    let given = endpoints.iter().filter(|endpoint| !endpoint.is_empty());
    given.map(|endpoint| with_scheme(endpoint, secure)).collect()
}
