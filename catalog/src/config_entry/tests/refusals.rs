//! Validation tests for each config entry kind: invalid entries and their expected error messages.

use weft_proto::ids::UnixMillis;

use super::{refused, stored};
use crate::config_entry::intentions;

#[test]
fn invalid_service_and_proxy_defaults_are_rejected() {
    refused(&[
        (
            r#"{"Kind":"service-defaults","Name":"*"}"#,
            "use proxy-defaults",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","MaxRequestHeadersKB":8193}"#,
            "MaxRequestHeadersKB must be at most 8192, not 8193",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Mode":"sideways"}"#,
            "Mode: \"sideways\" is not one of \"direct\", \"transparent\"",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","MeshGateway":{"Mode":"bogus"}}"#,
            "MeshGateway.Mode",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","MutualTLSMode":"lax"}"#,
            "MutualTLSMode",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Expose":{"Paths":[{"Protocol":"tcp"}]}}"#,
            "Expose.Paths[0].Protocol",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Expose":{"Paths":[{"ListenerPort":70000}]}}"#,
            "at most 65535",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Destination":{"Port":80}}"#,
            "Destination.Addresses",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Destination":{"Addresses":["*.a.com"],"Port":80}}"#,
            "wildcard",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Destination":{"Addresses":["a.com"]}}"#,
            "Invalid Port number 0",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","UpstreamConfig":{"Defaults":{"Name":"y"}}}"#,
            "must not have a Name",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","UpstreamConfig":{"Overrides":[{}]}}"#,
            "Overrides[0]: Name is required",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","UpstreamConfig":{"Overrides":[{"Name":"y"},{"Name":"Y"}]}}"#,
            "is listed twice",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","UpstreamConfig":{"Defaults":{"PassiveHealthCheck":{"MaxEjectionPercent":101}}}}"#,
            "percentage",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","UpstreamConfig":{"Defaults":{"PassiveHealthCheck":{"Interval":"-1s"}}}}"#,
            "must be >= 0",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","BalanceInboundConnections":"fair"}"#,
            "exact_balance",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","RateLimits":{"InstanceLevel":{"RequestsMaxBurst":5}}}"#,
            "RequestsPerSecond",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","RateLimits":{"InstanceLevel":{"Routes":[{"RequestsPerSecond":5}]}}}"#,
            "exactly one of",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","RateLimits":{"InstanceLevel":{"Routes":[{"PathExact":"/a"}]}}}"#,
            "RequestsPerSecond must be greater",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","EnvoyExtensions":[{}]}"#,
            "EnvoyExtensions[0]: Name is required",
        ),
        (
            r#"{"Kind":"proxy-defaults","AccessLogs":{"Type":"file"}}"#,
            "AccessLogs.Path",
        ),
        (
            r#"{"Kind":"proxy-defaults","AccessLogs":{"Type":"pipe"}}"#,
            "AccessLogs.Type",
        ),
        (
            r#"{"Kind":"proxy-defaults","AccessLogs":{"JSONFormat":"a","TextFormat":"b"}}"#,
            "not both",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Meta":{"":"b"}}"#,
            "Meta: a key is empty",
        ),
    ]);
}

#[test]
fn invalid_routers_and_splitters_are_rejected() {
    let route = |inside: &str| {
        format!(r#"{{"Kind":"service-router","Name":"web","Routes":[{{{inside}}}]}}"#)
    };
    for (inside, expected) in [
        (
            r#""Match":{"HTTP":{"PathPrefix":"beta"}}"#,
            "Route[0] PathPrefix doesn't start with '/': \"beta\"",
        ),
        (
            r#""Match":{"HTTP":{"PathExact":"beta"}}"#,
            "Route[0] PathExact doesn't start with '/'",
        ),
        (
            r#""Match":{"HTTP":{"PathExact":"/b","PathPrefix":"/c"}}"#,
            "Route[0] should only contain at most one of PathExact",
        ),
        (
            r#""Match":{"HTTP":{"PathRegex":"["}}"#,
            "not a valid RE2 expression",
        ),
        (
            r#""Match":{"HTTP":{"Header":[{"Present":true}]}}"#,
            "Route[0] Header[0] missing required Name field",
        ),
        (
            r#""Match":{"HTTP":{"Header":[{"Name":"x"}]}}"#,
            "should only contain one of Present, Exact, Prefix, Suffix, or Regex",
        ),
        (
            r#""Match":{"HTTP":{"Header":[{"Name":"x","Present":true,"Exact":"y"}]}}"#,
            "should only contain one of",
        ),
        (
            r#""Match":{"HTTP":{"Header":[{"Name":"x","Contains":"y"}]}}"#,
            "should only contain one of",
        ),
        (
            r#""Match":{"HTTP":{"QueryParam":[{"Present":true}]}}"#,
            "Route[0] QueryParam[0] missing required Name field",
        ),
        (
            r#""Match":{"HTTP":{"QueryParam":[{"Name":"x"}]}}"#,
            "should only contain one of Present, Exact, or Regex",
        ),
        (
            r#""Match":{"HTTP":{"Methods":["GET","get"]}}"#,
            "Methods contains \"GET\" more than once",
        ),
        (
            r#""Destination":{"PrefixRewrite":"/x"}"#,
            "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix",
        ),
        (
            r#""Match":{"HTTP":{"PathRegex":"/x"}},"Destination":{"PrefixRewrite":"/x"}"#,
            "cannot make use of PrefixRewrite",
        ),
        (r#""Destination":{"PerTryTimeout":"-1s"}"#, "must be >= 0"),
        (
            r#""Destination":{"RequestTimeout":"1s","PerTryTimeout":"1s"}"#,
            "PerTryTimeout '1s' must be less than RequestTimeout '1s'",
        ),
        (
            r#""Destination":{"RetryOnStatusCodes":[5000]}"#,
            "is not an HTTP status",
        ),
    ] {
        refused(&[(&route(inside), expected)]);
    }
    assert_eq!(
        stored(r#"{"Kind":"service-splitter","Name":"w","Splits":[{"Weight":99.996}]}"#),
        r#"{"Kind":"service-splitter","Name":"w","Splits":[{"Weight":100}]}"#
    );
    refused(&[
        (
            r#"{"Kind":"service-splitter","Name":"web"}"#,
            "no splits configured",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":50},{"Weight":50,"Service":"WEB"}]}"#,
            "split destination occurs more than once",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":33,"Service":"a"}]}"#,
            "the sum of all split weights must be 100, not 33.000000",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":99.99}]}"#,
            "must be 100, not 99.990000",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":-50},{"Weight":150,"Service":"a"}]}"#,
            "between 0 and 100, not -50",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":100}],"HashPolicies":[{"Field":"cookie"}]}"#,
            "Bad HashPolicies[0]: FieldValue is required",
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":"half"}]}"#,
            "is not a percentage",
        ),
    ]);
}

#[test]
fn invalid_resolvers_are_rejected() {
    let with = |inside: &str| format!(r#"{{"Kind":"service-resolver","Name":"web",{inside}}}"#);
    for (inside, expected) in [
        (r#""Redirect":{}"#, "Redirect is empty"),
        (
            r#""Redirect":{"ServiceSubset":"v1"}"#,
            "Redirect.ServiceSubset defined without Redirect.Service",
        ),
        (
            r#""Redirect":{"Service":"x"},"Subsets":{"v1":{}}"#,
            "Redirect and Subsets cannot both be set",
        ),
        (
            r#""Redirect":{"Service":"x"},"Failover":{"*":{"Service":"y"}}"#,
            "Redirect and Failover cannot both be set",
        ),
        (
            r#""Redirect":{"Service":"x","Peer":"p","Datacenter":"d"}"#,
            "Redirect.Peer cannot be set with Redirect.Datacenter",
        ),
        (
            r#""DefaultSubset":"v1""#,
            "DefaultSubset \"v1\" is not a valid subset",
        ),
        (r#""Subsets":{"":{}}"#, "Subset defined with empty name"),
        (
            r#""Subsets":{"Bad_Name":{}}"#,
            "Subset \"Bad_Name\" is invalid: must be 63 characters or fewer",
        ),
        (r#""Subsets":{"-a":{}}"#, "is invalid"),
        (
            r#""Subsets":{"v1":{"Filter":"bogus =="}}"#,
            "Filter for subset \"v1\" is not a valid expression",
        ),
        (
            r#""Subsets":{"v1":{"Filter":"bogus == 1"}}"#,
            "Selector \"bogus\" is not valid",
        ),
        (
            r#""Failover":{"*":{}}"#,
            "Bad Failover[\"*\"] one of Service, ServiceSubset",
        ),
        (
            r#""Failover":{"v9":{"Service":"x"}}"#,
            "Bad Failover[\"v9\"]: not a valid subset",
        ),
        (
            r#""Failover":{"*":{"ServiceSubset":"zz"}}"#,
            "Bad Failover[\"*\"].ServiceSubset \"zz\" is not a valid subset of \"\"",
        ),
        (
            r#""Failover":{"*":{"Datacenters":[""]}}"#,
            "Bad Failover[\"*\"].Datacenters: found empty datacenter",
        ),
        (
            r#""Failover":{"*":{"Service":"x","Targets":[{"Service":"y"}]}}"#,
            "Targets cannot be set with",
        ),
        (r#""Failover":{"*":{"Targets":[{}]}}"#, "Targets[0]: one of"),
        (
            r#""Failover":{"*":{"Targets":[{"Peer":"p","ServiceSubset":"v1"}]}}"#,
            "Peer cannot be set with",
        ),
        (
            r#""Failover":{"*":{"Targets":[{"ServiceSubset":"zz"}]}}"#,
            "is not a valid subset of",
        ),
        (
            r#""Failover":{"*":{"Service":"x","Policy":{"Mode":"order-by-locality"}}}"#,
            "Policy.Mode",
        ),
        (
            r#""ConnectTimeout":"-5s""#,
            "Bad ConnectTimeout '-5s', must be >= 0",
        ),
        (
            r#""PrioritizeByLocality":{"Mode":"near"}"#,
            "PrioritizeByLocality.Mode: \"near\" is not one of \"none\", \"failover\"",
        ),
        (r#""LoadBalancer":{"Policy":"best"}"#, "LoadBalancer.Policy"),
        (
            r#""LoadBalancer":{"Policy":"random","RingHashConfig":{}}"#,
            "RingHashConfig only makes sense",
        ),
        (
            r#""LoadBalancer":{"Policy":"random","HashPolicies":[{"SourceIP":true}]}"#,
            "HashPolicies only makes sense",
        ),
        (
            r#""LoadBalancer":{"Policy":"maglev","SlowStartWindow":"1m"}"#,
            "SlowStartWindow has no effect with policy \"maglev\"",
        ),
        (
            r#""LoadBalancer":{"Policy":"maglev","HashPolicies":[{}]}"#,
            "one of Field or SourceIP is required",
        ),
        (
            r#""LoadBalancer":{"Policy":"maglev","HashPolicies":[{"Field":"header"}]}"#,
            "FieldValue is required",
        ),
        (
            r#""LoadBalancer":{"Policy":"maglev","HashPolicies":[{"Field":"header","FieldValue":"x","CookieConfig":{}}]}"#,
            "needs Field to be \"cookie\"",
        ),
        (
            r#""LoadBalancer":{"Policy":"maglev","HashPolicies":[{"Field":"cookie","FieldValue":"x","CookieConfig":{"Session":true,"TTL":"1s"}}]}"#,
            "cannot have a TTL",
        ),
    ] {
        refused(&[(&with(inside), expected)]);
    }
}

#[test]
fn invalid_intentions_are_rejected() {
    let with = |inside: &str| {
        format!(r#"{{"Kind":"service-intentions","Name":"db","Sources":[{inside}]}}"#)
    };
    for (inside, expected) in [
        ("", "At least one source is required"),
        (r#"{"Action":"allow"}"#, "Sources[0].Name is required"),
        (
            r#"{"Name":"we*","Action":"allow"}"#,
            "wildcard character '*' cannot be used with partial values",
        ),
        (
            r#"{"Name":"web"}"#,
            "Sources[0].Action must be set to 'allow' or 'deny'",
        ),
        (
            r#"{"Name":"web","Action":"allow","Type":"other"}"#,
            "Type must be set to 'consul'",
        ),
        (
            r#"{"Name":"web","Action":"allow"},{"Name":"web","Action":"deny"}"#,
            "more than once",
        ),
        (
            r#"{"Name":"web","Action":"allow","Permissions":[{"Action":"allow","HTTP":{"PathExact":"/"}}]}"#,
            "Action must be omitted if Permissions are specified",
        ),
        (
            r#"{"Name":"web","Permissions":[{"HTTP":{"PathExact":"/"}}]}"#,
            "Permissions[0].Action must be set to either 'allow' or 'deny'",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow"}]}"#,
            "HTTP or JWT is required",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow","HTTP":{}}]}"#,
            "HTTP should not be empty",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"PathPrefix":"x"}}]}"#,
            "doesn't start with '/'",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"Methods":["BREW"]}}]}"#,
            "invalid method \"BREW\"",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"Header":[{"Name":"x","Regex":"a","IgnoreCase":true}]}}]}"#,
            "IgnoreCase",
        ),
        (
            r#"{"Name":"web","Permissions":[{"Action":"allow","JWT":{"Providers":[{"VerifyClaims":[]}]}}]}"#,
            "provider name is required",
        ),
        (
            r#"{"Name":"web","Action":"allow","Peer":"*"}"#,
            "Peer must name one peer",
        ),
    ] {
        refused(&[(&with(inside), expected)]);
    }
    for (source, destination, expected) in [
        ("web", "db", 9),
        ("*", "db", 8),
        ("web", "*", 6),
        ("*", "*", 5),
    ] {
        assert_eq!(intentions::precedence(source, destination), expected);
    }
}

#[test]
fn invalid_gateways_and_routes_are_rejected() {
    let many_rules = format!(
        r#"{{"Kind":"http-route","Name":"r","Hostnames":["a.example"{}],"Rules":[{}{{}}]}}"#,
        r#","b.example""#.repeat(100),
        "{},".repeat(100)
    );
    refused(&[
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Protocol":"http"}]}"#,
            "No service declared for listener with port 80",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Services":[{"Name":"a"},{"Name":"b"}]}]}"#,
            "Multiple services per listener are only supported for protocol = 'http' (listener on port 80)",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Services":[{"Name":"*"}]}]}"#,
            "Wildcard service name is only valid for protocol = 'http'",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Services":[{"Name":""}]}]}"#,
            "Service name cannot be blank",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Protocol":"x","Services":[{"Name":"a"}]}]}"#,
            "'x' is an unsupported protocol",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Services":[{"Name":"a","Hosts":["x"]}]}]}"#,
            "Associating hosts to a service is not supported for the tcp protocol",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Services":[{"Name":"a"}]},{"Port":80,"Services":[{"Name":"b"}]}]}"#,
            "port 80 declared on two listeners",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Protocol":"http","Services":[{"Name":"*","Hosts":["a"]}]}]}"#,
            "Associating hosts to a wildcard service is not supported",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","Listeners":[{"Port":80,"Protocol":"http","Services":[{"Name":"a","Hosts":["x.*.com"]}]}]}"#,
            "is not valid",
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"g","TLS":{"TLSMinVersion":"SSL3"}}"#,
            "TLSMinVersion",
        ),
        (
            r#"{"Kind":"terminating-gateway","Name":"g","Services":[{"Name":""}]}"#,
            "Service name cannot be blank.",
        ),
        (
            r#"{"Kind":"terminating-gateway","Name":"g","Services":[{"Name":"a"},{"Name":"a"}]}"#,
            "more than once within a namespace",
        ),
        (
            r#"{"Kind":"terminating-gateway","Name":"g","Services":[{"Name":"a","CertFile":"x"}]}"#,
            "must have a CertFile, CAFile, and KeyFile",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"a","Port":80,"Protocol":"udp"}]}"#,
            "Protocol: \"udp\"",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"a","Port":80,"Protocol":"http"},{"Name":"a","Port":81,"Protocol":"http"}]}"#,
            "multiple listeners with the same name",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"a","Port":80,"Protocol":"http"},{"Name":"b","Port":80,"Protocol":"tcp"}]}"#,
            "listener \"b\": port 80 is also used by listener \"a\", which has protocol \"http\"",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"a","Port":80,"Protocol":"http","Hostname":"a.example.com","TLS":{"Certificates":[{"Name":"c"}]}},{"Name":"b","Port":80,"Protocol":"http"}]}"#,
            "which uses TLS",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"a","Port":80,"Protocol":"http","Hostname":"a.*.com"}]}"#,
            "is not valid",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","FrontendTLS":{"Default":{"Mode":"x"}}}"#,
            "FrontendTLS.Default.Mode",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","FrontendTLS":{"PerPort":[{"Port":1,"Validation":{"CACertificateRefs":[{"Name":"a"},{"Name":"b"}]}}]}}"#,
            "must name one CA certificate, not 2",
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Defaults":{"PassiveHealthCheck":{"MaxEjectionPercent":101}}}"#,
            "Defaults.PassiveHealthCheck.MaxEjectionPercent",
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Parents":[{"Kind":"mesh","Name":"g"}]}"#,
            "Parents[0].Kind",
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Rules":[{"Matches":[{"Path":{"Match":"exact","Value":"x"}}]}]}"#,
            "doesn't start with '/'",
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Rules":[{"Services":[{}]}]}"#,
            "rule[0] service[0]: Name is required",
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Rules":[{"Filters":{"JWT":{"Providers":[{}]}}}]}"#,
            "provider name is required",
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Rules":[{"Matches":[{"Query":[{"Match":"exact","Name":"a","Invert":true}]}]}]}"#,
            "Invert",
        ),
        (&many_rules, "together at most 10000 are allowed"),
    ]);
}

#[test]
fn invalid_tcp_routes_certificates_and_mesh_entries_are_rejected() {
    refused(&[
        (
            r#"{"Kind":"tcp-route","Name":"r","Services":[{"Name":"a"},{"Name":"b"}]}"#,
            "only supports one service",
        ),
        (
            r#"{"Kind":"tcp-route","Name":"r","Services":[{"Name":"a","Weight":1},{"Name":"b","Weight":0}]}"#,
            "Services[1].Weight must be at least 1",
        ),
        (
            r#"{"Kind":"inline-certificate","Name":"c","Certificate":"x","PrivateKey":"y"}"#,
            "failed to parse Certificate PEM",
        ),
        (
            r#"{"Kind":"file-system-certificate","Name":"c","PrivateKey":"/x"}"#,
            "Certificate is required",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c"}"#,
            "1 to 100 host names, not 0",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["*.a.example"]}"#,
            "is a wildcard, which needs a change in the DNS",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["192.0.2.1"]}"#,
            "is an address",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example/"]}"#,
            "is not a host name",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example"],"Directory":"http://ca.example/dir"}"#,
            "is not the https:// URL",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example"],"Contacts":["ops"]}"#,
            "is not an address such as mailto:",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example"],"EAB":{"KeyID":"k","HMACKey":"a b"}}"#,
            "EAB.HMACKey is not a key in base64url",
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example"],"DirectoryCA":"/etc/ca.pem"}"#,
            "for a path, use DirectoryCAFile",
        ),
        (
            r#"{"Kind":"mesh","TLS":{"Incoming":{"TLSMinVersion":"TLSv1_3","TLSMaxVersion":"TLSv1_2"}}}"#,
            "less than the configured min version",
        ),
        (
            r#"{"Kind":"mesh","HTTP":{"Incoming":{"RequestNormalization":{"PathWithEscapedSlashesAction":"x"}}}}"#,
            "PathWithEscapedSlashesAction",
        ),
        (
            r#"{"Kind":"jwt-provider","Name":"j"}"#,
            "JSONWebKeySet is required",
        ),
        (
            r#"{"Kind":"jwt-provider","Name":"j","JSONWebKeySet":{}}"#,
            "exactly one of Local or Remote",
        ),
        (
            r#"{"Kind":"jwt-provider","Name":"j","JSONWebKeySet":{"Remote":{"URI":"ftp://x"}}}"#,
            "begins with http://",
        ),
        (
            r#"{"Kind":"jwt-provider","Name":"j","JSONWebKeySet":{"Local":{"JWKS":"x"}},"Locations":[{}]}"#,
            "Locations[0]",
        ),
        (
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"a"}]}"#,
            "must have at least one consumer",
        ),
        (
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"a","Consumers":[{}]}]}"#,
            "must define the name of one Peer",
        ),
    ]);
}

#[test]
fn fault_injection_requires_expiry_and_valid_delay_or_abort() {
    let route = |fault: &str| {
        format!(
            r#"{{"Kind":"service-router","Name":"web","Routes":[{{"Destination":{{"Fault":{fault}}}}}]}}"#
        )
    };
    let with = |inside: &str| route(&format!(r#"{{"Until":"2026-11-23T09:31:53Z",{inside}}}"#));
    for (inside, expected) in [
        (
            r#""Header":[]"#,
            "Route[0] Fault: Delay or Abort is required",
        ),
        (
            r#""Header":[{"Name":"x"}]"#,
            "Fault Header[0] should only contain one of",
        ),
        (
            r#""Delay":{"FixedDelay":"1s"}"#,
            "Delay.Percentage must be a percentage between 0.01 and 100, not 0",
        ),
        (
            r#""Delay":{"Percentage":100.01,"FixedDelay":"1s"}"#,
            "not 100.01",
        ),
        (
            r#""Delay":{"Percentage":1}"#,
            "Delay.FixedDelay must be a duration of up to 10m",
        ),
        (
            r#""Delay":{"Percentage":1,"FixedDelay":"11m"}"#,
            "not \"11m0s\"",
        ),
        (
            r#""Abort":{"Percentage":1}"#,
            "Abort needs HTTPStatus or GRPCStatus",
        ),
        (
            r#""Abort":{"Percentage":1,"HTTPStatus":200}"#,
            "200 is not an error status",
        ),
        (
            r#""Abort":{"Percentage":1,"GRPCStatus":"GONE"}"#,
            "\"GONE\" is not a gRPC error status",
        ),
        (
            r#""Abort":{"Percentage":1,"HTTPStatus":500,"GRPCStatus":"INTERNAL"}"#,
            "not both",
        ),
    ] {
        refused(&[(&with(inside), expected)]);
    }
    let endless = r#"{"Abort":{"Percentage":1,"HTTPStatus":500}}"#;
    refused(&[(
        &route(endless),
        "Until must be the time at which the faults end",
    )]);
    // Istio's spelling of the field names is also accepted.
    let istio = with(
        r#""abort":{"httpStatus":500,"percentage":0.5},"delay":{"fixedDelay":"7s","percentage":"10"}"#,
    );
    let entry = super::parse(&istio).unwrap();
    let stored = r#"{"Until":"2026-11-23T09:31:53Z","Delay":{"FixedDelay":"7s","Percentage":10},"Abort":{"HTTPStatus":500,"Percentage":0.5}}"#;
    assert!(entry.json().contains(stored), "{}", entry.json());
    let end = 1_795_426_313_000;
    let at = |now| entry.check_at(UnixMillis(now));
    assert_eq!(at(end - 1), Ok(vec![]));
    assert_eq!(at(end - 86_400_000), Ok(vec![]));
    let late = at(end - 86_400_001).unwrap_err().to_string();
    assert!(late.contains("is more than 24 hours from now"), "{late}");
    let over = at(end).unwrap();
    assert!(
        over[0].contains("it ended at 2026-11-23T09:31:53Z"),
        "{over:?}"
    );
}

#[test]
fn mirror_requires_destination_and_nonzero_percentage() {
    for (mirror, expected) in [
        (
            "{}",
            "Route[0] Mirror: Service or ServiceSubset is required",
        ),
        (r#"{"Percent":5}"#, "Service or ServiceSubset is required"),
        (
            r#"{"Service":"b","Percent":0}"#,
            "Route[0] Mirror: Percent must be a percentage between 0.01 and 100, not 0",
        ),
    ] {
        let entry = format!(
            r#"{{"Kind":"service-router","Name":"web","Routes":[{{"Destination":{{"Mirror":{mirror}}}}}]}}"#
        );
        refused(&[(&entry, expected)]);
    }
}
