//! Replaces the cluster's DNS with an `/etc/hosts` for each namespace, from the real endpoint slices.
//!
//! There is no kube-proxy, so the name of a service has the addresses of its ready pods.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::api::{get, items, text};

/// More than the names of any scenario take.
const FILE_BYTES: usize = 8000;

pub(super) fn hosts_file(directory: &Path, namespace: &str) -> PathBuf {
    directory.join(format!("hosts-{namespace}"))
}

/// Writes the files of some namespaces. A name without a namespace resolves only in its own.
pub(super) fn write_hosts(directory: &Path, namespaces: &BTreeSet<&str>) -> Result<(), String> {
    let slices = get("/apis/discovery.k8s.io/v1/endpointslices")?;
    for viewer in namespaces {
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for slice in items(&slices["items"]) {
            let namespace = text(&slice["metadata"]["namespace"]);
            let service = text(&slice["metadata"]["labels"]["kubernetes.io/service-name"]);
            for endpoint in items(&slice["endpoints"]).iter().filter(|it| it["conditions"]["ready"] == true) {
                let address = text(&endpoint["addresses"][0]);
                let own = endpoint["hostname"].as_str().map(|host| format!("{host}.{service}"));
                for name in own.as_deref().into_iter().chain([service]) {
                    let short = if namespace == *viewer { name } else { "" };
                    let _ = writeln!(hosts, "{address} {name}.{namespace}.svc.cluster.local {short}");
                }
            }
        }
        // The containers have mounted this file, so it is overwritten in place, and never empty.
        let file =
            File::options().write(true).create(true).truncate(false).open(hosts_file(directory, viewer));
        file.and_then(|file| file.write_all_at(format!("{hosts:\n<FILE_BYTES$}").as_bytes(), 0))
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}
