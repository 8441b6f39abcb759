//! The number of the peer protocol, which both ends of every connection announce.
//!
//! Members run only beside the previous release, so a member may send any message to a peer that it has accepted. Stored
//! behaviour has a gate of its own, the [`crate::feature::Feature`].

/// The oldest protocol of a peer. A protocol has the minor number of the release that introduced it.
const OLDEST: u32 = 5;
/// The announcement of this release, which ends in its number. Release 0.5.0 reads only the names, and sends no number.
pub const ANNOUNCEMENT: &str = "relay,condition,blank,space,grace,stop,progress,disarm,identity,return,6";

/// A peer runs a release that this one cannot work with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a member runs a release before 0.{OLDEST}.0: upgrade all members to 0.{OLDEST}.0 first, or stop all members and upgrade them together"
)]
pub struct TooOld;

/// Checks a peer's announcement.
///
/// # Errors
/// The peer is too old. A later release decides by itself whether this one is.
pub fn check(announcement: &str) -> Result<(), TooOld> {
    let number = match announcement.rsplit(',').next() {
        Some("return") => Some(5),
        last => last.and_then(|number| number.parse().ok()),
    };
    if number >= Some(OLDEST) { Ok(()) } else { Err(TooOld) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_release_and_later_ones_are_accepted() {
        let previous = ANNOUNCEMENT.trim_end_matches(",6");
        assert_eq!([ANNOUNCEMENT, previous, "7"].map(check), [Ok(()); 3]);
        assert_eq!(
            [previous.trim_end_matches(",return"), "relay,condition", ""].map(check),
            [Err(TooOld); 3]
        );
    }
}
