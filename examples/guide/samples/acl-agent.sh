# shellcheck shell=bash
# A development agent that requires ACL tokens. Commands use its management token.
umask 077
weft init -directory=unused -server=demo=127.0.0.1 -token-sink-file=first.token >/dev/null && rm -r unused || return
export WEFT_HTTP_TOKEN
WEFT_HTTP_TOKEN=$(cat first.token)
cat >acl.hcl <<END
acl {
  enabled        = true
  default_policy = "deny"
  # Only in a sample should an agent use the management token for its own requests.
  tokens {
    initial_management = "$WEFT_HTTP_TOKEN"
    agent              = "$WEFT_HTTP_TOKEN"
    dns                = "$WEFT_HTTP_TOKEN"
  }
}
END
sample_agent -config-file=acl.hcl || return
echo "ACLs are enabled. WEFT_HTTP_TOKEN and the file first.token contain the management token."
