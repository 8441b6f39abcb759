//! The bucket as a running member uses it: a changed key file takes effect at once, and a request that hangs is reported.
//!
//! A hung request is not abandoned. A file system call cannot be cancelled, so each retry would block another thread.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_archive::{Bucket, Entry, Error, Result};
use cairn_bucket::{Store, StoreOptions};

/// A request counts as a failure each time that it has waited this long.
const HUNG_AFTER: Duration = Duration::from_secs(20);

pub(super) struct MemberBucket<R> {
    options: StoreOptions,
    /// The contents of the key file when it was last read, and the store with the last valid keys.
    current: RefCell<(Option<Vec<u8>>, Arc<Store>)>,
    report: R,
}

impl<R: Fn(Error)> MemberBucket<R> {
    pub(super) fn open(options: &StoreOptions, report: R) -> std::result::Result<Self, String> {
        // The file is read first, so that a change between the two steps is noticed later.
        let keys = read_keys(options);
        let current = RefCell::new((keys, Store::open(options)?.into()));
        Ok(Self { options: options.clone(), current, report })
    }

    fn store(&self) -> Arc<Store> {
        let (known, store) = &mut *self.current.borrow_mut();
        let keys = read_keys(&self.options);
        if keys.is_some() && keys != *known {
            *known = keys;
            match Store::open(&self.options) {
                Ok(reopened) => *store = reopened.into(),
                Err(error) => (self.report)(Error::Refused(format!("{error}; the earlier keys stay in use"))),
            }
        }
        store.clone()
    }

    async fn watch<T>(&self, name: &str, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        let mut waited = Duration::ZERO;
        loop {
            if let Ok(result) = tokio::time::timeout(HUNG_AFTER, &mut request).await {
                return result;
            }
            waited += HUNG_AFTER;
            (self.report)(Error::Unavailable(format!(
                "the storage has not responded for {waited:?} to a request for {name}"
            )));
        }
    }
}

impl<R: Fn(Error)> Bucket for MemberBucket<R> {
    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        self.watch(name, self.store().create(name, data)).await
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        self.watch(name, self.store().get(name)).await
    }

    async fn objects(&self, directory: &str) -> Result<Vec<Entry>> {
        self.watch(directory, self.store().objects(directory)).await
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        self.watch(directory, self.store().directories(directory)).await
    }

    /// Small batches tell a long deletion from a hung one.
    async fn delete(&self, names: &[String]) -> Result<()> {
        for batch in names.chunks(64) {
            self.watch(&batch[0], self.store().delete(batch)).await?;
        }
        Ok(())
    }
}

fn read_keys(options: &StoreOptions) -> Option<Vec<u8>> {
    // Reading a pipe would block.
    std::fs::read(options.key_file.as_ref().filter(|path| path.is_file())?).ok()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn options(directory: &Path) -> StoreOptions {
        let location = format!("file://{}/archive", directory.display()).parse().unwrap();
        fs::write(directory.join("key"), "11".repeat(32)).unwrap();
        StoreOptions { location, key_file: Some(directory.join("key")), credentials: None, ca_file: None }
    }

    #[tokio::test]
    async fn a_changed_key_file_takes_effect_and_an_invalid_one_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let options = options(directory.path());
        let errors = RefCell::new(Vec::new());
        let bucket = MemberBucket::open(&options, |error| errors.borrow_mut().push(error)).unwrap();
        fs::write(directory.path().join("key"), "22".repeat(32)).unwrap();
        let reader = Store::open(&options).unwrap();
        bucket.create("c/1", "one".into()).await.unwrap();
        fs::write(directory.path().join("key"), "33").unwrap();
        bucket.create("c/2", "two".into()).await.unwrap();
        assert_eq!(reader.get("c/1").await.unwrap(), "one");
        assert_eq!(reader.get("c/2").await.unwrap(), "two");
        assert_eq!(errors.borrow().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_request_is_reported_until_it_ends() {
        let directory = tempfile::tempdir().unwrap();
        let errors = RefCell::new(Vec::new());
        let bucket =
            MemberBucket::open(&options(directory.path()), |error| errors.borrow_mut().push(error)).unwrap();
        bucket.watch("c/1", tokio::time::sleep(HUNG_AFTER * 5 / 2)).await;
        assert_eq!(errors.borrow().len(), 2);
    }
}
