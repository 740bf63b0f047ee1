//! Request authentication, authorization, "permission denied" errors and audit logging.

pub(crate) mod audit;
pub(crate) mod authorization;
pub(crate) mod change_visibility;
pub(crate) mod decision_path;
pub(crate) mod denial;
pub(crate) mod permission_check;
pub(crate) mod refused_certificates;
pub(crate) mod request_token;
pub(crate) mod row_scope;
pub(crate) mod secret_masking;
pub(crate) mod web_page;
