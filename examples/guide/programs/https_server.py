"""Serves a directory over HTTPS on 127.0.0.1: https_server.py PORT DIRECTORY CERTIFICATE_FILE KEY_FILE"""

import functools
import http.server
import ssl
import sys


def main() -> None:
    port, directory, certificate_file, key_file = sys.argv[1:]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate_file, key_file)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=directory)
    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
