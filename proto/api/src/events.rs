//! Responses of `/v1/event/`.

use serde::Deserialize;

/// A user event, as in `/v1/event/fire/NAME`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UserEventEntry {
    #[serde(rename = "ID")]
    pub id: String,
}
