"""Counts visits in Redis. The arguments are the port to listen on and the port of Redis."""

import http.server
import socket
import sys

PORT, REDIS_PORT = map(int, sys.argv[1:])


class Counter(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        with socket.create_connection(("127.0.0.1", REDIS_PORT)) as redis:
            redis.sendall(b"INCR visits\r\n")
            visits = int(redis.recv(64)[1:])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"visit %d at port %d\n" % (visits, PORT))


http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Counter).serve_forever()
