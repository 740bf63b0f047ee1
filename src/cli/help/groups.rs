//! The top-level commands, grouped by task.

/// Commands for one kind of task.
pub(super) struct CommandGroup {
    pub(super) heading: &'static str,
    /// The commands that `weft --help` shows, each with a summary that fits in 80 columns.
    pub(super) common: &'static [(&'static str, &'static str)],
    /// Commands that are listed only by `weft help --all`.
    pub(super) other: &'static [&'static str],
}

pub(super) const GROUPS: &[CommandGroup] = &[
    CommandGroup {
        heading: "Set up a cluster",
        common: &[
            ("agent", "Run a server or a client agent in the foreground"),
            (
                "init",
                "Create the keys and the configuration for a new cluster",
            ),
            ("setup", "Install and start weft as a systemd service"),
            (
                "join-token",
                "Create a token with which a new machine joins",
            ),
        ],
        other: &[
            "service",
            "validate",
            "reload",
            "join",
            "leave",
            "force-leave",
            "machine",
            "discover",
            "migrate",
            "capture",
        ],
    },
    CommandGroup {
        heading: "Run and connect services",
        common: &[
            ("run", "Run a program as a service in the mesh"),
            ("services", "List, register and deregister services"),
            ("intention", "Allow or deny calls between services"),
            ("apply", "Apply routes, gateways and intentions from files"),
            (
                "config",
                "List, read, write and delete single config entries",
            ),
            (
                "canary",
                "Gradually shift traffic to a new version of a service",
            ),
            (
                "maint",
                "Take a node or a service out of rotation for maintenance",
            ),
        ],
        other: &[
            "containers",
            "sidecar",
            "namespace",
            "peering",
            "query",
            "connect",
            "proxy",
        ],
    },
    CommandGroup {
        heading: "Monitor and troubleshoot",
        common: &[
            ("status", "Show whether the cluster is healthy"),
            ("nodes", "List the nodes with their health"),
            (
                "edges",
                "Show which services call each other, with rates and latency",
            ),
            ("check", "Find problems, and suggest remedies"),
            (
                "explain",
                "Explain why a call fails, or why a service is unhealthy",
            ),
            ("monitor", "Stream the log of an agent"),
        ],
        other: &[
            "stat", "top", "tap", "changes", "members", "catalog", "info", "rtt", "views", "debug",
        ],
    },
    CommandGroup {
        heading: "Manage data and access",
        common: &[
            ("kv", "Read and write the key/value store"),
            ("acl", "Manage ACL tokens, policies and roles"),
            ("snapshot", "Back up and restore the cluster"),
        ],
        other: &[
            "lock", "session", "watch", "event", "login", "logout", "audit", "revoke", "operator",
            "recover",
        ],
    },
    CommandGroup {
        heading: "Manage certificates and keys",
        common: &[],
        other: &["ca", "tls", "acme", "keygen", "keyring"],
    },
    CommandGroup {
        heading: "Other commands",
        common: &[],
        other: &["help", "version", "completion", "man"],
    },
];
