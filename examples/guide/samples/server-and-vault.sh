# shellcheck shell=bash
# A single server that reads its configuration from weft.d, and a Vault server in development mode.
sample_require vault || return
if (: <>/dev/tcp/127.0.0.1/8200) 2>/dev/null; then
  echo "error: another program, probably Vault, is listening on 127.0.0.1:8200. Stop that program first." >&2
  return 1
fi
export VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=root
vault server -dev -dev-root-token-id="$VAULT_TOKEN" -dev-no-store-token >vault.log 2>&1 &
# Vault mounts secret/ at the end of its startup.
sample_wait vault read sys/mounts/secret || return
echo "Started Vault. VAULT_ADDR and VAULT_TOKEN contain its address and its root token."
# shellcheck source=/dev/null
source "$SAMPLE_SOURCE/samples/server.sh"
