//! `lock` and `elect`, which queue with a lease that this process keeps alive.
//!
//! The lease is revoked when the command ends. If the process is killed, the lease expires.

mod queue;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::error::is_endpoint_failure;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::v3electionpb::LeaderRequest;
use cairn_client::proto::v3electionpb::election_client::ElectionClient;
use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::codegen::Bytes;

use crate::args::Words;
use crate::client::Client;
use crate::compat::{Compat, Tool};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::lease::{RETRY_PAUSE, keep};
use crate::parse::integer;
use crate::{child, kv};

/// The TTL in seconds of an election, and of a lock without a positive `--ttl`, as in etcd's concurrency package.
const DEFAULT_TTL: i64 = 60;

/// The flags of `lock`.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// timeout for session
    #[arg(long, default_value = "10", value_parser = integer)]
    ttl: i64,
    /// The name, and the command to run while the lock is held
    #[command(flatten)]
    words: Words,
}

/// The flags of `elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    words: Words,
    /// observation mode
    #[arg(short, long)]
    listen: bool,
}

/// A lease that is renewed while [`Session::lost`] is being awaited.
struct Session {
    pool: Pool,
    lease: i64,
    ttl: Duration,
}

impl Session {
    async fn open(client: &Client, ttl: i64) -> Outcome<Self> {
        let pool = client.connect().await?;
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let granted = client.call(LeaseClient::new(pool.clone()).lease_grant(request)).await?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl).unwrap_or(1));
        Ok(Self { pool, lease: granted.id, ttl })
    }

    /// Renews the lease, and resolves when the lease is lost.
    async fn lost(&self) -> CtlError {
        match keep(&self.pool, self.lease, self.ttl, |_| Ok(())).await {
            Ok(()) => CtlError::new(EXIT_ERROR, "session expired"),
            Err(error) => error,
        }
    }

    /// Prints a key and its value.
    async fn show(&self, client: &Client, key: Bytes) -> Outcome {
        let request = pb::RangeRequest { key, ..Default::default() };
        kv::show_get(
            client,
            &client
                .call(KvClient::new(self.pool.clone()).max_decoding_message_size(usize::MAX).range(request))
                .await?,
            false,
        )
    }

    /// Revokes the lease, which releases the lock or the leadership.
    async fn close(&self, client: &Client) -> Outcome {
        let request = pb::LeaseRevokeRequest { id: self.lease };
        client.call(LeaseClient::new(self.pool.clone()).lease_revoke(request)).await.map(drop)
    }
}

/// Handlers for SIGINT and SIGTERM. Once they are installed, these signals no longer terminate the process.
pub(crate) struct Signals(Signal, Signal);

impl Signals {
    pub(crate) fn new() -> Outcome<Self> {
        Ok(Self(signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?))
    }

    pub(crate) async fn any(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

/// Returns the error for a wait that a signal has interrupted.
fn canceled() -> CtlError {
    CtlError::new(EXIT_ERROR, "context canceled")
}

/// Runs `lock`.
pub(crate) async fn lock(client: &Client, args: LockArgs) -> Outcome {
    let Some((name, command)) = args.words.args.split_first() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(CtlError::args(text));
    };
    let ttl = if args.ttl > 0 { args.ttl } else { DEFAULT_TTL };
    let session = Session::open(client, ttl).await?;
    let name = Bytes::copy_from_slice(name.as_bytes());
    let held = hold(client, &session, name, command).await;
    let closed = session.close(client).await;
    held.and(closed)
}

async fn hold(client: &Client, session: &Session, name: Bytes, command: &[OsString]) -> Outcome {
    let mut signals = Signals::new()?;
    let lock = queue::acquire(&session.pool, &name, session.lease, Bytes::new());
    let held = tokio::select! {
        held = lock => held?,
        lost = session.lost() => return Err(lost),
        () = signals.any() => return Err(canceled()),
    };
    let Some((program, arguments)) = command.split_first() else {
        session.show(client, held.key).await?;
        return tokio::select! {
            lost = session.lost() => Err(lost),
            () = signals.any() => Ok(()),
        };
    };
    // Scripts for etcdctl rely on a command without input: in a `while read` loop, the command would consume the list.
    let input = if Tool::current() == Tool::Etcdctl { Stdio::null() } else { Stdio::inherit() };
    let mut child = tokio::process::Command::new(program)
        .args(arguments)
        .stdin(input)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&held.key))
        .env("ETCD_LOCK_REV", held.revision.to_string())
        .spawn()
        .map_err(|error| CtlError::new(EXIT_ERROR, child::not_started(program, &error)))?;
    // A signal from the terminal also reaches the child process, which decides how to handle it.
    let status = tokio::select! {
        status = child.wait() => status?,
        // As with etcdctl, the child process keeps running although the lock no longer protects it.
        lost = session.lost() => {
            eprintln!("the lock was lost while the command was running ({lost})");
            child.wait().await?
        }
    };
    let code = match status.code() {
        Some(0) => return Ok(()),
        _ if !Compat::V3_5.applies() => EXIT_ERROR,
        // Go reports -1 for a process that a signal has ended.
        code => code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
    };
    Err(CtlError::new(code, child::describe(status)))
}

/// Runs `elect`.
pub(crate) async fn elect(client: &Client, args: ElectArgs) -> Outcome {
    let words = &args.words;
    match (words.args.len(), args.listen) {
        (1, true) => observe(client, words.bytes(0).into()).await,
        (1, false) => Err(CtlError::args("no proposal argument but -l not set")),
        (2, true) => Err(CtlError::args("proposal given but -l is set")),
        (2, false) => campaign(client, words.bytes(0).into(), words.bytes(1).into()).await,
        _ => Err(CtlError::args("elect takes one election name argument and an optional proposal argument")),
    }
}

/// Prints each leader once, even across failovers.
async fn observe(client: &Client, name: Bytes) -> Outcome {
    let mut signals = Signals::new()?;
    let pool = client.connect().await?;
    let follow = async {
        let mut shown = (0, 0);
        loop {
            let request = LeaderRequest { name: name.clone() };
            let mut leaders = match ElectionClient::new(pool.clone())
                .max_decoding_message_size(usize::MAX)
                .observe(request)
                .await
            {
                Ok(leaders) => Some(leaders.into_inner()),
                Err(status) if is_endpoint_failure(&status) => None,
                Err(status) => return Err(status.into()),
            };
            while let Some(Ok(Some(leader))) = match &mut leaders {
                Some(leaders) => Some(leaders.message().await),
                None => None,
            } {
                // A successor's key is newer than its predecessor's key, but may be older than the last proclamation.
                let position = leader.kv.as_ref().map_or((0, 0), |kv| (kv.create_revision, kv.mod_revision));
                if position > shown {
                    shown = position;
                    let kvs = leader.kv.into_iter().collect();
                    kv::show_get(
                        client,
                        &pb::RangeResponse { header: leader.header, kvs, ..Default::default() },
                        false,
                    )?;
                }
            }
            pool.fail_over();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        failed = follow => failed,
        () = signals.any() => Ok(()),
    }
}

async fn campaign(client: &Client, name: Bytes, value: Bytes) -> Outcome {
    let mut signals = Signals::new()?;
    let session = Session::open(client, DEFAULT_TTL).await?;
    let lead = async {
        let leader = tokio::select! {
            elected = queue::acquire(&session.pool, &name, session.lease, value) => elected?,
            () = signals.any() => return Err(canceled()),
        };
        session.show(client, leader.key).await?;
        signals.any().await;
        Ok(())
    };
    let led = tokio::select! {
        led = lead => led,
        lost = session.lost() => Err(CtlError::new(lost.code, format!("elect: {lost}"))),
    };
    let closed = session.close(client).await;
    led.and(closed)
}
