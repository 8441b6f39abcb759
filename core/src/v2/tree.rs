//! The tree of directories and keys on top of its rows: lookups, listings and single-node changes.
//!
//! **Invariant:** a node's parent exists and is a directory, and a node with a TTL has an expiry row.

use std::ops::{Bound, ControlFlow};

use super::event::{Action, Event, KeyNode, UnixNanos, ttl};
use super::rows::{self, Head, Rows, RowsMut, StoredNode};
use super::{Code, Path, V2Error};
use crate::error::Fatal;

/// Reads a key, or a directory with its children. `recursive` includes all descendants. Listings omit names
/// that start with `_`.
///
/// # Errors
/// The outer error is a storage failure. The inner error goes to the client.
pub fn get(
    rows: &dyn Rows,
    path: &Path,
    recursive: bool,
    now: UnixNanos,
) -> Result<Result<Event, V2Error>, Fatal> {
    let mut found = lookup(rows, path, now)?;
    if let Ok(event) = &mut found
        && event.node.dir
    {
        event.node.nodes = list(rows, path, recursive, now)?;
    }
    Ok(found)
}

/// Reads a key. Returns `None` for a directory, whose listing may be large.
///
/// # Errors
/// As [`get`].
pub fn get_key(
    rows: &dyn Rows,
    path: &Path,
    now: UnixNanos,
) -> Result<Option<Result<Event, V2Error>>, Fatal> {
    let found = lookup(rows, path, now)?;
    Ok(Some(found).filter(|found| !found.as_ref().is_ok_and(|event| event.node.dir)))
}

/// Returns the index of the last change.
///
/// # Errors
/// The backend failed, or a row is damaged.
pub fn index(rows: &dyn Rows) -> Result<u64, Fatal> {
    Ok(head(rows)?.index)
}

fn lookup(rows: &dyn Rows, path: &Path, now: UnixNanos) -> Result<Result<Event, V2Error>, Fatal> {
    Ok(match find(rows, path, 0)? {
        Ok(node) => {
            let node = to_key_node(path, &node, now);
            Ok(Event { action: Action::Get, node, prev_node: None, refresh: false })
        }
        // Only errors need the index, which costs another row read.
        Err(error) => Err(V2Error { index: index(rows)?, ..error }),
    })
}

pub(super) fn head(rows: &dyn Rows) -> Result<Head, Fatal> {
    Ok(rows::read(rows, &rows::head_key())?.unwrap_or_default())
}

/// Looks up a node. The error names the first path component that is missing or is not a directory.
pub(super) fn find(rows: &dyn Rows, path: &Path, index: u64) -> Result<Result<StoredNode, V2Error>, Fatal> {
    if path.is_root() {
        return Ok(Ok(StoredNode::default()));
    }
    if let Some(node) = rows::read(rows, &rows::node_key(path))? {
        return Ok(Ok(node));
    }
    for level in path.levels() {
        let code = match rows::read::<StoredNode>(rows, &rows::node_key(&level))? {
            Some(node) if node.is_dir() => continue,
            Some(_) => Code::NotDirectory,
            None => Code::KeyNotFound,
        };
        return Ok(Err(V2Error { code, cause: level.bytes(), index }));
    }
    unreachable!("the last level is the path itself, which was not found")
}

/// Converts a node to its form in a response, without children.
pub(super) fn to_key_node(path: &Path, node: &StoredNode, now: UnixNanos) -> KeyNode {
    KeyNode {
        key: path.clone(),
        value: node.value.clone(),
        dir: node.is_dir(),
        expires: node.expires,
        ttl: node.expires.map_or(0, |at| ttl(at, now)),
        nodes: Vec::new(),
        modified_index: node.modified,
        created_index: node.created,
    }
}

fn list(rows: &dyn Rows, directory: &Path, recursive: bool, now: UnixNanos) -> Result<Vec<KeyNode>, Fatal> {
    let (start, end) = rows::below(directory, 1);
    let mut nodes = Vec::new();
    rows.scan(Bound::Included(&start), Bound::Excluded(&end), &mut |key, value| {
        let path = rows::node_path(key);
        if !path.is_hidden_from(directory) {
            nodes.push(to_key_node(&path, &rows::decode(key, value)?, now));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if recursive {
        for node in nodes.iter_mut().filter(|node| node.dir) {
            node.nodes = list(rows, &node.key, recursive, now)?;
        }
    }
    Ok(nodes)
}

pub(super) fn is_empty(rows: &dyn Rows, directory: &Path) -> Result<bool, Fatal> {
    let (start, end) = rows::below(directory, 1);
    let mut empty = true;
    rows.scan(Bound::Included(&start), Bound::Excluded(&end), &mut |_, _| {
        empty = false;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(empty)
}

/// Writes a node, replacing `before`.
pub(super) fn put(rows: &mut dyn RowsMut, path: &Path, before: Option<&StoredNode>, node: &StoredNode) {
    let old = before.and_then(|before| before.expires);
    if old != node.expires {
        if let Some(at) = old {
            rows.set(rows::expiry_key(at, path), None);
        }
        if let Some(at) = node.expires {
            rows.set(rows::expiry_key(at, path), Some(bytes::Bytes::new()));
        }
    }
    let value_bytes = node.value.as_ref().map_or(0, bytes::Bytes::len);
    rows.set(rows::node_key(path), Some(rows::encode(node, value_bytes)));
}

/// Removes a node and its descendants.
pub(super) fn remove(rows: &mut dyn RowsMut, path: &Path, node: &StoredNode) -> Result<(), Fatal> {
    remove_one(rows, path, node);
    for level in 1.. {
        let (start, end) = rows::below(path, level);
        let mut found: Vec<(Path, StoredNode)> = Vec::new();
        rows.scan(Bound::Included(&start), Bound::Excluded(&end), &mut |key, value| {
            found.push((rows::node_path(key), rows::decode(key, value)?));
            Ok(ControlFlow::Continue(()))
        })?;
        for (path, node) in &found {
            remove_one(rows, path, node);
        }
        // Any deeper node would have a parent directory at this level.
        if !found.iter().any(|(_, node)| node.is_dir()) {
            break;
        }
    }
    Ok(())
}

fn remove_one(rows: &mut dyn RowsMut, path: &Path, node: &StoredNode) {
    rows.set(rows::node_key(path), None);
    if let Some(at) = node.expires {
        rows.set(rows::expiry_key(at, path), None);
    }
}
