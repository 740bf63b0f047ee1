//! Builds the settings for Raft, autopilot, DNS, HTTP, views, limits, health checks and logging.

use std::collections::BTreeMap;

use super::identity::is_dns_label;
use super::network::parse_recursor;
use super::values::ConfigBuilder;
use crate::address_template;
use crate::definition::ScriptCheckPolicy;
use crate::problem::ProblemCode;
use crate::raw::{
    RawAutopilot, RawDns, RawHttp, RawLimits, RawLogStore, RawPerformance, RawRequestLimits,
    RawSoa, RawViews,
};
use crate::runtime::{
    AutopilotConfig, ChecksConfig, DnsConfig, LimitMode, LimitsConfig, LogConfig, MinimumLogLevel,
    RaftLogstoreBackend, RateLimitSettings, RecursorStrategy, RuntimeHttpConfig, RuntimeRaftConfig,
    ServedViews, SoaConfig, ViewsLimits,
};

impl ConfigBuilder<'_> {
    pub(super) fn raft(
        &mut self,
        performance: &RawPerformance,
        store: &RawLogStore,
        snapshot_threshold: Option<i64>,
        snapshot_interval: Option<&str>,
        trailing_logs: Option<i64>,
    ) -> RuntimeRaftConfig {
        let segment = store.wal.as_ref().and_then(|wal| wal.segment_size_mb);
        RuntimeRaftConfig {
            multiplier: self.count_u32(
                "performance.raft_multiplier",
                // 0 means the default, as in Consul.
                performance.raft_multiplier.filter(|factor| *factor != 0),
                1,
                1..=10,
            ),
            snapshot_threshold: self.count_u64(
                "raft_snapshot_threshold",
                snapshot_threshold,
                16_384,
                1,
            ),
            snapshot_interval: self.duration_at_least(
                "raft_snapshot_interval",
                snapshot_interval,
                "30s",
                "100ms",
            ),
            trailing_logs: self.count_u64("raft_trailing_logs", trailing_logs, 10_240, 0),
            backend: self.log_backend(store.backend.as_deref()),
            segment_size_bytes: u64::from(self.count_u32(
                "raft_logstore.wal.segment_size_mb",
                segment,
                64,
                1..=1_024,
            )) << 20,
            rpc_hold_timeout: self.duration(
                "performance.rpc_hold_timeout",
                performance.rpc_hold_timeout.as_deref(),
                "7s",
            ),
            lease_reads: performance.lease_reads.unwrap_or(false),
        }
    }

    fn log_backend(&mut self, given: Option<&str>) -> RaftLogstoreBackend {
        let key = "raft_logstore.backend";
        if given.is_some_and(|backend| backend.eq_ignore_ascii_case("boltdb")) {
            let message = "raft_logstore.backend \"boltdb\" is not supported; weft's write-ahead log is used instead";
            self.problem(
                ProblemCode::Advice,
                key,
                message,
                Some("write \"wal\" or \"sled\""),
            );
            return RaftLogstoreBackend::Wal;
        }
        let words = [
            ("wal", RaftLogstoreBackend::Wal),
            ("sled", RaftLogstoreBackend::Sled),
            ("default", RaftLogstoreBackend::Wal),
        ];
        self.choice(key, given, &words, RaftLogstoreBackend::Wal)
    }

    pub(super) fn autopilot(&mut self, raw: &RawAutopilot) -> AutopilotConfig {
        AutopilotConfig {
            cleanup_dead_servers: raw.cleanup_dead_servers.unwrap_or(true),
            last_contact_threshold: self.duration_at_least(
                "autopilot.last_contact_threshold",
                raw.last_contact_threshold.as_deref(),
                "1s",
                "1ms",
            ),
            max_trailing_logs: self.count_u64(
                "autopilot.max_trailing_logs",
                raw.max_trailing_logs,
                250,
                0,
            ),
            min_quorum: self.count_u32("autopilot.min_quorum", raw.min_quorum, 0, 0..=99),
            await_restore: raw.await_restore.unwrap_or(false),
            upgrade_finalize_after: self.duration(
                "autopilot.upgrade_finalize_after",
                raw.upgrade_finalize_after.as_deref(),
                "168h",
            ),
            server_stabilization_time: self.duration(
                "autopilot.server_stabilization_time",
                raw.server_stabilization_time.as_deref(),
                "10s",
            ),
        }
    }

    pub(super) fn dns(
        &mut self,
        raw: &RawDns,
        recursors: &[String],
        own: &[std::net::SocketAddr],
    ) -> DnsConfig {
        let strategy = [
            ("sequential", RecursorStrategy::Sequential),
            ("random", RecursorStrategy::Random),
        ];
        DnsConfig {
            recursors: self.recursors(recursors, own),
            recursor_strategy: self.choice(
                "dns_config.recursor_strategy",
                raw.recursor_strategy.as_deref(),
                &strategy,
                RecursorStrategy::Sequential,
            ),
            recursor_timeout: self.duration(
                "dns_config.recursor_timeout",
                raw.recursor_timeout.as_deref(),
                "2s",
            ),
            node_ttl: self.duration("dns_config.node_ttl", raw.node_ttl.as_deref(), "0s"),
            service_ttl: self.service_ttl(raw.service_ttl.as_ref()),
            only_passing: raw.only_passing.unwrap_or(false),
            allow_stale: raw.allow_stale.unwrap_or(true),
            max_stale: self.duration("dns_config.max_stale", raw.max_stale.as_deref(), "87600h"),
            use_cache: raw.use_cache.unwrap_or(false),
            cache_max_age: self.duration(
                "dns_config.cache_max_age",
                raw.cache_max_age.as_deref(),
                "0s",
            ),
            a_record_limit: self.count_usize("dns_config.a_record_limit", raw.a_record_limit, 0, 0),
            udp_answer_limit: self.count_usize(
                "dns_config.udp_answer_limit",
                raw.udp_answer_limit,
                3,
                0,
            ),
            enable_truncate: raw.enable_truncate.unwrap_or(false),
            disable_compression: raw.disable_compression.unwrap_or(false),
            node_meta_txt: raw.enable_additional_node_meta_txt.unwrap_or(true),
            soa: self.soa(raw.soa.clone().unwrap_or_default()),
        }
    }

    fn soa(&mut self, raw: RawSoa) -> SoaConfig {
        let mut seconds = |name: &str, given, default| {
            self.count_u32(
                &format!("dns_config.soa.{name}"),
                given,
                default,
                0..=i64::from(i32::MAX),
            )
        };
        SoaConfig {
            expire_seconds: seconds("expire", raw.expire, 86_400),
            min_ttl_seconds: seconds("min_ttl", raw.min_ttl, 0),
            refresh_seconds: seconds("refresh", raw.refresh, 3_600),
            retry_seconds: seconds("retry", raw.retry, 600),
        }
    }

    fn service_ttl(
        &mut self,
        given: Option<&BTreeMap<String, String>>,
    ) -> BTreeMap<String, std::time::Duration> {
        let mut out = BTreeMap::new();
        for (name, text) in given.into_iter().flatten() {
            let ttl = self.duration(&format!("dns_config.service_ttl.{name}"), Some(text), "0s");
            out.insert(name.clone(), ttl);
        }
        out
    }

    /// Parses the recursor addresses. Rejects the agent's own DNS addresses (`own`), because queries would loop.
    fn recursors(
        &mut self,
        given: &[String],
        own: &[std::net::SocketAddr],
    ) -> Vec<std::net::SocketAddr> {
        let mut out = Vec::new();
        for text in given {
            let expanded = address_template::expand(text, &self.machine.interfaces);
            let by_name = |name: &str| {
                self.machine
                    .resolve
                    .and_then(|resolve| resolve(name).or_else(|| resolve(&format!("{name}:53"))))
            };
            match expanded
                .as_deref()
                .map(|text| parse_recursor(text).or_else(|| by_name(text)))
            {
                Ok(Some(address)) if self.is_own(address, own) => self.problem(
                    ProblemCode::BadValue,
                    "recursors",
                    format!(
                        "recursors: {text:?} is this agent's own DNS port; use another resolver, \
                         or change ports.dns"
                    ),
                    None,
                ),
                Ok(Some(address)) => out.push(address),
                Ok(None) => {
                    let message = format!(
                        "recursors: {text:?} is not an address such as 9.9.9.9 or 9.9.9.9:53, nor \
                         a name that resolves"
                    );
                    self.problem(ProblemCode::BadValue, "recursors", message, None);
                }
                Err(error) => self.problem(
                    ProblemCode::BadValue,
                    "recursors",
                    format!("recursors: {error}"),
                    None,
                ),
            }
        }
        out
    }

    fn is_own(&self, address: std::net::SocketAddr, own: &[std::net::SocketAddr]) -> bool {
        let ip = address.ip().to_canonical();
        let of_this_host = ip.is_loopback()
            || ip.is_unspecified()
            || self.machine.interfaces.iter().any(|one| one.address == ip);
        own.iter().any(|own| {
            own.port() == address.port()
                && (own.ip() == ip || own.ip().is_unspecified() && of_this_host)
        })
    }

    pub(super) fn http(&mut self, raw: RawHttp) -> RuntimeHttpConfig {
        let headers = raw.response_headers.unwrap_or_default();
        for (name, value) in &headers {
            let bad = http::HeaderName::try_from(name).is_err()
                || http::HeaderValue::try_from(value).is_err();
            if bad {
                let key = format!("http_config.response_headers.{name}");
                self.problem(
                    ProblemCode::BadValue,
                    &key,
                    format!("{name:?} is not a header with a valid value"),
                    None,
                );
            }
        }
        let mut networks = Vec::new();
        for text in raw.allow_write_http_from.unwrap_or_default() {
            match address_template::parse_network(&text) {
                Some(network) => networks.push(network),
                None => {
                    let message = format!("{text:?} is not a network such as 10.0.0.0/8");
                    self.problem(
                        ProblemCode::BadValue,
                        "http_config.allow_write_http_from",
                        message,
                        None,
                    );
                }
            }
        }
        RuntimeHttpConfig {
            block_endpoints: raw.block_endpoints.unwrap_or_default(),
            response_headers: headers,
            allow_write_from: networks,
            allowed_hosts: self.allowed_hosts(raw.allowed_hosts.unwrap_or_default()),
            use_cache: raw.use_cache.unwrap_or(true),
            max_header_bytes: self.count_usize(
                "http_config.max_header_bytes",
                // 0 and negative numbers mean the default, as in Consul.
                raw.max_header_bytes.filter(|bytes| *bytes > 0),
                65_536,
                4_096,
            ),
            read_header_timeout: self.duration(
                "http_config.read_header_timeout",
                raw.read_header_timeout.as_deref(),
                "10s",
            ),
            stall_timeout: self.duration_at_least(
                "http_config.stall_timeout",
                raw.stall_timeout.as_deref(),
                "30s",
                "1s",
            ),
            read_timeout: self.timeout("http_config.read_timeout", raw.read_timeout.as_deref()),
            write_timeout: self.timeout("http_config.write_timeout", raw.write_timeout.as_deref()),
            idle_timeout: self.duration(
                "http_config.idle_timeout",
                raw.idle_timeout.as_deref(),
                "120s",
            ),
        }
    }

    fn allowed_hosts(&mut self, given: Vec<String>) -> Vec<String> {
        let mut hosts = Vec::new();
        for text in given {
            let host = text.trim_end_matches('.').to_lowercase();
            if !host.split('.').all(is_dns_label) {
                let key = "http_config.allowed_hosts";
                let message = format!("{key}: {text:?} is not a host name");
                let hint = Some("specify only the host name, without https:// or a port");
                self.problem(ProblemCode::BadValue, key, message, hint);
            }
            hosts.push(host);
        }
        hosts
    }

    pub(super) fn views(&mut self, raw: &RawViews) -> ViewsLimits {
        let mut time = |name: &str, given: &Option<String>, default| {
            self.duration_at_least(&format!("views.{name}"), given.as_deref(), default, "1ms")
        };
        let idle_ttl = time("idle_ttl", &raw.idle_ttl, "72h");
        let missing_idle_ttl = time("missing_idle_ttl", &raw.missing_idle_ttl, "10m");
        let first_wait = time("first_wait", &raw.first_wait, "3s");
        ViewsLimits {
            max: self.count_usize("views.max", raw.max, 4_096, 1),
            max_bytes: self.count_usize("views.max_bytes", raw.max_bytes, 256 << 20, 1 << 20),
            idle_ttl,
            missing_idle_ttl,
            first_wait,
            server: self.served_views(raw),
        }
    }

    fn served_views(&mut self, raw: &RawViews) -> ServedViews {
        let rate = 1..=i64::from(u32::MAX);
        ServedViews {
            agents: self.count_usize("views.server_agents", raw.server_agents, 16_384, 1),
            per_agent: self.count_usize("views.server_per_agent", raw.server_per_agent, 8_192, 1),
            views: self.count_usize("views.server_max", raw.server_max, 65_536, 1),
            streams_per_second: self.count_u32(
                "views.server_begins_per_second",
                raw.server_begins_per_second,
                200,
                rate.clone(),
            ),
            streams_burst: self.count_u32(
                "views.server_begins_burst",
                raw.server_begins_burst,
                400,
                rate,
            ),
        }
    }

    fn rates(&mut self, key: &str, raw: Option<&RawRequestLimits>) -> RateLimitSettings {
        let raw = raw.cloned().unwrap_or_default();
        let modes = [
            ("disabled", LimitMode::Disabled),
            ("permissive", LimitMode::Permissive),
            ("enforcing", LimitMode::Enforcing),
        ];
        let place = format!("{key}.mode");
        RateLimitSettings {
            mode: self.choice(&place, raw.mode.as_deref(), &modes, LimitMode::Disabled),
            read: Self::rate(raw.read_rate),
            write: Self::rate(raw.write_rate),
        }
    }

    pub(super) fn limits(&mut self, raw: &RawLimits) -> LimitsConfig {
        let mut time = |name: &str, given: &Option<String>, default| {
            self.duration_at_least(&format!("limits.{name}"), given.as_deref(), default, "1ms")
        };
        let https_handshake_timeout = time(
            "https_handshake_timeout",
            &raw.https_handshake_timeout,
            "5s",
        );
        let rpc_handshake_timeout = time("rpc_handshake_timeout", &raw.rpc_handshake_timeout, "5s");
        let rpc_client_timeout = time("rpc_client_timeout", &raw.rpc_client_timeout, "15s");
        let mut length = |name: &str, given, default, least| {
            self.count_usize(&format!("limits.{name}"), given, default, least)
        };
        LimitsConfig {
            http_max_blocking_queries: length(
                "http_max_blocking_queries",
                raw.http_max_blocking_queries,
                16_384,
                1,
            ),
            http_max_conns: length("http_max_conns", raw.http_max_conns, 8_192, 1),
            http_max_conns_per_client: length(
                "http_max_conns_per_client",
                no_limit_below_zero(raw.http_max_conns_per_client),
                200,
                0,
            ),
            http_max_request_body_bytes: length(
                "http_max_request_body_size",
                raw.http_max_request_body_size,
                1 << 20,
                1,
            ),
            kv_max_value_bytes: length("kv_max_value_size", raw.kv_max_value_size, 524_288, 1),
            txn_max_request_bytes: length("txn_max_req_len", raw.txn_max_req_len, 524_288, 1),
            rpc_max_conns_per_client: length(
                "rpc_max_conns_per_client",
                no_limit_below_zero(raw.rpc_max_conns_per_client),
                100,
                0,
            ),
            rpc_max_blocking_queries_per_agent: length(
                "rpc_max_blocking_queries_per_agent",
                raw.rpc_max_blocking_queries_per_agent,
                4_096,
                1,
            ),
            rpc_max_calls: length("rpc_max_calls", raw.rpc_max_calls, 16_384, 1),
            https_handshake_timeout,
            rpc_handshake_timeout,
            rpc_client_timeout,
            rpc_rate: Self::rate(raw.rpc_rate),
            rpc_max_burst: self.count_u32(
                "limits.rpc_max_burst",
                raw.rpc_max_burst,
                1_000,
                0..=i64::from(u32::MAX),
            ),
            request: self.rates("limits.request_limits", raw.request_limits.as_ref()),
            source: self.rates("limits.source_limits", raw.source_limits.as_ref()),
        }
    }

    pub(super) fn log(
        &mut self,
        level: Option<&str>,
        json: Option<bool>,
        file: Option<String>,
        rotate_bytes: Option<i64>,
        rotate_duration: Option<&str>,
        rotate_max_files: Option<i64>,
    ) -> LogConfig {
        let levels = [
            ("TRACE", MinimumLogLevel::Trace),
            ("DEBUG", MinimumLogLevel::Debug),
            ("INFO", MinimumLogLevel::Info),
            ("WARN", MinimumLogLevel::Warn),
            ("ERR", MinimumLogLevel::Error),
            ("ERROR", MinimumLogLevel::Error),
        ];
        let rotate_bytes = self.count_u64("log_rotate_bytes", rotate_bytes, 0, 0);
        let kept = self.count("log_rotate_max_files", rotate_max_files, 0, -1..=1_000_000);
        LogConfig {
            level: self.choice("log_level", level, &levels, MinimumLogLevel::Info),
            json: json.unwrap_or(false),
            syslog_facility: None,
            file: Self::path(file),
            rotate_bytes: (rotate_bytes > 0).then_some(rotate_bytes),
            rotate_duration: self.duration("log_rotate_duration", rotate_duration, "24h"),
            // As in Consul, 0 keeps all files and −1 keeps none.
            rotate_max_files: (kept != 0).then(|| u32::try_from(kept).unwrap_or(0)),
        }
    }

    pub(super) fn checks(
        &mut self,
        interval: Option<&str>,
        discard: Option<bool>,
        max: Option<i64>,
        scripts: ScriptCheckPolicy,
        [link_local, agent_tls]: [Option<bool>; 2],
    ) -> ChecksConfig {
        ChecksConfig {
            update_interval: self.duration("check_update_interval", interval, "5m"),
            discard_output: discard.unwrap_or(false),
            output_max_bytes: self.count_usize("check_output_max_size", max, 4_096, 1),
            scripts,
            link_local: link_local.unwrap_or(false),
            agent_tls: agent_tls.unwrap_or(false),
        }
    }
}

/// Maps negative values to 0. As in Consul, both mean "unlimited" for these limits.
fn no_limit_below_zero(given: Option<i64>) -> Option<i64> {
    given.map(|number| number.max(0))
}
