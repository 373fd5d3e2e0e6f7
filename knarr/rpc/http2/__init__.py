"""A gRPC server on HTTP/2 for asyncio, with the part of ``grpc.aio.Server``'s interface that our services use.

It exists because grpcio spends some 200 µs per call on handing it between its threads and Python. This server parses
the bytes of a call once, on the event loop that also runs the handler: see docs/internals/raftstore-performance.md.

The names are imported on first use, because the ingress and short commands need only ``core``: without gRPC, a
process is 10 MiB smaller.
"""

lazy from importlib import import_module

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.rpc.http2.call import Aborted, Call, Pieces, UnaryCall, fast_path
    from knarr.rpc.http2.channel import Channel
    from knarr.rpc.http2.outgoing import Broken, OutgoingStream, open_stream
    from knarr.rpc.http2.server import Server

_LAZY_MODULES = {
    **dict.fromkeys(("Broken", "OutgoingStream", "open_stream"), "outgoing"),
    "Channel": "channel",
    "Server": "server",
}
"""The submodule of each exported name that is not defined in ``call``."""

__all__ = [
    "Aborted",
    "Broken",
    "Call",
    "Channel",
    "OutgoingStream",
    "Pieces",
    "Server",
    "UnaryCall",
    "fast_path",
    "open_stream",
]


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(f"{__name__}.{_LAZY_MODULES.get(name, 'call')}"), name)
    return value
