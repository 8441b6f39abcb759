//! The incidents of disks, links and processes.

use std::time::Duration;

use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_harness::programs;
use cairn_harness::random_text;
use cairn_jepsen::testbed::{Fault, Loss};

use super::site::{Site, many, repeat};
use crate::support::output;

pub(super) fn slow_disk(site: &mut Site<'_>) {
    site.inject(&Fault::SlowDisk(2, Duration::from_millis(400)));
    site.await_cause("slow_disk", &["m2"]);
    let cell = "document.querySelector('tr:nth-child(3) [data-label=\"Sync time\"]').innerText";
    site.browser.until(&format!("/^([4-9]\\d\\d\\sms|[\\d.]+\\ss)$/.test({cell})"));
    site.browser.check_accessible();
    site.browser.screenshot("ui-slow-disk.png", true);
    site.heal();
}

pub(super) fn hung_disk(site: &mut Site<'_>) {
    site.inject(&Fault::HungDisk(2));
    site.await_cause("disk_hangs", &["m2"]);
    site.browser.until_text("tr:nth-child(3) [data-label=\"Sync time\"]", "hangs");
    assert_ne!(site.browser.text("tr:nth-child(3) [data-label=\"Replication lag\"]"), "none");
    // A peer serves this client, and must not count the sick member in its place.
    let (client, address) = site.client(2);
    let _load = repeat(&client, 50, |client, _| async move { client.put("/passed", "on").await });
    site.poll("top keys --limit 100", |report| {
        let mut rows = report["rows"].as_array().into_iter().flatten();
        rows.any(|row| row["name"] == "/passed" && row["client"].to_string().contains(&address))
    });
    site.heal();
}

/// Another file takes the free space of one member's volume.
pub(super) fn full_disk(site: &mut Site<'_>, index: usize) {
    let volume = site.volume(index);
    let resize = |size| {
        output(programs::command("mount").args(["-n", "-o", &format!("remount,size={size}")]).arg(&volume))
    };
    resize("512m");
    let mut other = std::fs::File::create(volume.join("other")).expect("the volume has space");
    let (client, _) = site.client(0);
    let load =
        repeat(&client, 100, |client, _| async move { client.put("/ballast", &random_text(20_000)).await });
    // The member gives up its spare files first, and the other file takes that space too.
    site.poll("doctor", |diagnosis| {
        std::io::copy(&mut std::io::repeat(0), &mut other).expect_err("the volume fills");
        diagnosis["failuresTolerated"] == 0
    });
    site.await_cause("disk_full", &[&format!("m{index}")]);
    drop(load);
    resize("8g");
}

pub(super) fn broken_link(site: &mut Site<'_>) {
    site.inject(&Fault::cut(3, |from, to| (from, to) == (0, 2)));
    site.await_cause("link_down", &["m0", "m2"]);
    site.heal();
}

/// Uploads saturate the narrow link to the host of `m1`, so its peers' packets wait in the router's queue.
pub(super) fn slow_network(site: &mut Site<'_>) {
    output(
        programs::command("tc")
            .args("qdisc add dev veth1 root tbf rate 100kbps burst 4k limit 1m".split(' ')),
    );
    let _uploads = [(); 8].map(|()| {
        repeat(&site.client(1).0, 0, |client, _| async move {
            let key = "k".repeat(5000).into();
            client.range(RangeRequest { key, serializable: true, ..RangeRequest::default() }).await
        })
    });
    site.await_cause("slow_link", &["m1"]);
    output(programs::command("tc").args("qdisc del dev veth1 root".split(' ')));
}

pub(super) fn isolated_member(site: &mut Site<'_>) {
    site.inject(&Fault::cut(3, |member, _| member == 1));
    // Only the command reaches the member's client port.
    site.await_doctor("member_cut_off", &["m1"]);
    site.await_page("member_down", &["m1"]);
    site.heal();
}

pub(super) fn frozen_member(site: &mut Site<'_>) {
    site.inject(&Fault::Pause(1));
    site.await_cause("member_down", &["m1"]);
    site.heal();
}

pub(super) fn lost_quorum(site: &mut Site<'_>) {
    site.inject(&Fault::Kill(1));
    site.inject(&Fault::Kill(2));
    site.await_cause("no_quorum", &["m1", "m2"]);
    site.heal();
}

/// The member that serves the page loses its volume. It first finds no leader, and then gets its data over a slow link.
pub(super) fn lost_volume(site: &mut Site<'_>) {
    let (client, _) = site.client(1);
    many(&client, 200, |client, at| async move {
        client.put(&format!("/ballast/{at}"), &random_text(100_000)).await
    });
    site.inject(&Fault::Kill(0));
    site.inject(&Fault::Kill(1));
    site.wipe_and_start(0);
    site.browser.open(&format!("{}/ui", site.url(0)));
    site.browser.until_text(".verdict", "log lost");
    site.browser.until_text("[data-kind=data_lost]", "has lost its data");
    site.browser.until_count(".links a", 2);
    let mut doctor = programs::command(programs::cairnctl().expect("cairnctl is built"));
    let report =
        programs::run(doctor.args(["doctor", "--endpoints", &site.url(2)])).expect("cairnctl starts").text();
    assert!(report.contains("with 1 reachable, not counting m0"), "{report}");
    site.browser.check_accessible();

    site.inject(&Fault::cut_one_way(3, Loss::Bandwidth, |from, to| from == 0 || to == 0));
    site.start_member(1);
    site.browser.until_text(".verdict", "does not know the voters yet");
    site.browser.until_text(".problem", "catches up");
    site.browser.until_count(".links a", 2);
    site.browser.until_text(".old", "may be outdated");
    site.heal();
}
