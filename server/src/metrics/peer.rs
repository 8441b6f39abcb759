//! Traffic and connection metrics for each peer, under etcd's names and labels.
//!
//! [`super::Metrics::peer`] returns one shared [`PeerMetrics`] per peer. A caller that keeps it can count
//! without a lock.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_net::http::v2::FollowerStats;

use super::text::{Counter, Gauge, Histogram, Page};

/// Round trips in milliseconds.
#[derive(Debug, Default)]
struct Trips {
    count: u64,
    current: f64,
    minimum: f64,
    maximum: f64,
    sum: f64,
    sum_of_squares: f64,
}

impl Trips {
    fn add(&mut self, trip: f64) {
        self.minimum = if self.count == 0 { trip } else { self.minimum.min(trip) };
        self.maximum = self.maximum.max(trip);
        self.current = trip;
        self.count += 1;
        self.sum += trip;
        self.sum_of_squares += trip * trip;
    }

    fn stats(&self) -> FollowerStats {
        let count = self.count.max(1) as f64;
        let average = self.sum / count;
        FollowerStats {
            current: self.current,
            average,
            standard_deviation: (self.sum_of_squares / count - average * average).max(0.0).sqrt(),
            minimum: self.minimum,
            maximum: self.maximum,
            fail: 0,
            success: self.count,
        }
    }
}

/// One peer's counters.
#[derive(Debug)]
pub(crate) struct PeerMetrics {
    /// Bytes of messages sent.
    pub(crate) sent_bytes: Counter,
    /// Bytes of messages received.
    pub(crate) received_bytes: Counter,
    /// Messages that could not be sent.
    pub(crate) sent_failures: Counter,
    /// Messages that could not be received.
    pub(crate) received_failures: Counter,
    /// Times that the connection was lost.
    pub(crate) disconnected: Counter,
    /// 1 while the peer is connected.
    pub(crate) active: Gauge,
    /// Round trips, in seconds.
    pub(crate) round_trip: Histogram,
    trips: Mutex<Trips>,
    /// Snapshots that are being sent to the peer.
    pub(crate) snapshot_sends: Gauge,
    /// Snapshots sent.
    pub(crate) snapshot_send_success: Counter,
    /// Snapshots that could not be sent.
    pub(crate) snapshot_send_failures: Counter,
    /// Snapshots that are being received from the peer.
    pub(crate) snapshot_receives: Gauge,
    /// Snapshots received.
    pub(crate) snapshot_receive_success: Counter,
    /// Snapshots that could not be received.
    pub(crate) snapshot_receive_failures: Counter,
    /// How long sending a snapshot took, in seconds.
    pub(crate) snapshot_send_seconds: Histogram,
    /// How long receiving a snapshot took, in seconds.
    pub(crate) snapshot_receive_seconds: Histogram,
}

impl PeerMetrics {
    pub(super) fn new() -> Self {
        let snapshot = || Histogram::exponential(0.1, 2.0, 10);
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            disconnected: Counter::default(),
            active: Gauge::default(),
            round_trip: Histogram::exponential(0.0001, 2.0, 16),
            trips: Mutex::default(),
            snapshot_sends: Gauge::default(),
            snapshot_send_success: Counter::default(),
            snapshot_send_failures: Counter::default(),
            snapshot_receives: Gauge::default(),
            snapshot_receive_success: Counter::default(),
            snapshot_receive_failures: Counter::default(),
            snapshot_send_seconds: snapshot(),
            snapshot_receive_seconds: snapshot(),
        }
    }

    /// Records the round-trip time of a probe.
    pub(crate) fn record_round_trip(&self, after: Duration) {
        self.round_trip.seconds(after);
        self.trips.lock().unwrap_or_else(PoisonError::into_inner).add(after.as_secs_f64() * 1000.0);
    }

    /// Returns the peer's statistics for the v2 API.
    pub(crate) fn follower_stats(&self) -> FollowerStats {
        let stats = self.trips.lock().unwrap_or_else(PoisonError::into_inner).stats();
        FollowerStats { fail: self.sent_failures.value(), ..stats }
    }

    /// Records that the peer is connected.
    pub(crate) fn connected(&self) {
        self.active.set(1);
    }

    /// Records a failed send, and a disconnect if the peer was connected. Returns whether it was.
    pub(crate) fn unreachable(&self) -> bool {
        self.sent_failures.inc();
        let was_active = self.active.value() != 0;
        if was_active {
            self.active.set(0);
            self.disconnected.inc();
        }
        was_active
    }

    /// `local` and `remote` are member IDs in hexadecimal.
    pub(super) fn encode(&self, page: &mut Page, local: &str, remote: &str) {
        let both = &[("Local", local), ("Remote", remote)];
        let (to, from) = (&[("To", remote)], &[("From", remote)]);
        let help = "The current number of active peer connections.";
        page.gauge("etcd_network_active_peers", help, both, &self.active);
        let help = "The total number of disconnected peers.";
        page.counter("etcd_network_disconnected_peers_total", help, both, &self.disconnected);
        let help = "The total number of bytes sent to peers.";
        page.counter("etcd_network_peer_sent_bytes_total", help, to, &self.sent_bytes);
        let help = "The total number of bytes received from peers.";
        page.counter("etcd_network_peer_received_bytes_total", help, from, &self.received_bytes);
        let help = "The total number of send failures to peers.";
        page.counter("etcd_network_peer_sent_failures_total", help, to, &self.sent_failures);
        let help = "The total number of receive failures from peers.";
        page.counter("etcd_network_peer_received_failures_total", help, from, &self.received_failures);
        let help = "Round-trip times between peers.";
        page.histogram("etcd_network_peer_round_trip_time_seconds", help, to, &self.round_trip);
        let help = "Snapshots that are being sent.";
        page.gauge("etcd_network_snapshot_send_inflights_total", help, to, &self.snapshot_sends);
        let help = "Snapshots sent.";
        page.counter("etcd_network_snapshot_send_success", help, to, &self.snapshot_send_success);
        let help = "Snapshots that could not be sent.";
        page.counter("etcd_network_snapshot_send_failures", help, to, &self.snapshot_send_failures);
        let help = "Time taken to send a snapshot, in seconds.";
        let name = "etcd_network_snapshot_send_total_duration_seconds";
        page.histogram(name, help, to, &self.snapshot_send_seconds);
        let help = "Snapshots that are being received.";
        page.gauge("etcd_network_snapshot_receive_inflights_total", help, from, &self.snapshot_receives);
        let help = "Snapshots received.";
        page.counter("etcd_network_snapshot_receive_success", help, from, &self.snapshot_receive_success);
        let help = "Snapshots that could not be received.";
        page.counter("etcd_network_snapshot_receive_failures", help, from, &self.snapshot_receive_failures);
        let help = "Time taken to receive a snapshot, in seconds.";
        let name = "etcd_network_snapshot_receive_total_duration_seconds";
        page.histogram(name, help, from, &self.snapshot_receive_seconds);
    }
}
