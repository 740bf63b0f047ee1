# shellcheck shell=bash
# A development agent that requires ACL tokens, and an issuer of JSON Web Tokens to log in with.
sample_require openssl || return
# shellcheck source=/dev/null
source "$SAMPLE_SOURCE/samples/acl-agent.sh" || return
sample_http_server issuer 9000 "sample issuer" && python3 "$SAMPLE_SOURCE/programs/issue_jwts.py" issuer/keys.json || return
echo "Wrote the tokens buyer.jwt and guest.jwt. Their issuer publishes its keys at http://127.0.0.1:9000/keys.json."
