//! Features of weft that only some operating systems support.

use std::{error, fmt, io};

use super::{PLATFORM_NAME, UNSUPPORTED_FEATURES};

/// A feature that some platforms lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlatformFeature {
    /// Redirecting an application's connections to its proxy with packet filter rules.
    TransparentCapture,
    /// Entering the network namespaces of containers and pods.
    Containers,
    /// Running the proxies in a separate process that outlives the agent.
    ProxyProcess,
    /// Taking over from a running Consul agent, which is discovered through `/proc` and systemd.
    HostMigration,
    /// Running a server that stores its data on disk.
    PersistentServer,
    UnixSockets,
    Syslog,
    /// Checks that run a command in a container.
    DockerChecks,
    /// Starting Envoy in place of the current process.
    EnvoyLaunch,
    /// Installing systemd units.
    SystemdSetup,
    /// Managing services through the Windows service control manager.
    WindowsServices,
}

/// Error returned when a setting or command requires a feature that this platform does not support. No changes were
/// made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedFeature(pub PlatformFeature);

impl PlatformFeature {
    /// The features that macOS and the portable build lack.
    pub const MISSING_ON_MACOS: &[Self] = &[
        Self::TransparentCapture,
        Self::Containers,
        Self::ProxyProcess,
        Self::HostMigration,
        Self::WindowsServices,
    ];
    pub const MISSING_ON_WINDOWS: &[Self] = &[
        Self::TransparentCapture,
        Self::Containers,
        Self::ProxyProcess,
        Self::HostMigration,
        Self::PersistentServer,
        Self::UnixSockets,
        Self::Syslog,
        Self::DockerChecks,
        Self::EnvoyLaunch,
        Self::SystemdSetup,
    ];

    #[must_use]
    pub fn is_supported(self) -> bool {
        !UNSUPPORTED_FEATURES.contains(&self)
    }

    /// Returns an error unless this build supports the feature.
    pub fn require(self) -> Result<(), UnsupportedFeature> {
        if self.is_supported() {
            Ok(())
        } else {
            Err(UnsupportedFeature(self))
        }
    }
}

impl UnsupportedFeature {
    /// Returns a suggested workaround for the user.
    #[must_use]
    pub fn hint(self) -> &'static str {
        match self.0 {
            PlatformFeature::TransparentCapture => {
                "list the service's upstreams with local ports instead"
            }
            PlatformFeature::Containers => {
                "run the agent on the Linux machine that runs the containers, for example from weft's image"
            }
            PlatformFeature::ProxyProcess => {
                "the agent runs the proxies in its own process here, and needs no setting for that"
            }
            PlatformFeature::HostMigration => {
                "stop Consul, and start weft agent with the same configuration"
            }
            PlatformFeature::PersistentServer => {
                "run the servers on Linux and join this machine as a client agent, or use -dev"
            }
            PlatformFeature::UnixSockets => "use a TCP port on 127.0.0.1 instead",
            PlatformFeature::Syslog => "set log_file instead",
            PlatformFeature::DockerChecks => {
                "use a script check that runs `docker exec`, or an HTTP check"
            }
            PlatformFeature::EnvoyLaunch => {
                "use the built-in proxy, which the agent runs for every sidecar_service"
            }
            PlatformFeature::SystemdSetup => "run `weft service install` instead",
            PlatformFeature::WindowsServices => {
                "`weft setup` installs a systemd service, and `weft services` manages registered services"
            }
        }
    }
}

impl fmt::Display for UnsupportedFeature {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let feature = match self.0 {
            PlatformFeature::TransparentCapture => "transparent capture",
            PlatformFeature::Containers => "capturing the traffic of containers and pods",
            PlatformFeature::ProxyProcess => "a separate proxy process",
            PlatformFeature::HostMigration => "replacing a running Consul agent",
            PlatformFeature::PersistentServer => "a server with a data directory",
            PlatformFeature::UnixSockets => "a Unix socket",
            PlatformFeature::Syslog => "syslog",
            PlatformFeature::DockerChecks => "a Docker check",
            PlatformFeature::EnvoyLaunch => "starting Envoy",
            PlatformFeature::SystemdSetup => "a systemd service",
            PlatformFeature::WindowsServices => "a Windows service",
        };
        write!(out, "{feature} is not supported on {PLATFORM_NAME}")
    }
}

impl error::Error for UnsupportedFeature {}

impl From<UnsupportedFeature> for io::Error {
    fn from(error: UnsupportedFeature) -> Self {
        Self::new(io::ErrorKind::Unsupported, error)
    }
}
