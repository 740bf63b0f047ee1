//! The table of revoked machines, with an index of their ACL tokens.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use weft_proto::v1;

use crate::digest::HashedTable;
use crate::keys::{self, FoldedName};

/// Revoked machines by node name.
#[derive(Clone, Default)]
pub(crate) struct RevocationTable {
    rows: HashedTable<FoldedName, Arc<v1::RevokedNode>>,
    by_secret_hash: OrdSet<(Bytes, FoldedName)>,
}

impl RevocationTable {
    pub(crate) fn insert(&mut self, row: v1::RevokedNode) {
        let node = keys::name(&row.node);
        self.remove(&node);
        for token in &row.tokens {
            self.by_secret_hash
                .insert((token.secret_hash.clone(), node.clone()));
        }
        self.rows.insert(node, Arc::new(row));
    }

    pub(crate) fn remove(&mut self, node: &str) -> Option<Arc<v1::RevokedNode>> {
        let node = keys::name(node);
        let row = self.rows.remove(&node)?;
        for token in &row.tokens {
            self.by_secret_hash
                .remove(&(token.secret_hash.clone(), node.clone()));
        }
        Some(row)
    }

    /// Looks up a revocation by the secret hash of a token that it deleted.
    pub(crate) fn with_secret_hash(&self, hash: &[u8]) -> Option<&v1::RevokedNode> {
        let first = (Bytes::copy_from_slice(hash), FoldedName::from(""));
        let (found, node) = self.by_secret_hash.range(first..).next()?;
        let row = self.rows.get(node).filter(|_| found == hash)?;
        Some(row)
    }
}

impl std::ops::Deref for RevocationTable {
    type Target = HashedTable<FoldedName, Arc<v1::RevokedNode>>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}
