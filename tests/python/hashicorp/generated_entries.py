"""Generates random config entries, ACL records and CA settings as resources of Terraform's Consul provider.

`STRUCTURES` lists the fields of Consul's Go client (`api` 1.32). Values are already in Consul's normalised form,
so any difference after reading them back is a bug. Lists and maps are never empty, because Go omits empty ones
when encoding but treats empty and missing as different when comparing.

The following are not generated:
- Consul Enterprise features: the kinds `sameness-group` and `control-plane-request-limit`, `SamenessGroup`,
  failover by locality, and `Namespace` and `Partition` except in routes and splits.
- Fields that the servers write: `Status`, the `Legacy` fields of intentions, and `ParsedFromCheck`.
- Values that weft deliberately rejects: `Required` on extensions that it does not run, CA keys other than P-256,
  and unknown CA settings.
- The CA's `PrivateKey`, which weft deliberately never returns, and therefore also its `RootCert`.
- `InlineBytes`, because the provider does not decode the base64 text that it reads back.
"""

import base64
import itertools
import json
import random
from collections.abc import Callable
from typing import Any

# A structure is a list of terms.
#   Field!type   always present            Field:type   present in half of the cases
#   a|b          one of the alternatives   a+b          both, within one alternative    -   nothing
#   *Name        the terms of another structure
# A type is a structure, a name from `Generator.scalars`, `=one,of,these`, a list `[type]`, a list of one `<type>`, or a map
# `{type}`. Go encodes most durations as numbers (`nanos`), and those of routers and resolvers as text (`duration`).
STRUCTURES = {
    # Consul returns `TransparentProxy` and `AccessLogs` even if they were not written, so they are always set.
    "service-defaults": """Protocol:=tcp,http,http2,grpc Mode:=direct,transparent TransparentProxy!Transparent MutualTLSMode:=strict
        MeshGateway:MeshGateway Expose:Expose ExternalSNI:host|Destination:Destination UpstreamConfig:Upstreams
        MaxInboundConnections:count LocalConnectTimeoutMs:count LocalRequestTimeoutMs:count BalanceInboundConnections:=exact_balance
        RateLimits:RateLimits EnvoyExtensions:<Extension>""",
    "proxy-defaults": """Mode:=direct,transparent TransparentProxy!Transparent MutualTLSMode:=strict Config:ProxyConfig
        MeshGateway:MeshGateway Expose:Expose AccessLogs!AccessLogs EnvoyExtensions:<Extension> FailoverPolicy:FailoverPolicy
        PrioritizeByLocality:Locality""",
    "Transparent": "OutboundListenerPort:port DialedDirectly:bool",
    "MeshGateway": "Mode:=none,local,remote",
    "Expose": "Checks:bool Paths:[ExposePath]",
    "ExposePath": "ListenerPort!port Path!path LocalPathPort!port Protocol:=http,http2",
    "Destination": "Addresses![host] Port!port",
    "Upstreams": "Defaults:Upstream Overrides:[Override]",
    "Upstream": """Protocol:=tcp,http,http2,grpc ConnectTimeoutMs:count Limits:Limits PassiveHealthCheck:PassiveCheck
        MeshGateway:MeshGateway BalanceOutboundConnections:=exact_balance EnvoyListenerJSON:document EnvoyClusterJSON:document""",
    "Override": "Name!name Peer:name *Upstream",
    "Limits": "MaxConnections:percent MaxPendingRequests:percent MaxConcurrentRequests:percent",
    "PassiveCheck": """Interval:nanos MaxFailures:count EnforcingConsecutive5xx:percent MaxEjectionPercent:percent
        BaseEjectionTime:nanos""",
    "RateLimits": "InstanceLevel!InstanceLimits",
    "InstanceLimits": "RequestsPerSecond!count RequestsMaxBurst:count Routes:[RouteLimit]",
    "RouteLimit": "PathExact!path|PathPrefix!path|PathRegex!regex RequestsPerSecond!count RequestsMaxBurst:count",
    "Extension": """Name!=builtin/ext-authz+Required:bool+Arguments!Authorization|Name!=builtin/lua+Arguments!Lua
        ConsulVersion:=>=1.16.0 EnvoyVersion:=>=1.26.0""",
    "Authorization": "ProxyType:=connect-proxy ListenerType:=inbound Config!Authorizer",
    "Authorizer": "GrpcService!AuthorizerService|HttpService!AuthorizerService StatusOnError:status",
    "AuthorizerService": "Target!AuthorizerTarget",
    "AuthorizerTarget": "Service!Named|URI!=127.0.0.1:9191 Timeout:=500ms,15s",
    "Lua": "ProxyType!=connect-proxy Listener!=inbound,outbound Script!text",
    "ProxyConfig": "local_connect_timeout_ms!count protocol:=tcp,http envoy_stats_tags:[name] own:{any}",
    "AccessLogs": """-|Enabled:bool+DisableListenerLogs:bool -|Type!=stdout,stderr|Type!=file+Path!path
        -|JSONFormat!document|TextFormat!text""",
    "FailoverPolicy": "Mode:=sequential Regions:[name]",
    "Locality": "Mode:=none,failover",
    "service-router": "Routes:[Route]",
    "Route": "Match:RouteMatch+Destination:RouteTarget|Match!PrefixMatch+Destination!RewritingTarget",
    "RouteMatch": "HTTP:HttpMatch",
    "HttpMatch": "PathExact:path|PathPrefix:path|PathRegex:regex CaseInsensitive:bool Header:[Header] QueryParam:[Query] Methods:[method]",
    "PrefixMatch": "HTTP!Prefix",
    "Prefix": "PathExact!path|PathPrefix!path",
    "Header": "Name!header Present!true|Exact!text|Prefix!text|Suffix!text|Regex!regex Invert:bool",
    "Query": "Name!name Present!true|Exact!text|Regex!regex",
    "RouteTarget": """Service:=web|Service!=api+ServiceSubset!=v1,v2 Namespace:=default Partition:=default RequestTimeout:duration
        IdleTimeout:duration *Retries RequestHeaders:Modifiers ResponseHeaders:Modifiers""",
    "RewritingTarget": "PrefixRewrite!path *RouteTarget",
    "Retries": "NumRetries:percent RetryOnConnectFailure:bool RetryOnStatusCodes:[status] RetryOn:[condition]",
    "Modifiers": "Add:headers Set:headers Remove:[header]",
    "service-splitter": "Splits!splits",
    "Split": "Namespace:=default Partition:=default RequestHeaders:Modifiers ResponseHeaders:Modifiers",
    "service-resolver": """Redirect!Target|Failover:failover|Subsets!subsets+DefaultSubset:=v1,v2+Failover:failover
        ConnectTimeout:duration RequestTimeout:duration PrioritizeByLocality:Locality LoadBalancer:Balancer""",
    "Subset": "Filter:filter OnlyPassing:bool",
    "Target": "Service!=web+Datacenter:name|Service!=api+ServiceSubset!=v1,v2|Service!=web+Peer!name",
    "Failover": "Service!=api+ServiceSubset:=v1,v2|Datacenters![name]|Targets![Target] Policy:FailoverPolicy",
    "Balancer": """Policy:=random,round_robin|Policy!=least_request+LeastRequestConfig:LeastRequest|Policy!=maglev+HashPolicies:[Hash]
        |Policy!=ring_hash+RingHashConfig:Ring+HashPolicies:[Hash]""",
    "LeastRequest": "ChoiceCount:=2,3,10",
    "Ring": "MinimumRingSize:=16,1024 MaximumRingSize:=4096,8388608",
    "Hash": """SourceIP!true|Field!=header,query_parameter+FieldValue!name|Field!=cookie+FieldValue!name+CookieConfig:Cookie
        Terminal:bool""",
    "Cookie": "Session:bool|TTL!nanos Path:path",
    "service-intentions": "Sources!sources JWT:Jwt",
    "Source": "Name!name Peer:name Action!=allow,deny|Permissions![Permission] Precedence!=9 Type!=consul Description:text",
    "Permission": "Action!=allow,deny HTTP!HttpPermission JWT:Jwt",
    "HttpPermission": "PathExact!path|PathPrefix!path|PathRegex!regex Header:[PermissionHeader] Methods:[method]",
    "PermissionHeader": """Name!header Invert:bool Present!true|Regex!regex|Exact!text+IgnoreCase:bool|Prefix!text+IgnoreCase:bool
        |Suffix!text+IgnoreCase:bool|Contains!text+IgnoreCase:bool""",
    "Jwt": "Providers!<JwtReference>",
    "JwtReference": "Name!=sso VerifyClaims:[Claim]",
    "Claim": "Path![name] Value!text",
    "mesh": """TransparentProxy:MeshTransparent AllowEnablingPermissiveMutualTLS:bool ValidateClusters:bool TLS:MeshTls HTTP:MeshHttp
        Peering:MeshPeering""",
    "MeshTransparent": "MeshDestinationsOnly:bool",
    "MeshTls": "Incoming:Versions Outgoing:Versions",
    "Versions": "TLSMinVersion:=TLS_AUTO,TLSv1_2,TLSv1_3|TLSMinVersion!=TLSv1_2+CipherSuites![cipher] TLSMaxVersion:=TLS_AUTO,TLSv1_3",
    "MeshHttp": "SanitizeXForwardedClientCert:bool Incoming:MeshIncoming",
    "MeshIncoming": "RequestNormalization:Normalization",
    "Normalization": """InsecureDisablePathNormalization:bool MergeSlashes:bool
        HeadersWithUnderscoresAction:=ALLOW,REJECT_REQUEST,DROP_HEADER
        PathWithEscapedSlashesAction:=IMPLEMENTATION_SPECIFIC_DEFAULT,KEEP_UNCHANGED,REJECT_REQUEST,UNESCAPE_AND_REDIRECT""",
    "MeshPeering": "PeerThroughMeshGateways:bool",
    "exported-services": "Services![Exported]",
    "Exported": "Name!name Consumers![Consumer]",
    "Consumer": "Peer!name",
    # Consul replaces a missing `ClockSkewSeconds` by 30.
    "jwt-provider": """JSONWebKeySet!KeySet Issuer:text Audiences:[name] Locations:[Location] Forwarding:Forwarding
        ClockSkewSeconds!count CacheConfig:JwtCache""",
    "KeySet": "Local!LocalKeys|Remote!RemoteKeys",
    "LocalKeys": "JWKS!keys|Filename!path",
    "RemoteKeys": """URI!=https://127.0.0.1:9091/keys RequestTimeoutMs:count CacheDuration:nanos FetchAsynchronously:bool UseSNI:bool
        RetryPolicy:KeyRetries JWKSCluster:KeyCluster""",
    "KeyRetries": "NumRetries:percent RetryPolicyBackOff:BackOff",
    "BackOff": "BaseInterval:=1000000,500000000 MaxInterval:=1000000000,90000000000",
    "KeyCluster": "DiscoveryType:=STRICT_DNS,STATIC,LOGICAL_DNS,EDS,ORIGINAL_DST TLSCertificates:KeyTls ConnectTimeout:nanos",
    "KeyTls": "CaCertificateProviderInstance!CaInstance|TrustedCA!TrustedCa",
    "CaInstance": "InstanceName!name CertificateName:name",
    "TrustedCa": "Filename!path|EnvironmentVariable!name|InlineString!certificate",
    "Location": "Header!TokenHeader|QueryParam!Named|Cookie!Named",
    "TokenHeader": "Name!header ValuePrefix:name Forward:bool",
    "Named": "Name!name",
    "Forwarding": "HeaderName!header PadForwardPayloadHeader:bool",
    "JwtCache": "Size:count",
    "ingress-gateway": "TLS:IngressTls Defaults:IngressLimits Listeners:[IngressListener]",
    "IngressTls": "Enabled:bool SDS:Sds *Versions",
    "Sds": "ClusterName!name CertResource!name",
    "IngressLimits": "MaxConnections:count MaxPendingRequests:count MaxConcurrentRequests:count PassiveHealthCheck:PassiveCheck",
    "IngressListener": "Port!port TLS:IngressTls Protocol!=tcp+Services!<IngressTcp>|Protocol!=http+Services!<IngressHttp>",
    "IngressTcp": "Name!=db *IngressLimits",
    "IngressHttp": """Name!=*|Name!=web,api+Hosts:[host]|Name!=web+Hosts![host]+TLS!ServiceTls RequestHeaders:Modifiers
        ResponseHeaders:Modifiers *IngressLimits""",
    "ServiceTls": "SDS:Sds",
    "terminating-gateway": "Services:[Linked]",
    "Linked": "Name!name CAFile:path|CAFile!path+CertFile!path+KeyFile!path SNI:host DisableAutoHostRewrite:bool",
    "api-gateway": "Listeners![ApiListener]",
    "ApiListener": "Name!name Port!port Protocol!=tcp|Protocol!=http+Hostname:host+Default:ApiPolicy+Override:ApiPolicy TLS:ApiTls",
    "ApiPolicy": "JWT:Jwt",
    "ApiTls": "Certificates![Certificate] MinVersion:=TLSv1_2,TLSv1_3|MinVersion!=TLSv1_2+CipherSuites![cipher] MaxVersion:=TLSv1_3",
    "Certificate": "Kind!=inline-certificate,file-system-certificate Name!name",
    "http-route": "Parents:[Parent] Hostnames:[host] Rules:[Rule]",
    "Parent": "Kind!=api-gateway Name!name SectionName:name",
    "Rule": "Filters:RuleFilters ResponseFilters:ResponseFilters Matches:[RuleMatch] Services:[RuleService]",
    "Filters": "Headers:[Modifiers] URLRewrite:Rewrite",
    "RuleFilters": "*Filters RetryFilter:Retries TimeoutFilter:Timeouts JWT:Jwt",
    "ResponseFilters": "Headers:[Modifiers]",
    "Rewrite": "Path!path",
    "Timeouts": "RequestTimeout:nanos IdleTimeout:nanos",
    "RuleMatch": "Path!RulePath Method:method Headers:[RuleHeader] Query:[RuleQuery]",
    "RulePath": "Match!=exact,prefix+Value!path|Match!=regex+Value!regex",
    "RuleHeader": "Name!header Match!=present|Match!=exact,prefix,suffix+Value!text|Match!=regex+Value!regex",
    "RuleQuery": "Name!name Match!=present|Match!=exact+Value!text|Match!=regex+Value!regex",
    "RuleService": "Name!=web,api Weight!count Filters:RuleFilters ResponseFilters:ResponseFilters",
    "tcp-route": "Parents:[Parent] Services:<TcpService>",
    "TcpService": "Name!=db",
    # The kind inline-certificate is omitted, because weft never returns a private key.
    "file-system-certificate": "Certificate!path PrivateKey!path",
    # The arguments of the provider's other resources.
    "consul_acl_policy": "name!name description:text rules!rules datacenters:[name]",
    "consul_acl_role": "name!name description:text *Identities",
    "consul_acl_token": "description:text local:bool expiration_time:expiration *Identities",
    "Identities": """policies:<policy> service_identities:<ServiceIdentity> node_identities:<NodeIdentity>
        templated_policies:<Template>""",
    "ServiceIdentity": "service_name!name",
    "NodeIdentity": "node_name!name datacenter!=dc1",
    "Template": """template_name!=builtin/dns,builtin/nomad-server,builtin/nomad-client
        |template_name!=builtin/service,builtin/node,builtin/api-gateway+template_variables!<Variables>""",
    "Variables": "name!name",
    "consul_acl_auth_method": """name!name type!=jwt display_name:text description:text max_token_ttl:=5m,1h30m
        token_locality:=local,global config_json!MethodConfig""",
    "MethodConfig": """JWTValidationPubKeys!<public> JWTSupportedAlgs:<algorithm> BoundIssuer:host BoundAudiences:[name]
        ClaimMappings:{name} ListClaimMappings:{name} ExpirationLeeway:=30s,2m NotBeforeLeeway:=30s ClockSkewLeeway:=10s""",
    "consul_acl_binding_rule": """auth_method!method_name description:text
        bind_type!=service,role,node,policy+bind_name!name|bind_type!=templated-policy+bind_name!=builtin/node+bind_vars!<Variables>""",
    "consul_certificate_authority": "connect_provider!=consul config_json!CaConfig",
    "CaConfig": """LeafCertTTL!=72h,1h30m,24h0m0s|leaf_cert_ttl!=48h IntermediateCertTTL:=8760h,5678h RootCertTTL:=87600h,43800h
        RotationPeriod:=2160h CSRMaxPerSecond!count CSRMaxConcurrent:percent -|PrivateKeyType!=ec+PrivateKeyBits!=256""",
}
FIXED_NAMES = {"proxy-defaults": "global", "mesh": "mesh", "exported-services": "default"}
KINDS = [name for name in STRUCTURES if name.islower() and not name.startswith("consul_")]
RECORDS = [name for name in STRUCTURES if name.startswith("consul_acl_")]
COPIES = 4
"""Number of entries of each kind, and of records of each type, that one seed generates."""
TEXTS = ["plain", "two words", 'a "quoted" <b> & \\', "größer ✓", "123", "true"]
CONDITIONS = """5xx gateway-error reset connect-failure envoy-ratelimited retriable-4xx refused-stream cancelled deadline-exceeded
    internal resource-exhausted unavailable"""
WILDCARD_SOURCE = {"Name": "*", "Action": "deny", "Precedence": 8, "Type": "consul"}
RULES = [
    'key_prefix "a/" { policy = "read" }',
    '# why\nservice "web" {\n  policy = "write"\n}\n',
    '{"operator": "read"}',
]


class Generator:
    """Generates the resources for one seed."""

    def __init__(self, seed: int, given: dict[str, str]) -> None:
        """`given` holds a `certificate`, its `key`, the `public` key, and an `expiration` time for tokens."""
        self.seed, self.random, self.given = seed, random.Random(seed), given
        # Many names and ports must be unique within their entry.
        self.numbers = itertools.count(1)
        self.scalars = self.plain_scalars() | self.composed_scalars()

    def resources(self) -> dict[str, dict[str, Any]]:
        """Returns the resources by type and name, in Terraform's JSON syntax."""
        entries = self.foundation()
        needed = [f"consul_config_entry.{name}" for name in entries]
        for kind in KINDS:
            for copy in range(1 if kind in FIXED_NAMES else COPIES):
                name = FIXED_NAMES.get(kind, f"own{copy}" if kind == "service-defaults" else f"service{copy}")
                fields = self.structure(f"*{kind} Meta:{{text}}")
                entries[f"{kind}-{name}"] = entry(kind, name, fields) | {"depends_on": needed}
        resources = {"consul_config_entry": entries}
        for record in RECORDS:
            resources[record] = {f"copy{copy}": self.arguments(record) for copy in range(COPIES)}
        authority = self.arguments("consul_certificate_authority")
        if self.seed % 2 == 0:
            # Use the older `config` argument, with which the provider sends numbers as strings.
            authority["config"] = json.loads(authority.pop("config_json"))
        return resources | {"consul_certificate_authority": {"ca": authority}}

    def foundation(self) -> dict[str, Any]:
        """Returns the fixed entries that the random entries refer to."""
        protocols = {"db": "tcp", "web": "http", "api": "http"} | {f"service{copy}": "http" for copy in range(COPIES)}
        entries = {
            f"protocol-{name}": entry("service-defaults", name, {"Protocol": protocol, "TransparentProxy": {}})
            for name, protocol in protocols.items()
        }
        entries["subsets"] = entry("service-resolver", "api", {"Subsets": {"v1": {"OnlyPassing": True}, "v2": {}}})
        keys = {"JSONWebKeySet": {"Local": {"Filename": "/keys"}}, "ClockSkewSeconds": 30}
        return entries | {"sso": entry("jwt-provider", "sso", keys)}

    def arguments(self, resource: str) -> dict[str, Any]:
        arguments = self.value(resource)
        if "config_json" in arguments:
            # The provider compares this string with Go's JSON encoding, so key order and spacing must match.
            arguments["config_json"] = json.dumps(arguments["config_json"], sort_keys=True, separators=(",", ":"))
        if resource == "consul_acl_role" and "policies" in arguments:
            arguments["policies"] = [policy.replace(".name}", ".id}") for policy in arguments["policies"]]
        return arguments

    def structure(self, terms: str) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for term in " ".join(terms.split()).replace(" |", "|").split():
            for field in self.random.choice(term.split("|")).split("+"):
                if field.startswith("*"):
                    fields |= self.value(field[1:])
                elif "!" in field or (field != "-" and self.random.random() < 0.5):
                    key, form = field.split("!" if "!" in field else ":", 1)
                    fields[key] = self.value(form)
        return fields

    def value(self, form: str) -> Any:
        if form[0] == "=":
            word = self.random.choice(form[1:].split(","))
            return int(word) if word.isdigit() else word
        if form[0] in "[<{":
            values = [self.value(form[1:-1]) for _ in range(1 if form[0] == "<" else self.random.randint(1, 3))]
            if form[0] == "{":
                return {self.value("name"): value for value in values}
            return [value for at, value in enumerate(values) if value not in values[:at]]
        return self.structure(STRUCTURES[form]) if form in STRUCTURES else self.scalars[form]()

    def plain_scalars(self) -> dict[str, Callable[[], Any]]:
        choices: dict[str, list[Any]] = {
            "bool": [True, True, False],
            "true": [True],
            "count": [1, 7, 100, 5000],
            "percent": [0, 1, 50, 100],
            "status": [404, 500, 503],
            "nanos": [10**6, 15 * 10**8, 10**10, 36 * 10**11],
            "duration": ["500ms", "1.5s", "15s", "1m30s", "1h0m0s"],
            "text": TEXTS,
            "any": [*TEXTS, 0, -3, 1.5, 10**12, False, [1, "a"], {"inner": {"deep": True}}],
            "regex": ["/v[0-9]+/.*", "/(a|b)\\.html"],
            "method": ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"],
            "condition": CONDITIONS.split(),
            "cipher": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"],
            "filter": ["Service.Meta.version == v1", '"canary" in Service.Tags'],
            "document": ['{"name": "own"}'],
            "keys": [base64.b64encode(b'{"keys": []}').decode()],
            "rules": RULES,
            "algorithm": ["RS256"],
            "policy": ["${consul_acl_policy.copy0.name}", "${consul_acl_policy.copy1.name}"],
            "method_name": ["${consul_acl_auth_method.copy0.name}"],
        } | {name: [text] for name, text in self.given.items()}
        return {name: lambda values=values: self.random.choice(values) for name, values in choices.items()}

    def composed_scalars(self) -> dict[str, Callable[[], Any]]:
        def name() -> str:
            # The random first letter prevents the names from being generated in sorted order.
            return f"{self.random.choice('azm')}{next(self.numbers)}"

        return {
            "name": name,
            "port": lambda: 10_000 + next(self.numbers),
            "host": lambda: f"{name()}.example",
            "path": lambda: f"/{name()}",
            "header": lambda: f"{self.random.choice(['X', 'x'])}-{name()}",
            "headers": lambda: {header: self.value("text") for header in self.value("[header]")},
            "subsets": lambda: {subset: self.value("Subset") for subset in ("v1", "v2")},
            "failover": lambda: {"*": self.value("Failover")},
            "sources": lambda: self.value("[Source]") + self.random.choice([[], [WILDCARD_SOURCE]]),
            "splits": self.splits,
        }

    def splits(self) -> list[dict[str, Any]]:
        weights = self.random.choice([[100], [0, 100], [66.67, 33.33], [0.01, 49.99, 50]])
        targets = [
            {"Service": "web"},
            {"Service": "api", "ServiceSubset": "v2"},
            {"Service": "api", "ServiceSubset": "v1"},
        ]
        return [
            self.value("Split") | target | {"Weight": weight} for weight, target in zip(weights, targets, strict=False)
        ]


def entry(kind: str, name: str, fields: dict[str, Any]) -> dict[str, Any]:
    return {"kind": kind, "name": name, "config_json": json.dumps(fields)}
