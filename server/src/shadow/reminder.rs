//! Reminds the operator of a conversion that is left unfinished, in which members work without repairs and archive.

use std::time::Duration;

use cairn_core::node::Status;
use cairn_core::types::MemberId;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(3600);

/// Logs a warning every hour while this member votes, and never returns. A shadow may stay for any time.
pub(super) async fn remind(status: watch::Receiver<Status>, may_be_etcd: impl Fn(MemberId) -> bool) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = status.borrow().clone();
        if status.members.iter().any(|member| member.id == status.member_id && !member.is_learner) {
            let peers = status.members.iter().filter(|member| member.id != status.member_id);
            tracing::warn!(
                "members-of-etcd" = peers.filter(|member| may_be_etcd(member.id)).count(),
                advice = "once all members run Cairn, run cairnctl convert finish",
                "the conversion from etcd is unfinished, so this member repairs no damage and writes no archive"
            );
        }
    }
}
