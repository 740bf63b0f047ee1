"""Clients and servers of each protocol, which perform the steps of a conversation.

A module has `connect(address, head)`, which returns the client's end of a stream, and `serve(listener, accept)`, which calls
`accept` with the server's end of each new stream. An end has a method for each action, and these:

    read()        the next bytes of data, or a text for anything else: a head, the end, an error
    read_abort()  a text for how the peer's reset or crash appears
    close()       releases the end after the conversation"""

from . import grpc_calls, http1, http2, tcp, websocket

MODULES = {"tcp": tcp, "http1": http1, "http2": http2, "grpc": grpc_calls, "websocket": websocket, "events": http1}
