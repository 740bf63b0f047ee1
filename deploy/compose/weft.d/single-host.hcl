# A mesh on this host alone, in which every call is denied until it is allowed. The agent listens on the loopback address only.
# To join a cluster, replace this file with one that has `join_token_file`.
# On a new host, add `docker { namespaces = true }`. On one that has containers in the mesh, that renames their services.
server                   = true
bootstrap_expect         = 1
bind_addr                = "127.0.0.1"
default_intention_policy = "deny"
ui_config { enabled = true }
