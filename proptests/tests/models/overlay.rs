//! The overlay of unflushed rows against a map. Reads must not depend on when rows are flushed.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::overlay::{Flush, Overlay, OverlayView};
use cairn_core::backend::{Backend, Table};
use cairn_proptests::{check, config, operations};
use proptest::prelude::*;

const TABLE: Table = Table::Index;

#[derive(Clone, Debug)]
enum Op {
    Put(Bytes),
    Delete(Bytes),
    Get(Bytes),
    Range(Bytes, Bytes),
    StartFlush,
    FinishFlush,
    /// Keeps a view, which must still show the same rows at the end.
    KeepView,
}

fn op() -> impl Strategy<Value = Op> {
    let key = || (0..30).prop_map(|number| Bytes::from(format!("{number:02}")));
    prop_oneof![
        12 => key().prop_map(Op::Put),
        5 => key().prop_map(Op::Delete),
        10 => key().prop_map(Op::Get),
        10 => (key(), key()).prop_map(|(start, end)| Op::Range(start, end)),
        1 => Just(Op::StartFlush),
        1 => Just(Op::FinishFlush),
        1 => Just(Op::KeepView),
    ]
}

/// Returns the rows in a range, and checks that a scan visits the same rows until it is stopped.
fn rows(view: &OverlayView, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Vec<(Bytes, Bytes)> {
    let rows: Vec<_> = view.range(TABLE, start, end).unwrap().map(Result::unwrap).collect();
    for limit in [1, 3, usize::MAX] {
        let mut visited = Vec::new();
        let visit = |key: &[u8], value: &[u8]| {
            visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(if visited.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        };
        view.scan(TABLE, start, end, visit).unwrap();
        assert_eq!(visited, rows[..rows.len().min(limit)]);
    }
    rows
}

#[test]
fn reads_do_not_depend_on_flushes() {
    check(config(200), operations(op(), 200..=600), |ops| {
        let backend = MemBackend::new();
        let mut overlay = Overlay::new(&backend).unwrap();
        let mut model = BTreeMap::new();
        let mut in_flight = None;
        let mut kept = Vec::new();
        for (step, op) in ops.into_iter().enumerate() {
            match op {
                Op::Put(key) => {
                    let value = Bytes::from(step.to_string());
                    model.insert(key.clone(), value.clone());
                    overlay.set(TABLE, key, Some(value));
                }
                Op::Delete(key) => {
                    model.remove(&key);
                    overlay.set(TABLE, key, None);
                }
                Op::Get(key) => {
                    assert_eq!(overlay.view().get(TABLE, &key).unwrap().as_ref(), model.get(&key))
                }
                Op::Range(start, end) => {
                    let mut expected = model.clone();
                    expected.retain(|key, _| (&start..&end).contains(&key));
                    let found = rows(overlay.view(), Bound::Included(&start), Bound::Excluded(&end));
                    assert_eq!(found, Vec::from_iter(expected));
                }
                Op::StartFlush => in_flight = overlay.take_flush().map(Flush::into_batch).or(in_flight),
                Op::FinishFlush => {
                    if let Some(batch) = in_flight.take() {
                        backend.commit(&batch).unwrap();
                        overlay.finish_flush(&backend).unwrap();
                    }
                }
                Op::KeepView => kept.push((overlay.view().clone(), model.clone())),
            }
        }
        kept.push((overlay.view().clone(), model));
        for (view, model) in kept {
            assert_eq!(rows(&view, Bound::Unbounded, Bound::Unbounded), Vec::from_iter(model));
        }
    });
}
