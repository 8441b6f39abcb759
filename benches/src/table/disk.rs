//! A cluster whose members each have a loop device.

use std::path::Path;

use cairn_harness::Member;

use super::loads::Target;
use crate::disk::Disk;
use crate::error::BenchError;
use crate::security::Security;
use crate::testbed::Testbed;

/// Starts three members, each with a disk for its data directory alone. Drop the members before the disks.
pub(super) async fn start_on_disks(
    target: Target<'_>,
    backing: &Path,
) -> Result<(Vec<Disk>, Testbed), BenchError> {
    let mut disks = Vec::new();
    for _ in 0..3 {
        disks.push(Disk::create(target.parent(), backing).await?);
    }
    let mut unused = disks.iter();
    let place = |member: &mut Member| {
        member.data_dir = unused.next().expect("each member has a disk").path.join("data");
        // A member that outlived a killed benchmark would keep its loop device.
        member.wrapper = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).into();
    };
    let testbed =
        Testbed::start_with(target.binary(), target.parent(), disks.len(), Security::Open, place).await?;
    Ok((disks, testbed))
}
