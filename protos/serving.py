"""The public name of :class:`knarr.rpc.serving.TLS`."""

from knarr.rpc.serving import TLS

__all__ = ["TLS"]
