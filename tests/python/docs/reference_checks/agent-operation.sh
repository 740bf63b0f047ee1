# shellcheck shell=bash
# Verifies the statements of docs/src/reference/agent-operation.md. pages.py runs this script.
python3 -u -c '
import socket
receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
receiver.bind(("127.0.0.1", 8125))
while True:
    print(receiver.recv(2048).decode())' >received &
mkdir weft.d
cat >weft.d/telemetry.hcl <<'END'
telemetry {
  statsd_address   = "127.0.0.1:8125"
  disable_hostname = true
  prefix_filter    = ["-consul.runtime", "+consul.runtime.alloc_bytes"]
}
END
weft agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=data -config-dir=weft.d -log-json >weft.log 2>&1 &
until weft kv put color red; do sleep 0.1; done

echo 'log_level = "loud"' >weft.d/log.hcl
if weft reload; then exit 1; fi

weft info | grep 'state = Leader'
test "$(weft info | grep -cE 'commit_index|applied_index|last_contact')" = 3
test "$(curl -s 127.0.0.1:8500/v1/status/leader)" = '"127.0.0.1:8300"'
test "$(curl -s 127.0.0.1:8500/v1/agent/host | grep -o '"\(Memory\|CPU\|Host\|Disk\)"' | sort -u | wc -l)" = 4
grep '^{.*"became leader".*}$' weft.log

weft monitor -log-level=debug >streamed &
until grep 'request refused' streamed; do curl -s 127.0.0.1:8500/v1/nope && sleep 0.2; done

weft debug -duration=2s -interval=1s -output=incident
for file in agent.json agent.log autopilot.json config.json index.json members.json metrics.ndjson raft.json; do
  tar tzf incident.tar.gz "incident/$file"
done
weft debug -capture=agent -capture=members -archive=false -output=short -duration=1s -interval=1s
test "$(echo short/*)" = 'short/agent.json short/index.json short/members.json'

until grep runtime received && grep isLeader received; do sleep 0.2; done
test "$(grep -oE '^consul.(runtime|server.isLeader)[^:]*' received | sort -u | xargs)" = 'consul.runtime.alloc_bytes consul.server.isLeader'
