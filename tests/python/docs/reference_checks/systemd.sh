# shellcheck shell=bash
# Verifies the notifications that docs/src/reference/systemd.md lists. pages.py runs this script.
cat >manager.py <<'END'
import socket
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
manager.bind("notify")
open("bound", "w").close()
while True:
    for line in manager.recv(4096).decode().splitlines():
        print(line, flush=True)
END
python3 manager.py >received 2>&1 &
until [ -e bound ]; do sleep 0.1; done
export NOTIFY_SOCKET=$PWD/notify WATCHDOG_USEC=2000000
weft agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=data >weft.log 2>&1 &
weft=$!
until grep -sq '^WATCHDOG=1' received && grep -sq 'STATUS=server, leads' received; do sleep 0.1; done
unset NOTIFY_SOCKET WATCHDOG_USEC
kill -HUP $weft
until grep -sq MONOTONIC received; do sleep 0.1; done
kill $weft
until grep -sq '^STOPPING=1' received; do sleep 0.1; done
grep -q '^READY=1' received
grep -q '^RELOADING=1' received
