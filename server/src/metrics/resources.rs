//! The latest census of the resources that clients can exhaust, without the names of their holders.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_diagnosis::ResourceUse;

use super::text::{Kind, Page};

/// A census waits for the event loop. An older one therefore says nothing about the present.
const AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct ResourceMetrics(Mutex<Option<(Instant, Vec<ResourceUse>)>>);

impl ResourceMetrics {
    pub(crate) fn set(&self, uses: Vec<ResourceUse>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), uses));
    }

    pub(crate) fn report(&self) -> Vec<ResourceUse> {
        let latest = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        latest.filter(|(at, _)| at.elapsed() <= AGE_MAX).map(|(_, uses)| uses).unwrap_or_default()
    }

    pub(super) fn encode(&self, page: &mut Page) {
        for it in self.report() {
            let name = it.resource.name();
            let labels = [("resource", name.as_str())];
            let help = "The use of a resource that clients can exhaust.";
            page.sample("cairn_resource_used", Kind::Gauge, help, &labels, it.used);
            let help = "The largest part of a resource that one client holds.";
            page.sample("cairn_resource_held", Kind::Gauge, help, &labels, it.held);
            if let Some(limit) = it.limit {
                page.sample("cairn_resource_limit", Kind::Gauge, "The limit of a resource.", &labels, limit);
            }
        }
    }
}
