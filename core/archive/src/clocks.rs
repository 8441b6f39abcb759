//! Compares the members' clocks with each other and with the bucket's clock.
//!
//! **Invariant:** a clock counts as wrong only if two others agree against it, or if it has left a clock with which it
//! agreed before. A bucket whose clock is always wrong therefore changes nothing.

use cairn_core::node::Node;
use cairn_core::record::{Anchor, Mark, UnixMicros};

use crate::format::{self, Segment, TOLERANCE, Timeline};
use crate::{Bucket, Event, Member, listing};

/// Two members that have both applied an entry in time give it times that are closer than this.
const DIFFERENCE_MAX: UnixMicros = 2 * TOLERANCE;
/// A segment that was created this long after or before its last entry suggests a wrong clock.
const ERROR_MIN: UnixMicros = 60_000_000;

/// What the bucket's clock says about the times in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Confirmed,
    /// The member's clock was ahead.
    Ahead,
    /// The member's clock was behind, or the upload was late.
    Behind,
    Unknown,
}

pub(crate) async fn judge(bucket: &impl Bucket, timeline: Timeline, number: u64) -> Verdict {
    let Ok(segment) = format::read::<Segment>(bucket, &timeline.segment(number)).await else {
        return Verdict::Unknown;
    };
    match listing::created(bucket, timeline, number).await.map(|created| created - segment.head.end.mark.time)
    {
        Ok(delay) if delay.abs() <= DIFFERENCE_MAX => Verdict::Confirmed,
        Ok(delay) if delay < -ERROR_MIN => Verdict::Ahead,
        Ok(delay) if delay > ERROR_MIN => Verdict::Behind,
        _ => Verdict::Unknown,
    }
}

/// Corrects this member's clock if it has given the timeline's last command another time than both the member that
/// uploaded it and the bucket, which did so at `created`.
pub(crate) async fn align(member: &impl Member, end: Anchor, created: UnixMicros) {
    let correct = move |node: &mut Node| {
        let feed = node.feed();
        let own = feed.own_mark(&end).filter(|own| is_timely(*own) && is_timely(end.mark))?;
        let error = if (created - end.mark.time).abs() <= TOLERANCE {
            end.mark.time - own.time
        } else if (created - (own.time - feed.correction())).abs() <= TOLERANCE {
            // The clock has become right without a step.
            -feed.correction()
        } else {
            0
        };
        (error.abs() > DIFFERENCE_MAX && feed.correct_clock(own.index, error)).then(|| feed.correction())
    };
    if let Some(correction) = member.with_node(correct).await {
        member.report(Event::ClockCorrected(correction));
    }
}

/// Returns whether this member has given the timeline's last command another time than the timeline has.
pub(crate) async fn disagrees(member: &impl Member, end: Anchor) -> bool {
    let own = member.with_node(move |node| node.feed().own_mark(&end)).await;
    own.is_some_and(|own| (own.time - end.mark.time).abs() > DIFFERENCE_MAX)
}

fn is_timely(mark: Mark) -> bool {
    mark.time - mark.earliest <= TOLERANCE
}
