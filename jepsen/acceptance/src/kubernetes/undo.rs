//! Deletes a namespace twice under a running API server, and brings it back from the continuous archive.

use std::collections::BTreeMap;

use cairn_harness::Archive;
use serde_json::{Value, json};

use super::wait::wait_for;
use super::{ARCHIVE, KUBERNETES, SHORT_INTERVALS, Site, locate};
use crate::support::output;

const NAMESPACE: &str = "/api/v1/namespaces/shop";
const KINDS: [&str; 2] = ["configmaps", "secrets"];

/// Undoes the first deletion by prefix, and the second by a full restore.
pub(crate) fn run() {
    let [kubernetes, release] = locate([KUBERNETES, ARCHIVE]);
    let archive = Archive::new(None).expect("the archive is prepared");
    let mut site = Site::start(&kubernetes, &release, SHORT_INTERVALS);
    site.store.restart_with(archive.server_flags());
    archive.wait_for(1).expect("the first base is written");
    site.api.create("/api/v1/namespaces", &json!({ "metadata": { "name": "shop" } }));
    for (kind, number) in KINDS.into_iter().flat_map(|kind| (0..20).map(move |number| (kind, number))) {
        let metadata = json!({ "name": format!("item-{number}"), "labels": { "app": "shop" } });
        site.api.create(
            &format!("{NAMESPACE}/{kind}"),
            &json!({ "metadata": metadata, "data": { "a": format!("{number:04}") } }),
        );
    }
    let expected = objects(&site);
    assert_eq!(expected.len(), 40);
    let await_objects = |site: &Site| {
        wait_for("the namespace", || site.api.expect_status(NAMESPACE, 200));
        wait_for("the objects", || {
            if objects(site) == expected { Ok(()) } else { Err("they differ".to_owned()) }
        });
    };

    let before = delete_namespace(&mut site, &archive);
    let revert = |words: &[&str]| {
        output(archive.command("revert").args(site.store.client_flags()).args([&before, "--yes"]).args(words))
    };
    revert(&["/registry/namespaces/shop"]);
    KINDS.iter().for_each(|kind| drop(revert(&[&format!("/registry/{kind}/shop/"), "--prefix"])));
    await_objects(&site);
    site.check_works("reverted", 4);
    println!("the namespace is back after a revert of its prefixes");

    let (before, snapshot) = (delete_namespace(&mut site, &archive), archive.path("snapshot.db"));
    site.store.stop_all();
    let exported = output(archive.command("export").arg(&snapshot).args([&before, "--write-out=json"]));
    let exported: Value = serde_json::from_str(&exported).expect("the output is JSON");
    site.store.restore(
        &release,
        &snapshot,
        exported["bumpRevision"].as_u64().expect("the output has the bump"),
    );
    await_objects(&site);
    site.check_works("restored", 6);
    println!("the namespace is back after a full restore");
    site.finish();
}

/// Returns the flag for the time before the deletion.
fn delete_namespace(site: &mut Site, archive: &Archive) -> String {
    let before = output(cairn_harness::programs::command("date").arg("-Ins"));
    site.api.delete(NAMESPACE);
    wait_for("the deletion of the namespace", || {
        site.control_plane.restart_exited();
        site.api.expect_status(NAMESPACE, 404)
    });
    assert_eq!(objects(site), BTreeMap::new());
    archive
        .wait_for(site.api.list("/api/v1/namespaces").revision.cast_signed())
        .expect("the deletion is archived");
    format!("--time={}", before.trim())
}

/// Returns each object's data by its UID.
fn objects(site: &Site) -> BTreeMap<String, Value> {
    let lists = KINDS.map(|kind| site.api.get(&format!("{NAMESPACE}/{kind}?labelSelector=app%3Dshop")));
    let items = lists.iter().flat_map(|list| list["items"].as_array().expect("a list has items"));
    items.map(|item| (item["metadata"]["uid"].to_string(), item["data"].clone())).collect()
}
