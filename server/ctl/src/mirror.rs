//! `make-mirror`: copies the keys under a prefix to another cluster, and then every change.
//!
//! The initial copy reads a single revision, and the watch starts at the next revision, so no change is lost
//! or duplicated. The changes of one revision become one transaction at the destination. All writes are
//! idempotent, so a write whose response was lost is sent again.

use std::cell::Cell;
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::mvccpb::event::EventType;
use cairn_core::error::Error;
use cairn_core::types::prefix_end;
use clap::Args;
use tonic::codegen::Bytes;

use crate::args::{Global, Tls, Words};
use crate::bulk;
use crate::client::Client;
use crate::compat::{Compat, SINCE_3_5, SINCE_3_6};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::login::Login;
use crate::output;
use crate::parse::integer;
use crate::watch::ResumingWatcher;

/// The number of keys per range request.
const PAGE_KEYS: i64 = 1000;
/// The interval between lines that show the number of copied changes.
const REPORT_PERIOD: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The flags of `make-mirror`.
#[derive(Args)]
pub(crate) struct MirrorArgs {
    #[command(flatten)]
    words: Words,
    /// Key-value prefix to mirror
    #[arg(long, default_value = "")]
    prefix: String,
    /// destination prefix to mirror a prefix to a different prefix in the destination cluster
    #[arg(long, default_value = "")]
    dest_prefix: String,
    /// mirror key-values to the root of the destination cluster
    #[arg(long)]
    no_dest_prefix: bool,
    /// Identify secure client using this TLS certificate file for the destination cluster
    #[arg(long, default_value = "")]
    dest_cert: String,
    /// Identify secure client using this TLS key file
    #[arg(long, default_value = "")]
    dest_key: String,
    /// Verify certificates of TLS enabled secure servers using this CA bundle
    #[arg(long, default_value = "")]
    dest_cacert: String,
    /// Disable transport security for client connections
    #[arg(long, default_value = "true")]
    dest_insecure_transport: bool,
    /// Destination username[:password] for authentication (prompt if password is not supplied)
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help")]
    #[arg(long, default_value = "", display_order = SINCE_3_5)]
    dest_user: String,
    /// Destination password for authentication
    #[arg(long, default_value = "", display_order = SINCE_3_5)]
    dest_password: String,
    /// Kv revision to start to mirror
    #[arg(long, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    rev: i64,
    /// Maximum number of operations permitted in a transaction during syncing updates
    #[arg(long, default_value = "128", value_parser = clap::value_parser!(u32).range(1..), display_order = SINCE_3_6)]
    max_txn_ops: u32,
}

impl std::fmt::Debug for MirrorArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MirrorArgs").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

/// Runs `make-mirror`, which returns only on an error.
pub(crate) async fn run(client: &Client, args: &MirrorArgs) -> Outcome {
    if args.words.args.len() != 1 {
        return Err(CtlError::args("make-mirror takes one destination argument"));
    }
    if args.no_dest_prefix && !args.dest_prefix.is_empty() {
        return Err(CtlError::args(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    let target = Client::new(Global {
        endpoints: args.words.text(0).split(',').map(str::to_owned).collect(),
        tls: Tls {
            cacert: args.dest_cacert.clone(),
            cert: args.dest_cert.clone(),
            key: args.dest_key.clone(),
            insecure_skip_tls_verify: false,
            insecure_transport: args.dest_insecure_transport,
        },
        login: Login::of(&args.dest_user, &args.dest_password),
        ..client.global.without_cluster()
    });
    let into = match (args.no_dest_prefix, args.dest_prefix.as_str()) {
        (true, _) => "",
        (false, "") => &args.prefix,
        (false, prefix) => prefix,
    };
    let mirror = Mirror {
        source: client.connect().await?,
        target: target.connect().await?,
        prefix: args.prefix.as_bytes(),
        into: into.as_bytes(),
        operations_max: args.max_txn_ops as usize,
        copied: Cell::new(0),
    };
    let copy = async {
        // etcdctl treats revision 1 like no revision, so it works after a compaction too.
        let revision = if args.rev > i64::from(Compat::V3_6.applies()) {
            args.rev
        } else {
            mirror.copy_state().await? + 1
        };
        mirror.follow(revision).await
    };
    tokio::pin!(copy);
    loop {
        tokio::select! {
            failed = &mut copy => return failed,
            () = tokio::time::sleep(REPORT_PERIOD) => output::print_line(&mirror.copied.get().to_string())?,
        }
    }
}

struct Mirror<'a> {
    source: Pool,
    target: Pool,
    prefix: &'a [u8],
    /// The destination prefix, which replaces `prefix`.
    into: &'a [u8],
    operations_max: usize,
    copied: Cell<u64>,
}

impl Mirror<'_> {
    /// Returns the range of the mirrored keys.
    fn range(&self) -> (Bytes, Bytes) {
        match self.prefix {
            [] => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
            prefix => (Bytes::copy_from_slice(prefix), prefix_end(prefix).into()),
        }
    }

    fn renamed(&self, key: &[u8]) -> Bytes {
        [self.into, key.strip_prefix(self.prefix).unwrap_or(key)].concat().into()
    }

    /// Copies the current keys, and returns the revision at which they were read.
    async fn copy_state(&self) -> Outcome<i64> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..Default::default()
            };
            let range = |pool| async {
                KvClient::new(pool).max_decoding_message_size(usize::MAX).range(request.clone()).await
            };
            let page = self.source.retry_idempotent(RETRY_PAUSE, bulk::is_transient, range).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            for kv in page.kvs {
                self.write(vec![put(self.renamed(&kv.key), kv.value)]).await?;
            }
            match last.filter(|_| page.more) {
                Some(last) => key = [&last[..], &[0]].concat().into(),
                None => return Ok(revision),
            }
        }
    }

    /// Copies every change starting at `revision`.
    async fn follow(&self, revision: i64) -> Outcome {
        let (key, range_end) = self.range();
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision: revision, ..Default::default() };
        let mut changes = ResumingWatcher::new(self.source.clone(), create);
        loop {
            let response = changes.next().await?;
            if response.canceled {
                let reason = match response.compact_revision {
                    0 => response.cancel_reason,
                    _ => Error::Compacted.to_string(),
                };
                return Err(CtlError::new(EXIT_ERROR, reason));
            }
            let mut at = 0;
            let mut operations = Vec::new();
            for event in response.events {
                let deleted = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                if kv.mod_revision != at || operations.len() == self.operations_max {
                    self.write(std::mem::take(&mut operations)).await?;
                }
                at = kv.mod_revision;
                let key = self.renamed(&kv.key);
                operations.push(if deleted { delete(key) } else { put(key, kv.value) });
            }
            self.write(operations).await?;
        }
    }

    async fn write(&self, success: Vec<pb::RequestOp>) -> Outcome {
        if success.is_empty() {
            return Ok(());
        }
        let written = success.len() as u64;
        let request = pb::TxnRequest { success, ..Default::default() };
        let txn = |pool| async { KvClient::new(pool).txn(request.clone()).await };
        self.target.retry_idempotent(RETRY_PAUSE, bulk::is_transient, txn).await?;
        self.copied.set(self.copied.get() + written);
        Ok(())
    }
}

fn put(key: Bytes, value: Bytes) -> pb::RequestOp {
    let put = pb::PutRequest { key, value, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestPut(put)) }
}

fn delete(key: Bytes) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest { key, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}
