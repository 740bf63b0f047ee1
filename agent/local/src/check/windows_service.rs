//! Runs an `os_service` check on Windows, which reports the state that the service control manager has for a service.

use std::io;
use std::time::Duration;

use weft_base::platform::{SystemServiceState, service_control};
use weft_config::definition::{CheckStatus, OsServiceCheck};

use super::run_result::RunResult;

/// `permit` is released once the service control manager has responded.
pub(super) async fn run(
    check: &OsServiceCheck,
    limit: Duration,
    permit: impl Send + 'static,
) -> RunResult {
    let name = check.unit.clone();
    let query = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        service_control::state(&name)
    });
    let Ok(state) = tokio::time::timeout(limit, query).await else {
        return RunResult::timed_out(format!(
            "Service {:?}: no answer from the service control manager within the timeout of {}",
            check.unit,
            weft_proto::duration::format(limit)
        ));
    };
    let (status, output) = evaluate(&check.unit, state.map_err(io::Error::other).flatten());
    RunResult::of(status, output)
}

/// A service that is changing its state is a warning, as in Consul. Unlike in Consul, a service that is missing or cannot
/// be queried is critical, because an instance with a warning still receives traffic.
fn evaluate(name: &str, state: io::Result<Option<SystemServiceState>>) -> (CheckStatus, String) {
    let (status, text) = match state {
        Ok(Some(SystemServiceState::Running)) => (CheckStatus::Passing, "is healthy".to_owned()),
        Ok(Some(state @ (SystemServiceState::Stopped | SystemServiceState::Paused))) => {
            (CheckStatus::Critical, format!("is not running: {state:?}"))
        }
        Ok(Some(state)) => (
            CheckStatus::Warning,
            format!("is changing its state: {state:?}"),
        ),
        Ok(None) => (
            CheckStatus::Critical,
            "is not installed; use the name that Get-Service shows under Name".to_owned(),
        ),
        Err(error) => (CheckStatus::Critical, format!("cannot be queried: {error}")),
    };
    (status, format!("Service {name:?} {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_service_is_passing() {
        use CheckStatus::{Critical, Passing, Warning};
        use SystemServiceState::{Paused, Running, StartPending, Stopped};
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        for (state, status, text) in [
            (Ok(Some(Running)), Passing, "is healthy"),
            (Ok(Some(Stopped)), Critical, "is not running: Stopped"),
            (Ok(Some(Paused)), Critical, "is not running: Paused"),
            (
                Ok(Some(StartPending)),
                Warning,
                "is changing its state: StartPending",
            ),
            (Ok(None), Critical, "is not installed"),
            (
                Err(denied),
                Critical,
                "cannot be queried: permission denied",
            ),
        ] {
            let (found, output) = evaluate("W3SVC", state);
            assert_eq!(found, status, "{output}");
            assert!(
                output.starts_with(&format!("Service \"W3SVC\" {text}")),
                "{output}"
            );
        }
    }
}
