# shellcheck shell=bash
# A single server that requires ACL tokens, and reads its configuration from weft.d. Commands use its management token.
umask 077
# shellcheck source=/dev/null
source "$SAMPLE_SOURCE/samples/server.sh" || return
export WEFT_HTTP_TOKEN
WEFT_HTTP_TOKEN=$(cat /proc/sys/kernel/random/uuid)
cat >weft.d/acl.hcl <<END
acl {
  enabled        = true
  default_policy = "deny"
  # Only in a sample should an agent use the management token for its own requests.
  tokens {
    initial_management = "$WEFT_HTTP_TOKEN"
    agent              = "$WEFT_HTTP_TOKEN"
  }
}
END
restart_server || return
echo "ACLs are enabled. WEFT_HTTP_TOKEN contains the management token."
