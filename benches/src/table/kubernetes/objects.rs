//! The Kubernetes objects of the load, and their patches.

use std::time::SystemTime;

use cairn_client::date::{Precision, rfc3339};
use cairn_core::rng::Rng;
use serde_json::{Value, json};

pub(super) const NAMESPACES: u64 = 30;

/// Returns the namespace of a pod or an event.
pub(super) fn namespace_of(number: u64) -> String {
    format!("space-{}", number % NAMESPACES)
}

pub(super) fn namespace(number: u64) -> Value {
    json!({ "metadata": { "name": namespace_of(number) } })
}

pub(super) fn node(number: u64) -> Value {
    let image = |index: u64| {
        let name = format!("localhost/app-{index}");
        let names = [format!("{name}@sha256:{}", noise(index, 64)), format!("{name}:1")];
        json!({ "names": names, "sizeBytes": 100_000_000 + index })
    };
    let images: Value = (0..20).map(image).collect();
    let room = json!({ "cpu": "16", "memory": "64Gi", "pods": "110" });
    json!({
        "metadata": { "name": format!("node-{number}"), "labels": { "zone": format!("z{}", number % 3) } },
        "status": { "capacity": room, "allocatable": room, "conditions": conditions(), "images": images },
    })
}

pub(super) fn node_status() -> Value {
    json!({ "status": { "conditions": conditions() } })
}

pub(super) fn lease(node: u64) -> Value {
    let name = format!("node-{node}");
    json!({
        "metadata": { "name": name },
        "spec": { "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now(Precision::Micros) },
    })
}

pub(super) fn renewal() -> Value {
    json!({ "spec": { "renewTime": now(Precision::Micros) } })
}

pub(super) fn pod(number: u64, node: u64) -> Value {
    let setting =
        |index| json!({ "name": format!("SETTING_{index}"), "value": noise(number * 12 + index, 40) });
    let container = json!({
        "name": "app",
        "image": "localhost/app:1",
        "resources": { "requests": { "cpu": "100m", "memory": "128Mi" } },
        "env": (0..12).map(setting).collect::<Value>(),
    });
    json!({
        "metadata": { "name": format!("pod-{number}"), "labels": { "app": format!("app-{}", number % 100) } },
        "spec": { "nodeName": format!("node-{node}"), "containers": [container] },
    })
}

pub(super) fn pod_status(probe: u64) -> Value {
    let ready = json!({ "type": "Ready", "status": "True", "message": format!("probe {probe}") });
    json!({ "status": { "phase": "Running", "conditions": [ready] } })
}

pub(super) fn event(number: u64, pod: u64) -> Value {
    json!({
        "metadata": { "name": format!("event-{number}") },
        "involvedObject": { "kind": "Pod", "namespace": namespace_of(number), "name": format!("pod-{pod}") },
        "reason": "Pulled",
        "message": noise(number, 100),
        "type": "Normal",
    })
}

fn conditions() -> [Value; 4] {
    ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"].map(|kind| {
        json!({
            "type": kind,
            "status": if kind == "Ready" { "True" } else { "False" },
            "lastHeartbeatTime": now(Precision::Seconds),
            "reason": "Reported",
            "message": now(Precision::Micros),
        })
    })
}

fn now(precision: Precision) -> String {
    rfc3339(SystemTime::now(), precision)
}

/// Returns random hex digits.
fn noise(seed: u64, length: usize) -> String {
    let mut rng = Rng::new(seed);
    (0..length).map(|_| char::from(b"0123456789abcdef"[rng.below(16) as usize])).collect()
}
