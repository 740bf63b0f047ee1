# shellcheck shell=bash
# Verifies the statements of docs/src/reference/snapshots.md. pages.py runs this script.
# shellcheck source=/dev/null
source examples/guide/sample.sh three-servers
weft kv put app/color red
weft snapshot save backup.snap
weft snapshot inspect backup.snap | grep '^Version *1$'
weft snapshot inspect -kvdetails -kvdepth=1 backup.snap | grep '^app .* B$'

head -c 300 backup.snap >torn.snap
code=0
weft snapshot inspect torn.snap || code=$?
test $code = 1
if weft snapshot restore torn.snap; then exit 1; fi
test "$(weft kv get app/color)" = red

mkdir backups
weft snapshot save -verify -keep=14 backups
weft snapshot verify backups/weft-*Z.snap
weft snapshot save - | weft snapshot restore -

cp backup.snap backups/weft-before-upgrade.snap
weft snapshot save -keep=1 -status-file=status.json backups
test -e backups/weft-before-upgrade.snap
test "$(weft snapshot list backups | grep -c 'Z\.snap')" = 1
grep '"error": null' status.json

kill_server s1 s2 s3
weft recover -data-dir=s1 -o json >s1.json
weft recover -data-dir=s1 -compare=s1.json | grep 'Also survived: s1'
