//! The KV operations of a load: the choice of keys, the requests, and the checks of their responses.

use std::ops::Range;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use cairn_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op,
};
use cairn_core::rng::Rng;
use tonic::Status;

use crate::connection::RANGE;
use crate::drive::Worker;
use crate::error::BenchError;
use crate::options::{Consistency, Kind, LoadOptions};
use crate::range_rows;
use crate::size::Size;
use crate::unary::UnaryClient;
use crate::zipf::Zipf;

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
/// Puts per transaction when keys are written in advance. etcd allows 128 operations.
pub(crate) const FILL_OPS: u64 = 100;

/// The keys of a load.
#[derive(Clone, Debug)]
pub struct Keys {
    prefix: Bytes,
    digits: usize,
    size: Size,
    count: u64,
    choice: Choice,
}

/// How a key is chosen.
#[derive(Clone, Copy, Debug)]
enum Choice {
    Sequential,
    Uniform,
    Zipf(Zipf),
}

impl Keys {
    /// Creates the key set that `options` describe.
    ///
    /// # Errors
    /// The key size is too small for the number of keys, or the Zipf exponent is out of range.
    pub fn new(options: &LoadOptions) -> Result<Self, BenchError> {
        let digits = options.key_size.min().saturating_sub(options.prefix.len());
        let needed = options.keys.saturating_sub(1).max(1).ilog10() as usize + 1;
        if options.keys == 0 || digits < needed {
            return Err(BenchError::Options(format!(
                "{} keys with the prefix {:?} need {} bytes each, not {}",
                options.keys,
                options.prefix,
                options.prefix.len() + needed,
                options.key_size
            )));
        }
        let prefix = Bytes::from(options.prefix.clone());
        let choice = match options.zipf {
            _ if options.sequential => Choice::Sequential,
            None => Choice::Uniform,
            Some(exponent) if exponent > 0.0 && exponent < 1.0 => {
                Choice::Zipf(Zipf::new(options.keys, exponent))
            }
            Some(_) => return Err(BenchError::Options("--zipf must be between 0 and 1".to_owned())),
        };
        Ok(Self { prefix, digits, size: options.key_size, count: options.keys, choice })
    }

    /// Returns key `number`.
    pub fn key(&self, number: u64) -> Bytes {
        // All clients must build the same bytes for a key, so its size depends only on its number. The
        // padding comes last and does not affect the order.
        let size = self.size.pick(&mut Rng::derive(0, &[number]));
        let mut key = BytesMut::with_capacity(size);
        key.put_slice(&self.prefix);
        key.put_slice(format!("{number:0digits$}", digits = self.digits).as_bytes());
        key.resize(size, b'.');
        key.freeze()
    }

    /// Returns the range that covers all keys. It ends at the byte after the digit 9.
    pub fn all(&self) -> (Bytes, Bytes) {
        let end = [&self.prefix[..], b":"].concat();
        (self.prefix.clone(), end.into())
    }

    /// Chooses the number of the key for an operation.
    pub fn pick(&self, rng: &mut Rng, operation: u64) -> u64 {
        match self.choice {
            Choice::Sequential => operation % self.count,
            Choice::Uniform => rng.below(self.count),
            Choice::Zipf(zipf) => zipf.pick(rng),
        }
    }
}

/// A client of the KV service.
#[derive(Debug)]
pub struct KvWorker {
    server: UnaryClient,
    kind: Kind,
    keys: Keys,
    rng: Rng,
    /// The largest value. Smaller values are prefixes of this value.
    value: Bytes,
    val_size: Size,
    /// The origin of the timestamps in a watch load's values.
    epoch: Instant,
}

impl KvWorker {
    /// Creates client `number` of a load.
    pub fn new(
        server: UnaryClient,
        kind: Kind,
        keys: Keys,
        options: &LoadOptions,
        number: u64,
        epoch: Instant,
    ) -> Self {
        let mut rng = Rng::derive(options.seed, &[number]);
        let val_size = options.val_size;
        let value = (0..val_size.max()).map(|_| rng.next_u64() as u8).collect::<Vec<u8>>().into();
        Self { server, kind, keys, rng, value, val_size, epoch }
    }

    /// Writes each key in `numbers` once.
    ///
    /// # Errors
    /// A transaction fails.
    pub async fn fill(&mut self, numbers: Range<u64>) -> Result<(), BenchError> {
        for first in numbers.clone().step_by(FILL_OPS as usize) {
            let puts = first..(first + FILL_OPS).min(numbers.end);
            let success = puts.map(|number| self.put_op(number)).collect();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            self.server.call(TXN, &txn).await.map_err(BenchError::prepare("writing the keys"))?;
        }
        Ok(())
    }

    fn put(&mut self, number: u64) -> PutRequest {
        let value = self.value.slice(..self.val_size.pick(&mut self.rng));
        PutRequest { key: self.keys.key(number), value, ..PutRequest::default() }
    }

    fn put_op(&mut self, number: u64) -> RequestOp {
        RequestOp { request: Some(request_op::Request::RequestPut(self.put(number))) }
    }

    fn range(&self, number: u64, rows: u64) -> RangeRequest {
        let mut range = RangeRequest { key: self.keys.key(number), ..RangeRequest::default() };
        if rows > 1 {
            let end = number + rows;
            // The key after the last key may need another digit and would then sort too early.
            range.range_end = if end < self.keys.count { self.keys.key(end) } else { self.keys.all().1 };
        }
        range
    }

    async fn write(&mut self, number: u64) -> Result<(), Status> {
        let put = self.put(number);
        self.server.call(PUT, &put).await.map(drop)
    }

    async fn read(&mut self, number: u64, rows: u64, consistency: Consistency) -> Result<(), Status> {
        let mut range = self.range(number, rows);
        range.serializable = consistency == Consistency::S;
        let found = self.server.call(RANGE, &range).await?;
        let found = range_rows::count(&found).ok_or_else(|| Status::internal("the response is malformed"))?;
        if found == rows { Ok(()) } else { Err(Status::not_found("keys that were written are missing")) }
    }

    /// Runs one STM transaction. The second key is read at the revision of the first read, as etcd's client
    /// does.
    async fn stm(&mut self, operation: u64) -> Result<(), Status> {
        let first = self.keys.pick(&mut self.rng, operation);
        let second = (first + 1 + self.rng.below(self.keys.count - 1)) % self.keys.count;
        loop {
            let (mut compare, mut success, mut revision) = (Vec::new(), Vec::new(), 0);
            for number in [first, second] {
                let range = RangeRequest { revision, ..self.range(number, 1) };
                let found: RangeResponse = self.server.request(RANGE, &range).await?;
                revision = found.header.map_or(0, |header| header.revision);
                let modified = found.kvs.first().map_or(0, |kv| kv.mod_revision);
                compare.push(Compare {
                    result: CompareResult::Equal.into(),
                    target: CompareTarget::Mod.into(),
                    key: self.keys.key(number),
                    target_union: Some(TargetUnion::ModRevision(modified)),
                    ..Compare::default()
                });
                success.push(self.put_op(number));
            }
            let txn = TxnRequest { compare, success, failure: Vec::new() };
            if self.succeeds(&txn).await? {
                return Ok(());
            }
        }
    }

    async fn succeeds(&self, txn: &TxnRequest) -> Result<bool, Status> {
        Ok(self.server.request::<TxnResponse>(TXN, txn).await?.succeeded)
    }

    fn txn(&mut self, operation: u64, reads: u32, writes: u32) -> TxnRequest {
        let mut success = Vec::new();
        // A transaction must not put the same key twice, so use consecutive keys.
        let first = self.keys.pick(&mut self.rng, operation);
        for put in 0..u64::from(writes) {
            success.push(self.put_op((first + put) % self.keys.count));
        }
        for _ in 0..reads {
            let number = self.keys.pick(&mut self.rng, operation);
            let range = self.range(number, 1);
            success.push(RequestOp { request: Some(request_op::Request::RequestRange(range)) });
        }
        let exists = Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Version.into(),
            key: self.keys.key(first),
            target_union: Some(TargetUnion::Version(0)),
            ..Compare::default()
        };
        TxnRequest { compare: vec![exists], success, failure: Vec::new() }
    }
}

impl Worker for KvWorker {
    async fn operate(&mut self, operation: u64) -> Result<(), Status> {
        let number = self.keys.pick(&mut self.rng, operation);
        match self.kind {
            Kind::Put | Kind::Lease { .. } | Kind::Lock | Kind::Connect | Kind::Http(_) => {
                self.write(number).await
            }
            Kind::Range { consistency, rows } => {
                let number = number.min(self.keys.count.saturating_sub(rows));
                self.read(number, rows, consistency).await
            }
            Kind::Txn { reads, writes } => {
                let txn = self.txn(operation, reads, writes);
                match self.succeeds(&txn).await? {
                    true => Ok(()),
                    false => Err(Status::failed_precondition("a comparison failed unexpectedly")),
                }
            }
            Kind::Stm => self.stm(operation).await,
            Kind::Mixed { consistency, read_percent } => {
                if self.rng.chance(read_percent, 100) {
                    self.read(number, 1, consistency).await
                } else {
                    self.write(number).await
                }
            }
            Kind::Watch { .. } => {
                let mut put = self.put(number);
                let mut value = BytesMut::from(&put.value[..]);
                let nanos = u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX);
                value[..8].copy_from_slice(&nanos.to_be_bytes());
                put.value = value.freeze();
                self.server.call(PUT, &put).await.map(drop)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_size_and_lie_in_the_range_of_all() {
        let options = LoadOptions { keys: 1000, key_size: Size::fixed(9), ..LoadOptions::default() };
        let keys = Keys::new(&options).unwrap();
        let (start, end) = keys.all();
        for number in [0, 7, 999] {
            let key = keys.key(number);
            assert_eq!(key.len(), 9);
            assert!(start <= key && key < end);
        }
        assert!(Keys::new(&LoadOptions { key_size: Size::fixed(8), ..options.clone() }).is_err());
        assert!(Keys::new(&LoadOptions { keys: 0, ..options }).is_err());
    }

    #[test]
    fn variable_size_keys_are_stable_and_ordered() {
        let key_size = "12-40".parse().unwrap();
        let keys = Keys::new(&LoadOptions { keys: 1000, key_size, ..LoadOptions::default() }).unwrap();
        let all: Vec<Bytes> = (0..1000).map(|number| keys.key(number)).collect();
        assert!(all.is_sorted());
        assert!(all.iter().all(|key| (12..=40).contains(&key.len())));
        assert!(all.iter().any(|key| key.len() != all[0].len()));
        assert_eq!(keys.key(7), all[7]);
        assert!(keys.all().0 < all[0] && all[999] < keys.all().1);
    }

    #[test]
    fn sequential_keys_wrap_and_random_keys_depend_on_the_seed() {
        let options = LoadOptions { keys: 10, ..LoadOptions::default() };
        let sequential = Keys::new(&LoadOptions { sequential: true, ..options.clone() }).unwrap();
        let mut rng = Rng::new(1);
        assert_eq!([3, 13].map(|operation| sequential.pick(&mut rng, operation)), [3, 3]);
        let random = Keys::new(&options).unwrap();
        let draw = || {
            let mut rng = Rng::new(5);
            (0..20).map(|operation| random.pick(&mut rng, operation)).collect::<Vec<_>>()
        };
        assert_eq!(draw(), draw());
        assert!(draw().iter().any(|number| *number != draw()[0]));
    }
}
