//! Lists objects in pages as Kubernetes does: the first page determines the revision of all further pages.
//!
//! Invariant: a list succeeds only if it returns each object once and in order, and each page has the exact `count`.

use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::{RangeRequest, RangeResponse};
use cairn_harness::client::{self, text};

use super::objects::{Class, Objects};
use crate::connection::RANGE;
use crate::error::BenchError;
use crate::unary::UnaryClient;

/// The page size of Kubernetes' clients.
const PAGE_ROWS: i64 = 500;
/// The page size when only the revisions are needed.
const KEY_PAGE_ROWS: i64 = 50_000;

/// Lists the `keys` small objects at `revision`, or at the current revision if it is 0, and returns the duration.
pub(crate) async fn list(member: &UnaryClient, keys: usize, revision: i64) -> Result<Duration, BenchError> {
    let started = Instant::now();
    let first = RangeRequest { limit: PAGE_ROWS, revision, ..RangeRequest::default() };
    read_pages(member, Class::Small, keys, first, |_| ()).await?;
    Ok(started.elapsed())
}

/// Reads the revisions of the objects that an earlier load has written.
pub(super) async fn read_objects(member: &UnaryClient, keys: usize) -> Result<Objects, BenchError> {
    let mut objects = Objects::default();
    for (class, known) in Class::ALL.into_iter().zip(&mut objects.0) {
        let first = RangeRequest { limit: KEY_PAGE_ROWS, keys_only: true, ..RangeRequest::default() };
        read_pages(member, class, keys, first, |revision| known.revisions.push(revision.into())).await?;
    }
    Ok(objects)
}

/// Passes each object's `mod_revision` to `visit`.
async fn read_pages(
    member: &UnaryClient,
    class: Class,
    keys: usize,
    mut request: RangeRequest,
    mut visit: impl FnMut(i64),
) -> Result<(), BenchError> {
    let wrong = |text: String| Err(BenchError::Failed(format!("a list of {keys} keys {text}")));
    (request.key, request.range_end) = class.range();
    let value_bytes = if request.keys_only { 0 } else { class.value_bytes() };
    let mut listed = 0;
    loop {
        let page: RangeResponse =
            member.request(RANGE, &request).await.map_err(BenchError::prepare("a list"))?;
        if request.revision == 0 {
            request.revision = client::revision(&page.header);
        }
        if listed as i64 + page.count != keys as i64 {
            return wrong(format!("has the count {} after {listed} keys", page.count));
        }
        for kv in &page.kvs {
            let expected = class.number(&kv.key) == Some(listed) && kv.value.len() == value_bytes;
            if !expected || kv.mod_revision > request.revision {
                return wrong(format!("has a wrong row {listed}: {} at {}", text(&kv.key), kv.mod_revision));
            }
            visit(kv.mod_revision);
            listed += 1;
        }
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
            _ if listed == keys => return Ok(()),
            _ => return wrong(format!("ends after {listed} keys")),
        }
    }
}
