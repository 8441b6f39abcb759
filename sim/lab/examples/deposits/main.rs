//! Deposits coins into an account for each copy, with compare-and-swap. No coin may be lost or counted twice.
//!
//! After an error, the program blindly repeats the deposit, which the cluster may already have applied. With `--fixed`,
//! each deposit writes a receipt in the same transaction, and a repetition looks for that receipt first.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use cairn_client::Pool;
use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use cairn_client::proto::mvccpb::KeyValue;
use tokio::time::{sleep, timeout};

const DEPOSITS: u32 = 8;
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let is_fixed = std::env::args().any(|arg| arg == "--fixed");
    let copy = std::env::var("LAB_COPY")?;
    let account = format!("accounts/{copy}");
    let urls = std::env::var("LAB_ENDPOINTS")?.split(',').map(str::to_owned).collect();
    let pool = Pool::new(Dialer::default(), urls);
    // The time keeps the receipts of a restarted copy apart from its earlier ones.
    let started = UNIX_EPOCH.elapsed()?.as_nanos();
    for number in 1..=DEPOSITS {
        let receipt = is_fixed.then(|| format!("receipts/{copy}/{started}/{number}"));
        println!("begins deposit {number}");
        loop {
            let attempt = deposit(KvClient::new(pool.clone()), &account, receipt.as_deref());
            match timeout(TIMEOUT, attempt).await {
                Ok(Ok(())) => break,
                Ok(Err(error)) => eprintln!("retries after an error: {error}"),
                Err(_) => eprintln!("retries after a timeout"),
            }
            pool.fail_over();
            sleep(RETRY_PAUSE).await;
        }
        println!("finished deposit {number}");
    }
    Ok(())
}

/// Adds 1 to the balance, unless the receipt exists.
async fn deposit(
    mut client: KvClient<Pool>,
    account: &str,
    receipt: Option<&str>,
) -> Result<(), Box<dyn Error>> {
    loop {
        let old = read(&mut client, account).await?.unwrap_or_default();
        // The order matters: an earlier attempt that arrives after this read changes the balance, and so fails the comparison.
        if let Some(receipt) = receipt
            && read(&mut client, receipt).await?.is_some()
        {
            return Ok(());
        }
        let balance: u64 = if old.version == 0 { 0 } else { str::from_utf8(&old.value)?.parse()? };
        let is_unchanged = Compare {
            key: account.to_owned().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(old.mod_revision)),
            ..Compare::default()
        };
        let mut success = vec![put(account, (balance + 1).to_string())];
        success.extend(receipt.map(|receipt| put(receipt, String::new())));
        let request = TxnRequest { compare: vec![is_unchanged], success, failure: Vec::new() };
        if client.txn(request).await?.into_inner().succeeded {
            return Ok(());
        }
    }
}

async fn read(client: &mut KvClient<Pool>, key: &str) -> Result<Option<KeyValue>, tonic::Status> {
    let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    Ok(client.range(request).await?.into_inner().kvs.pop())
}

fn put(key: &str, value: String) -> RequestOp {
    let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(request)) }
}
