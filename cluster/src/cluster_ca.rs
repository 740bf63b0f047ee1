//! Changes of the CA that issues the certificates of servers and agents.

/// A step that an operator requests. Each can be repeated. `force`: do not wait for machines, and lock them out.
pub enum ClusterCaChange {
    /// Trusts `root`, and signs with `signer` once all machines trust it. All texts are PEM.
    SetSigner {
        root: String,
        signer: String,
        key: String,
        may_replace: bool,
        force: bool,
    },
    /// Ends the trust in earlier CAs, once no machine needs them.
    Retire { force: bool },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterCaStatus {
    /// The current CA, then the replaced ones that are still trusted.
    pub roots: Vec<ClusterRoot>,
    /// Whether the servers sign with the current CA.
    pub has_signer: bool,
    /// Machines that do not trust the current CA, or do not say so.
    pub not_trusting: Vec<String>,
    /// Machines whose certificate is of a replaced CA, or that do not say.
    pub not_renewed: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRoot {
    pub id: String,
    pub name: String,
    pub expires: weft_proto::ids::UnixMillis,
}
