"""The application and the client that run on each host, and the check of the client's results.

traffic.py serve                  answers each connection with the name of the host
traffic.py call                   resolves and calls `api` 20 times a second; prints each time, kind and result
traffic.py once                   calls once
traffic.py judge CALLS SWITCHES   fails if a request failed while its host was not being switched over;
                                  each line of SWITCHES has a start time, an end time and a name
"""

import pathlib
import socket
import socketserver
import struct
import sys
import threading
import time

INTERVAL, TIMEOUT = 0.05, 10
FAILED = "failed"


class Greeter(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(1):
            self.request.sendall(socket.gethostname().encode())


def call():
    with socket.create_connection(("127.0.0.1", 5000), TIMEOUT) as connection:
        connection.sendall(b"?")
        return connection.recv(100).decode()


def resolve():
    question = (
        struct.pack(">6H", 1, 0x0100, 1, 0, 0, 0) + b"\x03api\x07service\x06consul\x00" + struct.pack(">HH", 1, 1)
    )
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(TIMEOUT)
        sock.connect(("127.0.0.1", 8600))
        sock.send(question)
        return struct.unpack_from(">H", sock.recv(4096), 6)[0]


def record(request):
    begun = time.time()
    try:
        result = request() or f"{FAILED} empty"
    except OSError as error:
        result = f"{FAILED} {error}"
    sys.stdout.write(f"{begun:.3f} {request.__name__} {result}\n")
    sys.stdout.flush()


def check_calls(calls, switches):
    rows = [line.split(" ", 2) for line in calls.splitlines()]
    failures = sorted((float(at), kind, result) for at, kind, result in rows if result.startswith(FAILED))
    for line in switches.splitlines():
        begin, end, name = line.split(" ", 2)
        inside = [row for row in failures if float(begin) <= row[0] <= float(end)]
        failures = [row for row in failures if row not in inside]
        times = {kind: [at for at, other, _ in inside if other == kind] for kind in ("resolve", "call")}
        gaps = {kind: round(at[-1] - at[0] + INTERVAL, 2) if at else 0 for kind, at in times.items()}
        print(f"{name}: gap on this host in seconds: {gaps}")
    print(
        f"{len(rows)} requests; failures outside this host's own switches: {len(failures)}", *failures[:20], sep="\n  "
    )
    return bool(failures) or len(rows) < 1 / INTERVAL


match sys.argv[1:]:
    case ["serve"]:
        socketserver.ThreadingTCPServer(("127.0.0.1", 9000), Greeter).serve_forever()
    case ["once"]:
        record(call)
    case ["call"]:
        while True:
            for each in (resolve, call):
                threading.Thread(target=record, args=[each]).start()
            time.sleep(INTERVAL)
    case ["judge", *files]:
        sys.exit(check_calls(*(pathlib.Path(file).read_text() for file in files)))
    case _:
        sys.exit(__doc__)
