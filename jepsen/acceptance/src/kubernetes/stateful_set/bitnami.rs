//! Moves three members of real etcd in Bitnami's layout to the chart, back, and to the chart again.
//!
//! `scripts/etcd_chart.yaml` imitates the names, labels, paths and secrets of Bitnami's chart, without its scripts. etcd's
//! own client writes throughout, as a user with a certificate, through the one endpoint that it had from the start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::mpsc::Receiver;

use serde_json::{Value, json};

use super::site::{ETCD_IMAGE, Site};
use crate::kubernetes::testbed::{Worker, isolated};
use crate::kubernetes::wait::wait_for;
use crate::kubernetes::{ETCD, HELM, KUBERNETES, locate};

const ETCDCTL: &str =
    "etcdctl --cacert=/tls/ca.crt --cert=/tls/tls.crt --key=/tls/tls.key --command-timeout=2s";
const SERVICE: &str = "--endpoints=https://shop-etcd.default.svc.cluster.local:2379";
/// The password that the imitation has put into its secret. The values lack it.
const ROOT: &str = "--user=root:generated";
const TOKEN_KEY: &str = "get secret shop-etcd-jwt-token -o jsonpath={.data}";
const UPGRADE: &str = "upgrade shop chart";

pub(crate) fn run() {
    let [kubernetes, helm, etcd] = locate([KUBERNETES, HELM, ETCD]);
    isolated("statefulset-bitnami", |directory| {
        let mut release = Release::install(Site::new(directory, &kubernetes, &helm, Some(&etcd)));
        release.check("the start of etcd", 3, "etcd", &[0, 1, 2]);
        refuse_unsafe_upgrades(&release);
        release.upgrade(&json!({}));
        release.check("the adoption", 3, "cairn", &[]);

        let smaller = values(&json!({ "revertImage": ETCD_IMAGE, "replicaCount": 1 }));
        let error = release.site.helm(UPGRADE, &smaller).expect_err("etcd's pods remove no member");
        assert!(error.contains("revertImage must be unset"), "{error}");
        release.upgrade(&json!({ "revertImage": ETCD_IMAGE }));
        release.check("the revert", 3, "etcd", &[]);
        release.site.helm("upgrade shop etcd-chart", &json!({ "isCurrent": true })).expect("the way back");
        release.check("the return to etcd's chart", 3, "etcd", &[]);

        release.upgrade(&json!({}));
        release.check("the second adoption", 3, "cairn", &[]);
        release.site.pods.fail("shop-etcd-0");
        fs::remove_dir_all(directory.join("volumes/data-shop-etcd-0")).expect("the volume exists");
        release.site.pods.resume("shop-etcd-0");
        release.check("a lost volume before the finish", 3, "cairn", &[0]);

        let finish = format!("cairnctl convert finish {SERVICE}");
        wait_for("the finish", || release.site.pods.exec("shop-etcd-1", &finish));
        release.upgrade(&json!({ "replicaCount": 4 }));
        release.check("scaling up after the finish", 4, "cairn", &[3]);
    });
}

/// The installed StatefulSet has the selector of an old chart. Each refusal must name a step that works.
fn refuse_unsafe_upgrades(release: &Release) {
    release.site.create(&json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": "typed" },
        "stringData": { "etcd-root-password": "generated\n" },
    }));
    let refusal = |changes| release.site.helm(UPGRADE, &values(&changes)).expect_err("an unsafe upgrade");
    for (changes, expected) in [
        (json!({ "layout": "", "auth": { "rbac": { "create": false } } }), "set layout=bitnami"),
        (json!({ "fullnameOverride": "other", "auth": { "rbac": { "create": false } } }), "=shop-etcd"),
        (json!({ "auth": { "rbac": { "existingSecret": "typed" } } }), "ends with a line break"),
        (json!({ "replicaCount": 1 }), "replicaCount must be 3"),
        (json!({ "clusterDomain": "other.test" }), "the members store their URLs"),
        (json!({ "resourcesPreset": null }), "resourcesPreset must be set"),
        (json!({ "persistence": { "size": "1Gi" } }), "persistence.size"),
    ] {
        let error = refusal(changes);
        assert!(error.contains(expected), "{error}");
    }
    let error = refusal(json!({}));
    let commands: Vec<_> = error.split('`').filter_map(|part| part.strip_prefix("kubectl ")).collect();
    assert_eq!(commands.len(), 2, "{error}");
    for command in commands {
        release.site.testbed.kubectl(command);
    }
    let error = refusal(json!({ "layout": "", "auth": { "rbac": { "create": false } } }));
    assert!(error.contains("set layout=bitnami"), "{error}");
}

/// Returns the values that a user of Bitnami's chart would have, with the layout. `changes` replaces or removes whole entries.
fn values(changes: &Value) -> Value {
    let tls = json!({
        "secureTransport": true,
        "enableAuthentication": true,
        "existingSecret": "{{ .Release.Name }}-tls",
        "certFilename": "tls.crt",
        "certKeyFilename": "tls.key",
    });
    let mut values = json!({
        "layout": "bitnami",
        "replicaCount": 3,
        "resourcesPreset": "none",
        "auth": { "client": tls, "peer": tls },
        "removeMemberOnContainerTermination": false,
        "extraEnvVars": [{ "name": "ETCD_INITIAL_CLUSTER_STATE", "value": "new" }],
    });
    for (key, value) in changes.as_object().expect("a map") {
        values[key] = value.clone();
    }
    values.as_object_mut().expect("a map").retain(|_, value| !value.is_null());
    values
}

struct Release {
    _writer: Worker,
    site: Site,
    writes: Receiver<String>,
    acknowledged: BTreeSet<String>,
    /// The last member ID of each pod.
    ids: BTreeMap<usize, String>,
    /// The generated key for JWTs.
    token_key: String,
}

impl Release {
    /// Starts etcd, its users and the writer. The certificate lacks the address of the loopback.
    fn install(site: Site) -> Self {
        let chart = site.directory.join("etcd-chart");
        fs::create_dir_all(chart.join("templates")).expect("a new directory");
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: etcd, version: 1.0.0}")
            .expect("a new file");
        fs::write(chart.join("templates/all.yaml"), include_str!("../../scripts/etcd_chart.yaml"))
            .expect("a new file");
        let hosts =
            "DNS:*.shop-etcd-headless.default.svc.cluster.local,DNS:shop-etcd.default.svc.cluster.local";
        site.create_certificate("shop-tls", "etcd", hosts);
        site.create_certificate("client-tls", "nobody", "");
        site.helm("install shop etcd-chart", &json!({})).expect("the installation succeeds");
        site.start_client("default", "sleep infinity", Some("client-tls"));
        site.await_rollout("default", "shop-etcd", 3);
        for line in [
            "user add root:generated",
            "user grant-role root root",
            "role add app",
            "role grant-permission app --prefix readwrite key-",
            "user add app:secret",
            "user grant-role app app",
            "auth enable",
        ] {
            etcdctl(&site, &format!("{SERVICE} {line}"));
        }
        let (writer, writes) = site.start_writer(|_, key| {
            ("client".into(), format!("{ETCDCTL} {SERVICE} --user=app:secret put {key} value"))
        });
        let token_key = site.testbed.kubectl(TOKEN_KEY);
        Self { _writer: writer, site, writes, acknowledged: BTreeSet::new(), ids: BTreeMap::new(), token_key }
    }

    fn upgrade(&self, changes: &Value) {
        self.site.helm(UPGRADE, &values(changes)).expect("the upgrade succeeds");
    }

    /// Waits until `size` pods run `program` and vote. Exactly the pods `renewed` must have new IDs, the writer must have
    /// succeeded since the last check, and each pod must have all acknowledged writes.
    fn check(&mut self, step: &str, size: usize, program: &str, renewed: &[usize]) {
        let site = &self.site;
        site.await_rollout("default", "shop-etcd", size);
        let list = wait_for(&format!("{size} voters"), || {
            let list = site.pods.exec("client", &format!("{ETCDCTL} {SERVICE} {ROOT} member list"))?;
            let is_done = list.lines().count() == size && list.lines().all(|line| line.ends_with("false"));
            if is_done { Ok(list) } else { Err(list) }
        });
        self.acknowledged.extend(self.writes.try_iter());
        self.acknowledged.insert(wait_for("a write", || self.writes.try_recv().map_err(|it| it.to_string())));
        for pod in 0..size {
            let name = format!("shop-etcd-{pod}");
            let is_cairn = site.pods.exec(&name, "cairnctl version").is_ok();
            assert_eq!(is_cairn, program == "cairn", "whether {name} runs Cairn after {step}");
            let id = list.lines().find_map(|line| line.split_once(&format!(", started, {name},")));
            let id = id.unwrap_or_else(|| panic!("{name} is no member:\n{list}")).0.to_owned();
            let is_new = self.ids.insert(pod, id.clone()) != Some(id);
            assert_eq!(is_new, renewed.contains(&pod), "whether {name} has a new ID after {step}");
            let endpoint =
                format!("--endpoints=https://{name}.shop-etcd-headless.default.svc.cluster.local:2379");
            let keys = etcdctl(site, &format!("{endpoint} {ROOT} get key- --prefix --keys-only"));
            let keys = keys.lines().map(String::from).collect();
            let lost: Vec<_> = self.acknowledged.difference(&keys).collect();
            assert!(lost.is_empty(), "after {step}, {name} lacks {lost:?}");
            wait_for("a refusal without a login", || {
                match site.pods.exec("client", &format!("{ETCDCTL} {endpoint} get key-")) {
                    Err(error) if error.contains("permission denied") => Ok(()),
                    Ok(_) => panic!("after {step}, {name} serves a client that is no user"),
                    Err(error) => Err(error),
                }
            });
        }
        assert_eq!(site.testbed.kubectl(TOKEN_KEY), self.token_key, "the key for JWTs after {step}");
        println!("{step}: {size} voters run {program}, and have all {} writes", self.acknowledged.len());
    }
}

/// Repeats a command of etcd's client until it succeeds.
fn etcdctl(site: &Site, line: &str) -> String {
    wait_for(line, || site.pods.exec("client", &format!("{ETCDCTL} {line}")))
}
