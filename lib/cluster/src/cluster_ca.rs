//! Rotation of the CA that issues server and agent certificates.

/// A CA rotation step requested by an operator. Each step is idempotent. With `force`, the step does not wait for
/// lagging machines, which are then locked out.
pub enum ClusterCaChange {
    /// Adds `root` to the trusted CAs, and starts signing with `signer` once all machines trust it. All strings are
    /// PEM-encoded.
    SetSigner {
        root: String,
        signer: String,
        key: String,
        may_replace: bool,
        force: bool,
    },
    /// Stops trusting the previous CAs once no machine depends on them.
    Retire { force: bool },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterCaStatus {
    /// The current CA, followed by any previous CAs that are still trusted.
    pub roots: Vec<ClusterRoot>,
    /// Whether the servers sign with the current CA.
    pub has_signer: bool,
    /// Machines that have not confirmed that they trust the current CA.
    pub not_trusting: Vec<String>,
    /// Machines that still use a certificate from a previous CA, or have not reported their issuer.
    pub not_renewed: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRoot {
    pub id: String,
    pub name: String,
    pub expires: weft_proto::ids::UnixMillis,
}
