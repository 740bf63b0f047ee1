# shellcheck shell=bash
# Runs the commands of docs/src/reference/alerts.md. pages.py runs this script, and sets REPOSITORY.
# shellcheck source=/dev/null
source examples/guide/sample.sh web-db
set +o pipefail # a healthy agent does not log the lines that the commands search for
journalctl() { cat weft.log; }
until weft rtt demo demo >/dev/null 2>&1; do sleep 0.3; done
# shellcheck disable=SC2016
sed -n '/^```bash$/,/^```$/{/^```/d; s/rtt s1 s2/rtt demo demo/; p}' "$REPOSITORY/docs/src/reference/alerts.md" >commands.sh
test -s commands.sh
# shellcheck source=/dev/null
source commands.sh
