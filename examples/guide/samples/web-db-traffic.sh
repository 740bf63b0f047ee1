# shellcheck shell=bash
# The sample web-db, with steady traffic from web to db.
# shellcheck source=web-db.sh
source "$SAMPLE_SOURCE/samples/web-db.sh" || return
while sleep 0.2; do curl -s --max-time 2 http://127.0.0.1:5000/ || true; done >/dev/null 2>&1 &
echo "A loop sends such a request about five times a second."
