//! Services that `weft run` supervises.

use std::time::Duration;

use serde_json::json;
use weft_config::definition::CheckStatus::{Critical, Passing};
use weft_config::definition::supervised::{RUN_CHECK, STARTING, STOPPING};

use super::world::{API, Cluster, no_tokens, open, service};

#[tokio::test(start_paused = true)]
async fn critical_service_is_kept_while_supervised_or_in_maintenance() {
    let local = open(None);
    for name in ["killed", "killed-in-drain", "maintained", "starting"] {
        let check = json!({"Name": RUN_CHECK, "AliasService": "absent", "DeregisterCriticalServiceAfter": "1m"});
        local
            .register_service(service(json!({"Name": name, "Check": check})), API)
            .await
            .unwrap();
    }
    for (id, reason) in [("killed-in-drain", STOPPING), ("maintained", "new disk")] {
        local.enable_service_maintenance(id, reason).await.unwrap();
    }
    let _running = local.start(Cluster::new(), no_tokens());
    for _ in 0..30 {
        local.record_heartbeat("starting").await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(
        Vec::from_iter(local.services().keys()),
        ["maintained", "starting"]
    );
    assert!(local.record_heartbeat("killed").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn failure_output_is_prefixed_only_while_starting_or_stopping() {
    let local = open(None);
    let check = json!({"Name": RUN_CHECK, "TCP": "127.0.0.1:1", "Interval": "1s"});
    local
        .register_service(service(json!({"Name": "web", "Check": check})), API)
        .await
        .unwrap();
    let output_after = |status| {
        local.inner.table.lock().record_result(
            "service:web",
            status,
            "text".into(),
            Duration::ZERO,
            Duration::ZERO,
        );
        local.check("service:web").unwrap().record.output
    };
    let starting = format!("{STARTING}: text");
    assert_eq!(
        [Critical, Critical, Passing, Critical].map(output_after),
        [starting.as_str(), &starting, "text", "text"]
    );
    local
        .enable_service_maintenance("web", STOPPING)
        .await
        .unwrap();
    assert_eq!(output_after(Critical), format!("{STOPPING}: text"));
}
