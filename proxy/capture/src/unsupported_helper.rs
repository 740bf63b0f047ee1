//! Stub implementation of the capture helper for systems without network namespaces.

use std::io;

use weft_base::platform::{PlatformFeature, UnsupportedFeature};

pub use crate::helper_config::HelperConfig;

#[must_use]
pub fn is_privileged() -> bool {
    false
}

pub fn serve(_config: HelperConfig, _log: fn(&str)) -> io::Result<()> {
    Err(UnsupportedFeature(PlatformFeature::Containers).into())
}

pub fn release_all(_config: HelperConfig) -> io::Result<()> {
    Err(UnsupportedFeature(PlatformFeature::Containers).into())
}
