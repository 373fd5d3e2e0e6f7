"""How the daemon passes listening sockets to the engine. It imports nothing, so that the engine starts quickly."""

LISTEN_FDS = "KNARR_LISTEN_FDS"
"""The environment variable with the descriptors of the sockets that the runtime holds for the engine."""
