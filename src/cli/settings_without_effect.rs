//! Finds config entry settings that have no effect, for `weft proxy status`.

pub(super) use weft_diagnostics::settings_without_effect;
