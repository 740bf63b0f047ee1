# The resources and data sources of Terraform's provider for Consul. terraform.py adds the provider and the backend.
#
# Left out, because only Consul Enterprise has them: ACL records in namespaces, partitions, licenses, network areas and segments.
# Left out, because Consul has removed its API: consul_config_entry_v2_exported_services.
# Left out, because it needs a second cluster: the resource consul_peering.

variable "public_key" {
  type = string
}

variable "expiration_time" {
  type = string
}

# ACLs

resource "consul_acl_policy" "keys" {
  name        = "keys"
  description = "Reads the settings"
  datacenters = ["dc1"]
  rules       = <<-RULES
    key_prefix "settings/" {
      policy = "read"
    }
  RULES
}

resource "consul_acl_policy" "nodes" {
  name  = "nodes"
  rules = jsonencode({ node_prefix = { "" = { policy = "read" } } })
}

resource "consul_acl_role" "web" {
  name        = "web"
  description = "Runs web"
  policies    = [consul_acl_policy.keys.id]
  service_identities {
    service_name = "web"
    datacenters  = ["dc1"]
  }
  node_identities {
    node_name  = "outside"
    datacenter = "dc1"
  }
  templated_policies {
    template_name = "builtin/service"
    datacenters   = ["dc1"]
    template_variables {
      name = "api"
    }
  }
}

resource "consul_acl_token" "web" {
  description = "for web"
  policies    = [consul_acl_policy.keys.name]
  roles       = [consul_acl_role.web.name]
  service_identities {
    service_name = "web"
    datacenters  = ["dc1", "dc2"] # Consul sorts them.
  }
  templated_policies {
    template_name = "builtin/dns"
  }
}

resource "consul_acl_role" "attached" {
  name = "attached"
  lifecycle {
    ignore_changes = [policies]
  }
}

resource "consul_acl_role_policy_attachment" "nodes" {
  role_id = consul_acl_role.attached.id
  policy  = consul_acl_policy.nodes.name
}

resource "consul_acl_token" "attached" {
  accessor_id     = "6a1253d2-1785-44fd-91c2-f8e78c745511"
  local           = true
  expiration_time = var.expiration_time
  lifecycle {
    ignore_changes = [policies, roles]
  }
}

resource "consul_acl_token_policy_attachment" "nodes" {
  token_id = consul_acl_token.attached.id
  policy   = consul_acl_policy.nodes.name
}

resource "consul_acl_token_role_attachment" "web" {
  token_id = consul_acl_token.attached.id
  role     = consul_acl_role.web.name
  # Each attachment reads the token and writes all of it, so two at once would lose one.
  depends_on = [consul_acl_token_policy_attachment.nodes]
}

resource "consul_acl_auth_method" "jobs" {
  name           = "jobs"
  type           = "jwt"
  display_name   = "Jobs"
  max_token_ttl  = "10m"
  token_locality = "local"
  config_json = jsonencode({
    JWTValidationPubKeys = [var.public_key]
    BoundAudiences       = ["consul.io"]
    ClaimMappings        = { service = "service" }
  })
}

resource "consul_acl_binding_rule" "services" {
  auth_method = consul_acl_auth_method.jobs.name
  selector    = "value.service != \"admin\""
  bind_type   = "service"
  bind_name   = "$${value.service}"
}

resource "consul_acl_auth_method" "tasks" {
  name = "tasks"
  type = "aws-iam"
  config_json = jsonencode({
    BoundIAMPrincipalARNs  = ["arn:aws:iam::111122223333:role/weft/*"]
    EnableIAMEntityDetails = true
    IAMEntityTags          = ["service"]
    MaxRetries             = 2
    STSEndpoint            = "http://127.0.0.1:1"
    IAMEndpoint            = "http://127.0.0.1:1"
  })
}

resource "consul_acl_binding_rule" "tasks" {
  auth_method = consul_acl_auth_method.tasks.name
  selector    = "entity_tags.service != \"\""
  bind_type   = "service"
  bind_name   = "$${entity_tags.service}"
}

# Keys

resource "consul_keys" "single" {
  key {
    path   = "single/color"
    value  = "grün"
    flags  = 7
    delete = true
  }
}

resource "consul_key_prefix" "settings" {
  path_prefix = "settings/"
  subkeys     = { "size" = "3", "with space/empty" = "" }
  subkey {
    path  = "flagged"
    value = "yes"
    flags = 2
  }
}

# The catalog

resource "consul_node" "outside" {
  name    = "outside"
  address = "127.0.0.31"
  meta    = { rack = "a" }
}

resource "consul_service" "billing" {
  name                = "billing"
  node                = consul_node.outside.name
  port                = 443
  tags                = ["b", "a"]
  meta                = { team = "money" }
  enable_tag_override = true
  weights             = { passing = 5, warning = 2 }
  check {
    check_id                          = "billing-http"
    name                              = "Responds"
    notes                             = "Checked from outside"
    status                            = "passing"
    http                              = "https://127.0.0.31/health"
    method                            = "HEAD"
    tls_skip_verify                   = true
    interval                          = "5s"
    timeout                           = "1s"
    deregister_critical_service_after = "1m30s"
    header {
      name  = "X-From"
      value = ["mesh", "test"]
    }
  }
}

resource "consul_service" "plain" {
  name = "plain"
  node = consul_node.outside.name
}

resource "consul_agent_service" "local" {
  name    = "local"
  address = "127.0.0.21"
  port    = 8080
  tags    = ["old"]
}

resource "consul_catalog_entry" "old" {
  node    = "old"
  address = "127.0.0.32"
  service {
    id      = "old-1"
    name    = "old"
    address = "127.0.0.32"
    port    = 80
    tags    = ["old"]
  }
}

resource "consul_prepared_query" "billing" {
  name             = "billing"
  service          = consul_service.billing.name
  only_passing     = true
  near             = "_agent"
  tags             = ["a", "!c"]
  node_meta        = { rack = "a" }
  service_meta     = { team = "money" }
  ignore_check_ids = ["noisy"]
  failover {
    nearest_n   = 2
    datacenters = ["dc3", "dc2"]
  }
  dns {
    ttl = "30s"
  }
}

resource "consul_prepared_query" "template" {
  name    = "near-"
  service = "$${match(1)}"
  connect = true
  template {
    type              = "name_prefix_match"
    regexp            = "^near-(.*)$"
    remove_empty_tags = true
  }
  failover {
    targets {
      peer = "east"
    }
    targets {
      datacenter = "dc2"
    }
  }
}

# The mesh

resource "consul_intention" "old" {
  source_name      = "web"
  destination_name = "db"
  action           = "allow"
  description      = "By the API from before config entries"
  meta             = { ticket = "7" }
}

resource "consul_config_entry" "proxies" {
  kind        = "proxy-defaults"
  name        = "global"
  config_json = jsonencode({ Config = { protocol = "http" }, TransparentProxy = {}, AccessLogs = {} })
}

resource "consul_config_entry_service_defaults" "shop" {
  name                    = "shop"
  protocol                = "http"
  max_inbound_connections = 100
  meta                    = { team = "shop" }
  expose {
    checks = true
  }
  mesh_gateway {
    mode = "local"
  }
  transparent_proxy {
    outbound_listener_port = 15001
    dialed_directly        = true
  }
  upstream_config {
    defaults {
      connect_timeout_ms = 2000
      limits {
        max_connections         = 10
        max_pending_requests    = 20
        max_concurrent_requests = 30
      }
      mesh_gateway {
        mode = "remote"
      }
      passive_health_check {
        interval                  = "10s"
        max_failures              = 3
        enforcing_consecutive_5xx = 50
        max_ejection_percent      = 20
        base_ejection_time        = "30s"
      }
    }
  }
}

resource "consul_config_entry_service_resolver" "web" {
  name            = "web"
  default_subset  = "v1"
  connect_timeout = "1m30s"
  request_timeout = "500ms"
  dynamic "subsets" {
    for_each = ["v1", "v2"]
    content {
      name         = subsets.value
      filter       = "Service.Meta.version == ${subsets.value}"
      only_passing = true
    }
  }
  failover {
    subset_name = "*"
    targets {
      service = "spare"
    }
  }
  load_balancer {
    policy = "ring_hash"
    ring_hash_config {
      minimum_ring_size = 1024
      maximum_ring_size = 4096
    }
    hash_policies {
      field       = "cookie"
      field_value = "id"
      # Without `cookie_config`, which the provider cannot put into its state.
    }
  }
  depends_on = [consul_config_entry.proxies]
}

resource "consul_config_entry_service_splitter" "web" {
  name = consul_config_entry_service_resolver.web.name
  dynamic "splits" {
    for_each = { v1 = 87.5, v2 = 12.5 }
    content {
      service        = "web"
      service_subset = splits.key
      weight         = splits.value
      request_headers {
        set = { "X-Version" = splits.key }
      }
      response_headers {
        remove = ["Server"]
      }
    }
  }
}

resource "consul_config_entry_service_router" "front" {
  name = "front"
  routes {
    match {
      http {
        path_prefix = "/admin"
        methods     = ["PUT", "GET"]
        header {
          name  = "X-Debug"
          exact = "1"
        }
      }
    }
    destination {
      service               = "admin"
      prefix_rewrite        = "/"
      request_timeout       = "10s"
      idle_timeout          = "1m0s"
      num_retries           = 2
      retry_on              = ["reset"]
      retry_on_status_codes = [503, 502]
    }
  }
  depends_on = [consul_config_entry.proxies]
}

resource "consul_config_entry_service_intentions" "web" {
  name = "web"
  sources {
    name       = "audit"
    type       = "consul"
    precedence = 9
    permissions {
      action = "allow"
      http {
        path_exact = "/v1" # The provider does not send `path_prefix`.
        methods    = ["HEAD", "GET"]
      }
    }
  }
  sources {
    name       = "*"
    type       = "consul"
    precedence = 8
    action     = "deny"
  }
  depends_on = [consul_config_entry.proxies]
}

# A namespace, with names that `default` has too

resource "consul_namespace" "staging" {
  name        = "staging"
  description = "Beside production"
  meta        = { team = "shop" }
}

resource "consul_acl_policy" "staging" {
  name  = "staging"
  rules = <<-RULES
    namespace "${consul_namespace.staging.name}" {
      service_prefix "" {
        policy = "write"
      }
    }
  RULES
}

resource "consul_service" "staging" {
  name      = "billing"
  namespace = consul_namespace.staging.name
  node      = consul_node.outside.name
  port      = 8443
  check {
    check_id = "billing-http"
    name     = "Responds"
    status   = "passing"
    tcp      = "127.0.0.31:8443"
    interval = "5s"
    timeout  = "1s"
  }
}

resource "consul_config_entry" "staging" {
  kind        = "service-resolver"
  name        = "web"
  namespace   = consul_namespace.staging.name
  config_json = jsonencode({ Redirect = { Service = "billing" } })
  depends_on  = [consul_config_entry.proxies]
}

resource "consul_config_entry_service_defaults" "staging" {
  name      = "shop"
  namespace = consul_namespace.staging.name
  protocol  = "http"
  # The provider reads these three blocks whether they were written or not.
  expose {
    checks = true
  }
  mesh_gateway {
    mode = "local"
  }
  transparent_proxy {
    outbound_listener_port = 15001
    dialed_directly        = true
  }
}

resource "consul_config_entry_service_intentions" "staging" {
  name      = "web"
  namespace = consul_namespace.staging.name
  dynamic "sources" {
    for_each = ["default", consul_namespace.staging.name]
    content {
      name       = "audit"
      namespace  = sources.value
      type       = "consul"
      precedence = 9
      action     = "allow"
    }
  }
}

resource "consul_intention" "staging" {
  source_name           = "web"
  source_namespace      = consul_namespace.staging.name
  destination_name      = "db"
  destination_namespace = consul_namespace.staging.name
  action                = "allow"
}

# The cluster

resource "consul_certificate_authority" "built_in" {
  connect_provider = "consul"
  config_json      = jsonencode({ LeafCertTTL = "48h", RotationPeriod = "2160h", IntermediateCertTTL = "5678h" })
}

resource "consul_autopilot_config" "servers" {
  cleanup_dead_servers      = false
  last_contact_threshold    = "1s"
  max_trailing_logs         = 500
  server_stabilization_time = "5s"
}

resource "consul_peering_token" "east" {
  peer_name = "east"
  meta      = { region = "east" }
}

# Data sources

data "consul_acl_auth_method" "jobs" {
  name = consul_acl_auth_method.jobs.name
}

data "consul_acl_policy" "keys" {
  name = consul_acl_policy.keys.name
}

data "consul_acl_role" "web" {
  name = consul_acl_role.web.name
}

data "consul_acl_token" "web" {
  accessor_id = consul_acl_token.web.id
}

data "consul_acl_token_secret_id" "web" {
  accessor_id = consul_acl_token.web.id
}

data "consul_agent_config" "client" {}

data "consul_agent_self" "client" {}

data "consul_autopilot_health" "servers" {}

data "consul_datacenters" "all" {}

data "consul_config_entry" "proxies" {
  kind = consul_config_entry.proxies.kind
  name = consul_config_entry.proxies.name
}

data "consul_keys" "single" {
  key {
    name = "color"
    path = "single/color"
  }
  depends_on = [consul_keys.single]
}

data "consul_key_prefix" "settings" {
  path_prefix = consul_key_prefix.settings.path_prefix
}

data "consul_nodes" "all" {
  depends_on = [consul_node.outside]
}

data "consul_services" "all" {
  depends_on = [consul_service.billing]
}

data "consul_service" "billing" {
  name = consul_service.billing.name
  tag  = "a"
}

data "consul_service_health" "billing" {
  name    = consul_service.billing.name
  passing = true
}

data "consul_service" "staging" {
  name = consul_service.staging.name
  query_options {
    namespace = consul_service.staging.namespace
  }
}

data "consul_peering" "east" {
  peer_name = consul_peering_token.east.peer_name
}

data "consul_peerings" "all" {
  depends_on = [consul_peering_token.east]
}

output "secret" {
  value     = data.consul_acl_token_secret_id.web.secret_id
  sensitive = true
}

# For each data source: what it has read, and what it should have.
output "read" {
  value = {
    acl_auth_method  = [data.consul_acl_auth_method.jobs.max_token_ttl, "10m0s"]
    acl_policy       = [data.consul_acl_policy.keys.rules, consul_acl_policy.keys.rules]
    acl_role         = [data.consul_acl_role.web.policies[*].name, ["keys"]]
    acl_token        = [data.consul_acl_token.web.roles[*].name, ["web"]]
    agent_config     = [data.consul_agent_config.client.node_name, "c1-dc1"]
    agent_self       = [data.consul_agent_self.client.datacenter, "dc1"]
    autopilot_health = [data.consul_autopilot_health.servers.servers[*].name, ["s1-dc1"]]
    datacenters      = [data.consul_datacenters.all.datacenters, ["dc1"]]
    config_entry     = [jsondecode(data.consul_config_entry.proxies.config_json).Config.protocol, "http"]
    keys             = [data.consul_keys.single.var.color, "grün"]
    key_prefix       = [data.consul_key_prefix.settings.subkeys.size, "3"]
    nodes            = [contains(data.consul_nodes.all.node_names, "outside"), true]
    services         = [contains(data.consul_services.all.names, "billing"), true]
    service          = [data.consul_service.billing.service[*].node_name, ["outside"]]
    staging_service  = [data.consul_service.staging.service[*].port, ["8443"]]
    service_health   = [data.consul_service_health.billing.results[*].service[0].port, [443]]
    peering          = [data.consul_peering.east.state, "PENDING"]
    peerings         = [data.consul_peerings.all.peers[*].name, ["east"]]
  }
}
