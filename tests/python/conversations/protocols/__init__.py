"""Clients and servers of each protocol, which perform the steps of a conversation.

Each module has `connect(address, head)`, which returns the client's end of a stream, and `serve(listener,
accept)`, which calls `accept` with the server's end of each new stream. An end has one method per action, and
also these methods:

    read()        returns the next bytes of data, or a string that describes a head, the end or an error
    read_abort()  returns a string that describes how the peer's reset or crash was observed
    close()       releases the end after the conversation
"""

from . import grpc_calls, http1, http2, tcp, websocket

MODULES = {"tcp": tcp, "http1": http1, "http2": http2, "grpc": grpc_calls, "websocket": websocket, "events": http1}
