//! A thread that needs many scattered blocks does not wait for them one after another.

use std::collections::BTreeSet;

use super::*;
use crate::api::{PutRequest, RangeRequest};
use crate::mvcc::{RangeOutcome, Store};

const KEYS: usize = 2_000;
/// Each test uses the keys of one of these many groups, which are far apart in the history.
const GROUPS: usize = 10;

/// A device that finishes all requested reads while a thread waits for one of them.
#[derive(Debug, Default)]
struct Device {
    cached: BTreeSet<u64>,
    requested: BTreeSet<u64>,
    waits: usize,
}

#[derive(Debug)]
struct SlowFile(MemFile, Arc<Mutex<Device>>);

impl DiskFile for SlowFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let Device { cached, requested, waits } = &mut *lock(&self.1);
        if cached.insert(offset) {
            cached.append(requested);
            *waits += 1;
        }
        self.0.read_at(offset, buf)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        let mut device = lock(&self.1);
        device.requested.insert(offset);
        device.cached.contains(&offset).then(|| self.0.read_at(offset, buf)).transpose()
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.0.write_all_at(offset, buf)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

fn value(number: usize) -> Bytes {
    format!("{number:3000}").into()
}

/// Returns a database with one leaf for each value, none of which has been read.
fn cold_database() -> (Arc<TreeBackend>, Arc<Mutex<Device>>) {
    let device = Arc::<Mutex<Device>>::default();
    let file = SlowFile(create(&MemDisk::new()), device.clone());
    let backend = Arc::new(TreeBackend::open(file, options(8 << 20)).unwrap());
    let mut store = Store::open(backend.clone()).unwrap();
    for number in 0..KEYS {
        let key = format!("{}/{number:04}", number % GROUPS).into();
        let put = PutRequest { key, value: value(number), ..PutRequest::default() };
        store.put(&put, &|_| true).unwrap().result.unwrap();
    }
    backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
    (backend, device)
}

fn assert_overlap(device: &Mutex<Device>) {
    let Device { cached, waits, .. } = &*lock(device);
    assert!(cached.len() >= KEYS / GROUPS, "only {} blocks were read", cached.len());
    assert!(*waits * 10 < cached.len(), "{waits} waits for {} blocks", cached.len());
}

#[test]
fn a_list_waits_for_many_values_at_once() {
    let (backend, device) = cold_database();
    let request = RangeRequest { key: "0".into(), range_end: "1".into(), ..RangeRequest::default() };
    let outcome = Store::open(backend).unwrap().view().range(&request, None).unwrap();
    let Ok(RangeOutcome::Done(response)) = outcome else { panic!("{outcome:?}") };
    assert!(response.kvs.into_iter().map(|kv| kv.value).eq((0..KEYS).step_by(GROUPS).map(value)));
    assert_overlap(&device);
}

#[test]
fn a_commit_waits_for_many_leaves_at_once() {
    let mut expected = read_all(&*cold_database().0.view().unwrap()).unwrap();
    let history = expected.keys().filter(|(table, _)| *table == Table::History);
    let changes = history.step_by(GROUPS).map(|(table, key)| (*table, key.clone(), None)).collect();
    let batch = Batch { changes };
    change(&mut expected, &batch);

    let (backend, device) = cold_database();
    backend.commit(&batch).unwrap();
    assert_overlap(&device);
    assert!(read_all(&*backend.view().unwrap()).unwrap() == expected);
}
