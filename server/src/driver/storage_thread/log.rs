//! Logs compactions and defragmentations with etcd's messages and fields, which support scripts read.

use std::path::Path;
use std::time::Duration;

use cairn_core::backend::Size;
use cairn_core::go::{format_duration, format_size};

pub(super) fn compacted(revision: i64, keys: u64, size: Size, took: Duration) {
    tracing::info!(
        "compact-revision" = revision,
        "took" = format_duration(took),
        "number-of-keys-compacted" = keys,
        "current-db-size-bytes" = size.total,
        "current-db-size" = format_size(size.total),
        "current-db-size-in-use-bytes" = size.in_use,
        "current-db-size-in-use" = format_size(size.in_use),
        "finished scheduled compaction"
    );
}

pub(super) fn defragmenting(path: &Path, size: Size) {
    tracing::info!(
        "path" = %path.display(),
        "current-db-size-bytes" = size.total,
        "current-db-size" = format_size(size.total),
        "current-db-size-in-use-bytes" = size.in_use,
        "current-db-size-in-use" = format_size(size.in_use),
        "defragmenting"
    );
}

pub(super) fn defragmented(path: &Path, before: Size, size: Size, took: Duration) {
    tracing::info!(
        "path" = %path.display(),
        "current-db-size-bytes-diff" = size.total.cast_signed() - before.total.cast_signed(),
        "current-db-size-in-use-bytes-diff" = size.in_use.cast_signed() - before.in_use.cast_signed(),
        "current-db-size-bytes" = size.total,
        "current-db-size" = format_size(size.total),
        "current-db-size-in-use-bytes" = size.in_use,
        "current-db-size-in-use" = format_size(size.in_use),
        "took" = format_duration(took),
        "finished defragmenting directory"
    );
}
