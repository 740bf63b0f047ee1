//! ACL settings and token secrets of the benchmark clusters.

/// Server ACL settings. The default policy is `allow`, because setup sends requests without a token until the measured
/// token exists. The rules of that token deny everything that the benchmarks do not need.
pub(crate) const SETTINGS: &str = r#"acl { enabled = true default_policy = "allow" tokens {
    master = "be9c4000-0000-4000-8000-000000000001" agent = "be9c4000-0000-4000-8000-000000000001" } }"#;
/// Secret of the management token.
pub(crate) const MANAGEMENT: &str = "be9c4000-0000-4000-8000-000000000001";
/// Secret of the least-privilege token that the measured requests use.
pub(crate) const MEASURED: &str = "be9c4000-0000-4000-8000-000000000002";
