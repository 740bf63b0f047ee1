//! Fault cases for the certificate checks.

use serde_json::json;

use super::{Fault, NOW, at, set_gauge};
use crate::local_test::{LocalTest, LocalTestOutput};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["ca.provider"], |facts| {
        at(facts, paths::CA_PROVIDER)["Reason"] = "vault.sealed".into();
    }),
    (&["ca.provider"], |facts| {
        at(facts, paths::CA_PROVIDER)["TokenExpires"] = "2026-06-03T00:00:00Z".into();
    }),
    (&["ca.gateways"], |facts| {
        let certificate = serde_json::json!({"Source": "inline-certificate shop", "BeginsMillis": 0, "ExpiresMillis": super::NOW.get() + 60_000});
        at(facts, paths::PROXIES)[0]["Certificates"] = vec![certificate].into();
    }),
    (&["ca.root"], |facts| {
        at(facts, paths::ROOTS)["Roots"] = json!([])
    }),
    (&["ca.root_ends"], |facts| {
        at(facts, paths::ROOTS)["Roots"][0]["NotAfter"] = "2026-07-20T00:00:00Z".into();
    }),
    (&["acme.certificates"], |facts| {
        let entries = at(facts, paths::ENTRIES).as_array_mut().unwrap();
        let entry = entries
            .iter_mut()
            .find(|entry| entry["Kind"] == "acme-certificate");
        entry.unwrap()["Status"]["Conditions"] = json!([
            {"Type": "Issued", "Status": "True", "Message": "valid until then"},
            {"Type": "Renewed", "Status": "False", "Message": "refused"}]);
    }),
    (&["ca.clock"], |facts| {
        at(facts, paths::ROOTS)["Roots"][0]["NotBefore"] = "2026-06-01T00:10:00Z".into();
    }),
    (&["ca.leaves"], |facts| {
        set_gauge(facts, "weft_agent_leaves_not_renewed", 1);
    }),
    (&["ca.agent"], |facts| {
        set_gauge(
            facts,
            "weft_join_certificate_expires_seconds",
            1_780_272_060,
        );
    }),
    (&["ca.server_renewal"], |facts| {
        set_gauge(facts, "weft_tls_server_can_renew", 0)
    }),
    (&["ca.replacement"], |facts| {
        set_gauge(facts, "weft_tls_replaced_cas", 1)
    }),
    (&["ca.cluster"], |facts| {
        set_gauge(facts, "weft_tls_ca_expires_seconds", 1_781_000_000)
    }),
    (&["ca.files"], |facts| {
        let tests = facts.tests.iter_mut();
        let mut files = tests.filter(|(test, _)| matches!(test, LocalTest::Certificate(_)));
        let (_, validity) = files.next().unwrap();
        let now = (NOW.get() / 1_000).cast_signed();
        let year = 365 * 86_400;
        *validity = Ok(LocalTestOutput::Validity {
            not_before: now - year,
            not_after: now + 86_400,
        });
    }),
];
