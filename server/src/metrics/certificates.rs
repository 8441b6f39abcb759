//! Metrics of certificate expiry.

use std::fmt;
use std::sync::OnceLock;

use super::text::{Kind, Page};
use crate::security::{CertificateExpiry, Security};

/// The member's certificates, once they are known.
#[derive(Default)]
pub(super) struct Certificates(OnceLock<Security>);

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificates").finish()
    }
}

impl Certificates {
    pub(super) fn track(&self, security: Security) {
        // Set once, when the member starts.
        let _ = self.0.set(security);
    }

    pub(super) fn expiring(&self) -> Vec<CertificateExpiry> {
        self.0.get().map(Security::expiring).unwrap_or_default()
    }

    pub(super) fn encode(&self, page: &mut Page) {
        for expiring in self.expiring() {
            let labels = [
                ("usage", expiring.usage),
                ("subject", expiring.certificate.subject.as_str()),
                ("serial", expiring.certificate.serial.as_str()),
            ];
            let help = "Days until a certificate expires; negative afterwards.";
            page.sample("cairn_tls_certificate_expiry_days", Kind::Gauge, help, &labels, expiring.days);
        }
    }
}
