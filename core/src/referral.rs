//! The names and texts of a referral: the response with which a member sends a request to the other members.
//!
//! Invariant: any client may repeat a referred request. It has changed nothing, or it has only queued for a lock or an
//! election, and the repeated call takes that place over.

/// The response header or trailer that names the member's mode.
pub const HEADER: &str = "cairn-referral";
/// The request header with which a client says that it would try another endpoint. On a watch, it also requests a
/// progress notification before a referral.
pub const ALTERNATIVE_HEADER: &str = "cairn-has-alternative";
/// The request header with which a client says that it understands a referral, even if it has no other endpoint.
pub const ACCEPT_HEADER: &str = "cairn-accepts-referral";
/// etcd's Go client takes exactly this message to mean that a write was never sent, and repeats the write.
pub const NOT_SENT: &str = "there is no connection available";

/// Describes the mode that a referral names. A member of a later release may name an unknown mode.
pub fn reason(mode: &str) -> &'static str {
    match mode {
        "database_lost" | "database_catching_up" => "the member's database is damaged and not repaired yet",
        "log_under_repair" => "the member's log is damaged and not repaired yet",
        "log_lost" => "the member has lost its data, and waits for the other members",
        "disk_full" | "disk_exhausted" => "the member has no space left on device",
        "log_hangs" => "a write to the member's log hangs",
        "read_hangs" | "fetch_hangs" => "a read of the member's database hangs",
        "apply_hangs" => "the member cannot apply entries",
        "loop_blocked" => "the member's event loop is blocked; the database's disk may hang",
        "behind" | "far_behind" => "the member has fallen behind the other members",
        "cut_off" | "no_quorum" => "no leader: the member cannot reach a quorum",
        "learner" => "the member is a learner",
        "leaving" | "removed" | "removed_learner" => "the member has been removed",
        _ => "the member cannot serve the request",
    }
}
