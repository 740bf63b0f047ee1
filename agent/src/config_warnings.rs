//! Logs configuration warnings on startup and on every reload.

use weft_config::{ProblemCode, RuntimeConfig, exposure_warnings, short_message};

pub(crate) fn log(config: &RuntimeConfig) {
    for problem in config.warnings.iter().chain(&exposure_warnings(config)) {
        let message = short_message(&problem.message);
        let code = problem.code.id();
        let position = problem.position();
        if problem.code == ProblemCode::ToleratedDuplicate {
            tracing::warn!(
                code,
                position,
                "DUPLICATE KEY in the configuration: {message}. Fix the file; weft validate refuses it"
            );
        } else {
            tracing::warn!(code, position, "{message}");
        }
    }
}
