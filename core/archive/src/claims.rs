//! Chooses the window of retention, so that a clone with a shorter one cannot delete the original's history.
//!
//! Each leader keeps a *claim* in the bucket, an empty object whose name has its window. The longest claim applies. While
//! claims differ, each leader renews its own at every check, and deletes a claim that nobody renews. A shorter window
//! therefore takes effect a few minutes after the last leader with the longer one has gone. No two clocks are compared.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;

use crate::{Bucket, Error, Member, Options, Result};

/// How long a claim may stay without a renewal. This covers two checks of its leader, and an election.
const PATIENCE: Duration = Duration::from_secs(180);
/// A member that may not delete its claims stops renewing them at this number.
const OWN_CLAIMS_MAX: usize = 8;

/// How long this leader has watched each claim of another window. Only successful listings count, because no leader can
/// renew a claim during an outage.
#[derive(Debug, Default)]
pub(crate) struct Claims(BTreeMap<String, Duration>);

impl Claims {
    /// Returns the window. Call this once per check.
    pub(crate) async fn window(&mut self, bucket: &impl Bucket, options: &Options) -> Result<Duration> {
        let directory = format!("{:x}/retention", options.cluster);
        let own_seconds = options.retention.as_secs();
        let mut own = Vec::new();
        let mut others = BTreeMap::new();
        let mut number = 0;
        for entry in bucket.objects(&directory).await? {
            let Some((seconds, renewals)) = parse(&entry.name) else { continue };
            let name = format!("{directory}/{}", entry.name);
            number = number.max(renewals.saturating_add(1));
            if seconds == own_seconds {
                own.push(name);
            } else {
                others.insert(name, Duration::from_secs(seconds));
            }
        }
        if own.is_empty() || !others.is_empty() && own.len() < OWN_CLAIMS_MAX {
            match bucket.create(&format!("{directory}/{own_seconds}-{number}"), Bytes::new()).await {
                // The next check repeats a failed deletion.
                Ok(()) => drop(bucket.delete(&own).await),
                // Nobody can archive, or renew a claim, until retention has made room.
                Err(Error::Full(_)) => return Ok(options.retention),
                // The writer of the log reports a bucket that refuses objects.
                Err(_) => {}
            }
        }
        self.0.retain(|name, _| others.contains_key(name));
        let mut window = options.retention;
        for (name, claimed) in others {
            let watched = self.0.entry(name.clone()).or_default();
            if *watched < PATIENCE {
                *watched += options.check_interval();
                window = window.max(claimed);
            } else {
                let _ = bucket.delete(&[name]).await;
            }
        }
        Ok(window)
    }
}

/// Runs `work`, and keeps renewing the leader's claim meanwhile. A base or a deletion can take longer than [`PATIENCE`].
pub(crate) async fn renew_during<T>(
    member: &impl Member,
    bucket: &impl Bucket,
    options: &Options,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    let mut renewals = pin!(async {
        loop {
            member.sleep(options.check_interval()).await;
            if member.leads().await {
                // A first look deletes no claim of another leader. The next check reports a failure.
                let _ = Claims::default().window(bucket, options).await;
            }
        }
    });
    poll_fn(|cx| {
        let result = work.as_mut().poll(cx);
        if result.is_pending() {
            let _: std::task::Poll<()> = renewals.as_mut().poll(cx);
        }
        result
    })
    .await
}

/// Returns a claim's window in seconds, and the number that makes its name new.
fn parse(name: &str) -> Option<(u64, u64)> {
    let (seconds, number) = name.split_once('-')?;
    seconds.parse().ok().zip(number.parse().ok())
}
