//! The fields of the catalog's responses that the controller uses.

use crate::objects::{TextMap, fields};

// Each API endpoint returns only some of these fields.
fields!("PascalCase" ResponseNode {
    node: String,
    address: String,
    meta: TextMap,
    services: Vec<ResponseService>,
    checks: Vec<ResponseCheck>,
});
fields!("PascalCase" ResponseNodeServices {
    services: Vec<ResponseService>,
});
fields!("PascalCase" ResponseService {
    #[serde(rename = "ID")] id: String,
    service: String,
    namespace: String,
    kind: String,
    address: String,
    port: u32,
    meta: TextMap,
});
fields!("PascalCase" ResponseCheck {
    #[serde(rename = "CheckID")] id: String,
    #[serde(rename = "ServiceID")] service_id: String,
    namespace: String,
    status: String,
    output: String,
});
// The name and metadata of a namespace.
fields!("PascalCase" ResponseRecord {
    name: String,
    meta: TextMap,
});
