//! The budget in these tests is 80 bytes, so a share is 30, and 20 are left for overtaking.

use super::*;

fn usage(budget: &Budget) -> (usize, usize) {
    let usage = budget.usage();
    (usage.claimed, usage.waiting)
}

/// Queues a claim for a new connection.
fn enqueue(budget: &Budget, bytes: usize) -> QueuedClaim<'_> {
    budget.queue(Some(Source::new(None)), bytes).unwrap()
}

fn granted(queued: &mut QueuedClaim<'_>) -> Option<Claim> {
    queued.claim.try_recv().ok()
}

#[test]
fn a_connection_with_a_full_share_delays_only_itself() {
    let budget = Budget::new(80);
    let mut first = enqueue(&budget, 1000);
    let held = granted(&mut first).unwrap();
    let mut own: Vec<_> = std::iter::from_fn(|| budget.queue(first.source.clone(), 30)).collect();
    assert_eq!(usage(&budget), (1000, WAITING_MAX));
    assert!(budget.try_claim(first.source.as_ref(), 1).is_none());
    assert!(budget.try_claim(None, 30).is_some());
    assert!(granted(&mut enqueue(&budget, 1000)).is_some());
    drop(held);
    assert!(own.iter_mut().all(|queued| granted(queued).is_some()));
    assert!(budget.state().accounts.is_empty());
}

#[test]
fn small_claims_overtake_a_large_one_but_cannot_starve_it() {
    let budget = Budget::new(80);
    let [first, second] = [1000, 25].map(|bytes| granted(&mut enqueue(&budget, bytes)).unwrap());
    let mut large = enqueue(&budget, 1000);
    let mut small = enqueue(&budget, 20);
    assert_eq!(usage(&budget), (1025, 2), "small claims have their quarter already");
    assert!(budget.try_claim(None, 1).is_none());
    let _grown = second.more(5);
    budget.grant_waiting();
    let _small = granted(&mut small).unwrap();
    let mut late = enqueue(&budget, 1);
    drop(first);
    let _large = granted(&mut large).unwrap();
    assert!(granted(&mut late).is_none());
}

#[test]
fn a_disconnected_client_leaves_the_queue_and_returns_its_claim() {
    let budget = Budget::new(80);
    let held = [20, 20, 20].map(|bytes| enqueue(&budget, bytes));
    let (large, small) = (enqueue(&budget, 30), enqueue(&budget, 20));
    assert_eq!(usage(&budget), (60, 2));
    drop(large);
    assert_eq!(usage(&budget), (80, 0));
    drop((small, held));
    assert_eq!(usage(&budget), (0, 0));
}

#[test]
fn stalled_connections_keep_one_share_while_others_wait() {
    let budget = Budget::new(80);
    let held = [20; 4].map(|bytes| enqueue(&budget, bytes));
    let sources = held.each_ref().map(|queued| queued.source.clone().unwrap());
    let _unsent: Vec<_> = sources[1..].iter().map(|source| source.run(Source::unsent)).collect();
    let closed = |stalled_min| {
        budget.state().stalls_checked = None;
        budget.close_stalled(stalled_min);
        sources.iter().filter(|source| source.is_closed()).count()
    };
    assert_eq!(closed(Duration::ZERO), 0, "no claim waits");
    let _waiting = enqueue(&budget, 1);
    assert_eq!(closed(Duration::MAX), 0);
    assert_eq!((closed(Duration::ZERO), closed(Duration::ZERO), budget.usage().closed), (2, 2, 2));
    assert!(!sources[0].is_closed(), "its response is still being built");
}

#[tokio::test(start_paused = true)]
async fn a_claim_fails_before_the_client_times_out() {
    let budget = Budget::new(80);
    let held = budget.take(100);
    let client_timeout = Duration::from_millis(500);
    let start = tokio::time::Instant::now();
    let claim = timeout(client_timeout, budget.claim(1, Some(client_timeout))).await.unwrap();
    assert!(start.elapsed() < client_timeout, "the refusal needs time to reach the client");
    assert_eq!(claim.unwrap_err(), Error::TooManyRequests);
    assert_eq!(budget.usage(), Usage { claimed: 100, waiting: 0, refused: 1, closed: 0 });
    drop(held);
    assert!(budget.claim(1, Some(Duration::from_secs(10))).await.is_ok());
}

#[test]
fn bytes_keep_their_claim_until_the_last_part_is_gone() {
    let budget = Budget::new(80);
    let mut bytes = budget.take(60).split(50).hold(vec![7; 50]);
    let part = bytes.split_to(10);
    drop(bytes);
    assert_eq!((budget.usage().claimed, &part[..]), (50, &[7; 10][..]));
    drop(part);
    assert_eq!(budget.usage().claimed, 0);
}

#[test]
fn one_connection_may_have_all_pending_requests_of_a_member_waiting() {
    let budget = Budget::new(80);
    let _held = budget.take(100);
    let _waiting: Vec<_> = (0..50_000).map(|_| budget.queue(None, 30).unwrap()).collect();
    let other = Some(Source::new(None));
    let _others: Vec<_> = (0..10_000).map(|_| budget.queue(other.clone(), 30).unwrap()).collect();
}
