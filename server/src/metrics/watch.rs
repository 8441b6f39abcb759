//! The time taken to write watch responses, under the names of etcd's send loop metrics, and the lag of the watchers.

use std::time::Duration;

use cairn_net::respond::WatchResponses;

use super::text::{Gauge, Histogram, Page};

#[derive(Debug)]
pub(super) struct WatchMetrics {
    events: Histogram,
    each_event: Histogram,
    control: Histogram,
    progress: Histogram,
    pub(super) lag: Gauge,
}

impl WatchMetrics {
    pub(super) fn new() -> Self {
        let histogram = || Histogram::exponential(0.001, 2.0, 14);
        Self {
            events: histogram(),
            each_event: histogram(),
            control: histogram(),
            progress: histogram(),
            lag: Gauge::default(),
        }
    }

    pub(super) fn written(&self, responses: WatchResponses, took: Duration) {
        match responses {
            WatchResponses::Events(count) => {
                self.events.seconds(took);
                self.each_event.observe(took.as_secs_f64() / count as f64);
            }
            WatchResponses::Control => self.control.seconds(took),
            WatchResponses::Progress => self.progress.seconds(took),
        }
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let help = "How long the oldest unsent watch response has waited for its client.";
        page.gauge("cairn_watch_lag_seconds", help, &[], &self.lag);
        let help = "Time taken to write a response with events to a watch stream, in seconds.";
        let name = "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds";
        page.histogram(name, help, &[], &self.events);
        let help = "Time taken per event to write to a watch stream, in seconds.";
        let name = "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds";
        page.histogram(name, help, &[], &self.each_event);
        let help = "Time taken to write a create or cancel response to a watch stream, in seconds.";
        let name = "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds";
        page.histogram(name, help, &[], &self.control);
        let help = "Time taken to write a progress notification to a watch stream, in seconds.";
        let name = "etcd_debugging_server_watch_send_loop_progress_duration_seconds";
        page.histogram(name, help, &[], &self.progress);
    }
}
