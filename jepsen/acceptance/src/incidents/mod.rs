//! Stages one incident after another on a cluster of real processes, beside an innocent client.
//!
//! In each incident, the first finding of `cairnctl doctor` or the first row of `cairnctl top` must name the cause, and the
//! status page must agree in a browser. After each repair, both must call the cluster healthy.
//! `CAIRN_INCIDENTS=slow-disk,full-disk` selects incidents.

mod clients;
mod hosts;
mod site;

use std::time::Instant;

use cairn_harness::{Binary, block_on};
use cairn_jepsen::testbed::Testbed;
use tempfile::TempDir;
use tokio::task::block_in_place;

use self::site::Site;

/// A name, and the function that stages, checks and repairs the incident.
type Incident = (&'static str, fn(&mut Site<'_>));

/// `top` remembers earlier load, so the lighter incidents come first. No incident before `no-compaction` may compact.
const INCIDENTS: [Incident; 17] = [
    ("hot-key", clients::hot_key),
    ("full-list", clients::full_list),
    ("stuck-watcher", clients::stuck_watcher),
    ("lease-leak", clients::lease_leak),
    ("no-compaction", clients::no_compaction),
    ("growth", clients::growth),
    ("full-quota", clients::full_quota),
    ("slow-disk", hosts::slow_disk),
    ("hung-disk", hosts::hung_disk),
    ("full-disk", |site| hosts::full_disk(site, 1)),
    ("broken-link", hosts::broken_link),
    ("slow-network", hosts::slow_network),
    ("isolated-member", hosts::isolated_member),
    ("frozen-member", hosts::frozen_member),
    ("lost-quorum", hosts::lost_quorum),
    ("full-own-disk", |site| hosts::full_disk(site, 0)),
    ("lost-volume", hosts::lost_volume),
];

pub(crate) fn run() {
    let find = |name: &str| {
        *INCIDENTS.iter().find(|it| it.0 == name).unwrap_or_else(|| panic!("no incident {name}"))
    };
    let selected: Vec<Incident> = match std::env::var("CAIRN_INCIDENTS") {
        Ok(names) => names.split(',').map(find).collect(),
        Err(_) => INCIDENTS.into(),
    };
    let binary = Binary::under_test().expect("the server is built");
    // A mount point can be removed only outside the testbed's namespace.
    let mount_point = TempDir::with_prefix("cairn-incidents-").expect("a temporary directory");
    let volumes = mount_point.path().to_owned();
    let stage = async move |testbed: &mut Testbed| {
        block_in_place(|| {
            let mut site = Site::start(testbed, volumes);
            for (name, incident) in selected {
                println!("--- {name}");
                incident(&mut site);
                let repaired = Instant::now();
                site.await_health();
                println!("--- {name}: healthy {:.0?} after the repair", repaired.elapsed());
            }
            site.browser.close();
        });
        Ok(())
    };
    let flags = ["--quota-backend-bytes=67108864"];
    block_on(Testbed::run(&binary, 0, &flags, stage)).expect("the incidents are diagnosed");
}
