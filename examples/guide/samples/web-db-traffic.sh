# shellcheck shell=bash
# The services of web-db, with steady traffic from web to db.
sample_http_server web 8080 "hello from web" || return
# shellcheck source=/dev/null
source "$SAMPLE_SOURCE/samples/web-db.sh" || return
while sleep 0.2; do curl -s --max-time 2 http://127.0.0.1:5000/ || true; done >/dev/null 2>&1 &
echo "Started a loop that calls db about five times a second."
