//! The control plane of external Envoys: an Envoy can run as the sidecar of a service of this node instead of weft's proxy.
//!
//! Owns: the conversion of a proxy's plan to Envoy's resources ([`convert`]), the incremental xDS protocol, and the gRPC
//! ports ([`XdsServer`]). weft's proxy gets its plan at these ports, too, when it runs as a sidecar task.
//! Never: compiles a plan. Both proxies use the same one, which [`weft_mesh`] compiles.

pub mod ca_file;
mod connection;
pub mod convert;
mod delta;
mod listen;
mod metrics;
mod service;
mod sidecars;

pub use self::connection::{CertificateCheck, CertificateRevocation};
pub use self::listen::{GrpcAddress, GrpcTlsSource, HandshakeObserver, XdsServer, XdsStartError};
pub use self::service::XdsDependencies;
