//! Request body schemas for `/v1/operator/`, except for the mesh CA endpoints.

use super::INDEXES;
use crate::request::body::schema::BodySchema;

const ENTERPRISE_FEATURE: &str = "it is a feature of Consul Enterprise";

pub(crate) static AUTOPILOT: BodySchema = BodySchema {
    values: &[
        "CleanupDeadServers",
        "LastContactThreshold",
        "MaxTrailingLogs",
        "MinQuorum",
        "ServerStabilizationTime",
    ],
    unsupported: &[
        ("RedundancyZoneTag", ENTERPRISE_FEATURE),
        ("DisableUpgradeMigration", ENTERPRISE_FEATURE),
        ("UpgradeVersionTag", ENTERPRISE_FEATURE),
    ],
    includes: &[&INDEXES],
    ..BodySchema::EMPTY
};

pub(crate) static GOSSIP_KEY: BodySchema = BodySchema {
    values: &["Key"],
    ..BodySchema::EMPTY
};

pub(crate) static JOIN_TOKEN: BodySchema = BodySchema {
    values: &[
        "Node",
        "NodePrefix",
        "MaxUses",
        "TTL",
        "Servers",
        "Services",
        "Gateways",
        "ReadNamespaces",
        "DockerHost",
        "Namespaces",
        "Namespace",
    ],
    ..BodySchema::EMPTY
};

pub(crate) static CLUSTER_CA: BodySchema = BodySchema {
    values: &["RootCert", "SignerCert", "PrivateKey", "Replace", "Force"],
    ..BodySchema::EMPTY
};
