"""Re-exports :class:`knarr.rpc.serving.TLS` under its public import path, ``knarr.protos.serving.TLS``."""

from knarr.rpc.serving import TLS

__all__ = ["TLS"]
