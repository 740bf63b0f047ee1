//! The result of diagnosing an instance or its node.

/// The reason why an instance receives no calls, with a remedy.
pub(crate) struct InstanceFault {
    pub(crate) text: String,
    pub(crate) reason: &'static str,
    pub(crate) remedy: String,
}

impl InstanceFault {
    pub(crate) fn new(reason: &'static str, text: String, remedy: String) -> Self {
        Self {
            text,
            reason,
            remedy,
        }
    }
}
