//! The health probes `/health`, `/livez` and `/readyz`.
//!
//! `/health` and the read checks perform a real read, so "healthy" means that a client's request would
//! succeed. As in etcd, a probe waits for a fault to end, so the caller's timeout decides which faults count.
//!
//! To add a check, add a row to `READYZ` or `LIVEZ`; its route and its metrics follow from the row.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use cairn_core::api::AlarmKind;
use cairn_core::error::Error;
use cairn_core::node::condition::{Limit, Need, Verdict};
use cairn_core::referral::ALTERNATIVE_HEADER;
use http::{HeaderMap, Method, StatusCode};
use tokio::time::{Instant, timeout_at};

use crate::admit::{Admission, Policy};
use crate::dispatch::handle::MemberStatus;
use crate::http_response::{TEXT, not_found, plain_text, reject_method, respond};
use crate::routes::{Port, RouteTable};

const LIVEZ: Probe = Probe { name: "livez", checks: &[("serializable_read", Test::SerializableRead)] };

const READYZ: Probe = Probe {
    name: "readyz",
    checks: &[
        ("data_corruption", Test::Status(is_corrupt, "alarm activated: CORRUPT")),
        ("serializable_read", Test::SerializableRead),
        ("linearizable_read", Test::LinearizableRead),
        (
            "non_learner",
            Test::Status(|status| status.is_limited(Limit::Learner), "not supported for learner"),
        ),
    ],
};

/// The result of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthCheck {
    /// `/health` as a whole.
    Health {
        /// Whether the member is healthy.
        healthy: bool,
    },
    /// One check of `/livez` or `/readyz`.
    Named {
        /// `livez` or `readyz`.
        kind: &'static str,
        /// The name of the check.
        name: &'static str,
        /// Whether the check passed.
        healthy: bool,
    },
}

/// The dependencies of the probes.
pub(super) struct Probes {
    pub(super) admission: Admission,
    pub(super) on_result: Arc<dyn Fn(HealthCheck) + Send + Sync>,
    /// The timeout of one read.
    pub(super) timeout: Duration,
}

/// A route that runs named checks.
#[derive(Clone, Copy)]
struct Probe {
    name: &'static str,
    checks: &'static [Check],
}

/// A check's name and its test.
type Check = (&'static str, Test);

#[derive(Clone, Copy)]
enum Test {
    SerializableRead,
    LinearizableRead,
    /// Fails with the given reason if the function returns true.
    Status(fn(&MemberStatus) -> bool, &'static str),
}

type Pairs = Query<Vec<(String, String)>>;

/// Registers the probes on the client and metrics ports.
pub(super) fn register(table: &mut RouteTable, probes: Probes) {
    let probes = Arc::new(probes);
    let mut add =
        |path: &str, handler: MethodRouter| table.http(path, Policy::Public, Port::MONITORING, handler);
    add("/health", any(health).with_state(probes.clone()));
    for probe in [LIVEZ, READYZ] {
        add(&format!("/{}", probe.name), any(all_checks).with_state((probes.clone(), probe)));
        add(&format!("/{}/{{check}}", probe.name), any(one_check).with_state((probes.clone(), probe)));
    }
}

async fn health(State(probes): State<Arc<Probes>>, method: Method, pairs: Pairs) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let serializable = query_values(&pairs, "serializable").next() == Some("true");
    let excluded: Vec<&str> = query_values(&pairs, "exclude").collect();
    let result = probes.health(serializable, &excluded).await;
    (probes.on_result)(HealthCheck::Health { healthy: result.is_ok() });
    let Err(reason) = result else {
        return respond(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#);
    };
    let output = format!(r#"{{"health":"false","reason":{}}}"#, serde_json::Value::from(reason));
    tracing::warn!(output, "status-code" = 503, "/health error");
    plain_text(StatusCode::SERVICE_UNAVAILABLE, &output)
}

async fn all_checks(
    State((probes, probe)): State<(Arc<Probes>, Probe)>,
    method: Method,
    headers: HeaderMap,
    pairs: Pairs,
) -> Response {
    // Cairn's gateway chooses among several members, and does not want to wait for one.
    if headers.contains_key(ALTERNATIVE_HEADER)
        && probe.name == READYZ.name
        && let Some(error) = probes.admission.with_status(MemberStatus::referral_error)
    {
        return plain_text(StatusCode::SERVICE_UNAVAILABLE, &error.to_string());
    }
    let is_excluded = |name| query_values(&pairs, "exclude").any(|excluded| excluded == name);
    let checks: Vec<Check> = probe.checks.iter().filter(|(name, _)| !is_excluded(*name)).copied().collect();
    probes.run(probe.name, &checks, &method, &pairs).await
}

async fn one_check(
    State((probes, probe)): State<(Arc<Probes>, Probe)>,
    Path(name): Path<String>,
    method: Method,
    pairs: Pairs,
) -> Response {
    match probe.checks.iter().find(|(known, _)| *known == name) {
        Some(check) => probes.run(probe.name, &[*check], &method, &pairs).await,
        None => not_found().await,
    }
}

impl Probes {
    /// Checks the member as `/health` does. An error has etcd's reason.
    async fn health(&self, serializable: bool, excluded: &[&str]) -> Result<(), String> {
        let status = self.admission.status().borrow().clone();
        if let Some(error) = status.stop_error() {
            // Liveness probes use the serializable check.
            return if serializable { Ok(()) } else { Err(error.to_string()) };
        }
        // A member that starts on a damaged database opens its ports before it has applied its alarm.
        let imminent = status.is_limited(Limit::ReadOnly).then(|| "CORRUPT".to_owned());
        let mut alarms = status.alarms.iter().map(|alarm| alarm.alarm.name()).chain(imminent);
        if let Some(name) = alarms.find(|name| !excluded.contains(&name.as_str())) {
            tracing::warn!(alarm = name, "serving /health false due to an alarm");
            return Err(format!("ALARM {name}"));
        }
        if status.leader.is_none() && !serializable {
            tracing::warn!("serving /health false; no leader");
            return Err("RAFT NO LEADER".to_owned());
        }
        let result =
            if serializable { self.read_locally().await } else { self.read_unless(Verdict::fault).await };
        result.map_err(|error| {
            tracing::warn!(error, "serving /health false; Range fails");
            format!("RANGE ERROR:{error}")
        })
    }

    /// Runs `checks` and reports the results in etcd's format.
    async fn run(&self, kind: &'static str, checks: &[Check], method: &Method, pairs: &Pairs) -> Response {
        if let Some(refusal) = reject_method(method, "GET") {
            return refusal;
        }
        let (mut lines, mut failed) = (String::new(), false);
        for &(name, test) in checks {
            let stop = self.admission.with_status(MemberStatus::stop_error);
            let result = match (stop, test) {
                // A restart does not help, and the cluster needs this member's vote.
                (Some(_), _) if kind == LIVEZ.name => Ok(()),
                (Some(error), _) => Err(error.to_string()),
                (None, Test::SerializableRead) if let Some(error) = self.repair_error(kind) => {
                    Err(error.to_string())
                }
                (None, Test::SerializableRead) => self.read_locally().await,
                (None, Test::LinearizableRead) => self.read_unless(Verdict::unreadiness).await,
                (None, Test::Status(fails, reason)) if fails(&self.admission.status().borrow()) => {
                    Err(reason.to_owned())
                }
                (None, Test::Status(..)) => Ok(()),
            };
            (self.on_result)(HealthCheck::Named { kind, name, healthy: result.is_ok() });
            failed |= result.is_err();
            lines += &match result {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(reason) => format!("[-]{name} failed: {reason}\n"),
            };
        }
        if failed {
            tracing::warn!(
                path = format!("/{kind}"),
                reason = lines,
                "status-code" = 503,
                "Health check error"
            );
            return plain_text(StatusCode::SERVICE_UNAVAILABLE, &lines);
        }
        if query_values(pairs, "verbose").next().is_none() {
            lines.clear();
        }
        plain_text(StatusCode::OK, &(lines + "ok"))
    }

    /// Returns the error of a member whose database is under repair. `/livez` ignores it, because a failure causes a restart.
    fn repair_error(&self, kind: &str) -> Option<Error> {
        let referral = self.admission.with_status(|status| status.verdict().referral_of(Need::LocalRead))?;
        (kind != LIVEZ.name && referral.stops_etcd).then(|| referral.error())
    }

    fn lacks_data(&self) -> bool {
        self.admission.with_status(|status| status.is_limited(Limit::NoData))
    }

    async fn read_locally(&self) -> Result<(), String> {
        self.read(true, Instant::now() + self.timeout).await
    }

    /// Waits until `fault` names no reason, and then performs a linearizable read. A fault that lasts is the error.
    async fn read_unless(&self, fault: fn(Verdict) -> Option<String>) -> Result<(), String> {
        let deadline = Instant::now() + self.timeout;
        let mut status = self.admission.status();
        // Before the switch, a migration target is live but not ready.
        if status.borrow().is_limited(Limit::Migration) {
            return Err(Error::Migrating.to_string());
        }
        let is_decided =
            |status: &MemberStatus| fault(status.verdict()).is_none() || status.verdict().stops_etcd();
        // However the wait ends, the current status decides.
        drop(timeout_at(deadline, status.wait_for(is_decided)).await);
        if let Some(reason) = fault(self.admission.with_status(MemberStatus::verdict)) {
            return Err(reason);
        }
        self.read(false, deadline).await
    }

    /// Reads one key, which need not exist. The read bypasses permission checks, so it works with
    /// authentication on.
    async fn read(&self, serializable: bool, deadline: Instant) -> Result<(), String> {
        match timeout_at(deadline, self.admission.probe(serializable, self.timeout)).await {
            // A restart would only begin the repair again. A read can show a stop before the status does.
            Ok(Err(Error::Repairing | Error::Diverged(_))) if serializable => Ok(()),
            Ok(Err(Error::Corrupt)) if serializable && self.lacks_data() => Ok(()),
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("context deadline exceeded".to_owned()),
        }
    }
}

fn is_corrupt(status: &MemberStatus) -> bool {
    status.alarms.iter().any(|alarm| alarm.alarm == AlarmKind::Corrupt)
}

fn query_values<'a>(pairs: &'a Pairs, name: &'a str) -> impl Iterator<Item = &'a str> {
    pairs.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
}
