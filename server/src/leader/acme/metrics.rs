//! Metrics of the certificates that the leader orders.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// ACME metrics. Only the leader updates them.
#[derive(Default)]
pub(crate) struct AcmeMetrics {
    expires: Family<CertificateLabel, Gauge>,
    overdue: Family<CertificateLabel, Gauge>,
    attempts: Family<AttemptLabel, Counter>,
    /// Certificates with values in `expires` and `overdue`.
    known: Mutex<BTreeSet<String>>,
}

/// The values of the gauges of one certificate.
pub(super) struct CertificateTimes {
    pub(super) name: String,
    pub(super) validity_left: Duration,
    pub(super) overdue: Duration,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CertificateLabel {
    certificate: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AttemptLabel {
    result: &'static str,
}

impl AcmeMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_acme_certificate_expires_seconds",
            "Time until a certificate of a certificate authority expires, on the leader; 0: it is expired or not issued yet",
            self.expires.clone(),
        );
        registry.register(
            "weft_acme_renewal_overdue_seconds",
            "Time since a certificate should have been issued or renewed, on the leader; 0: no order is due",
            self.overdue.clone(),
        );
        registry.register(
            "weft_acme_attempts",
            "Attempts of this server to get or renew a certificate, by result",
            self.attempts.clone(),
        );
    }

    pub(super) fn count_attempt(&self, result: &'static str) {
        self.attempts.get_or_create(&AttemptLabel { result }).inc();
    }

    /// Sets the gauges for these certificates and removes the gauges of all other certificates.
    pub(super) fn set_certificates(&self, all: Vec<CertificateTimes>) {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let mut known = self.known.lock();
        let mut gone = std::mem::take(&mut *known);
        for times in all {
            gone.remove(&times.name);
            known.insert(times.name.clone());
            let label = CertificateLabel {
                certificate: times.name,
            };
            self.overdue
                .get_or_create(&label)
                .set(seconds(times.overdue));
            self.expires
                .get_or_create(&label)
                .set(seconds(times.validity_left));
        }
        for certificate in gone {
            let label = CertificateLabel { certificate };
            self.expires.remove(&label);
            self.overdue.remove(&label);
        }
    }
}
