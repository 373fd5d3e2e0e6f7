"""A client for the HTTP API of any Kubernetes cluster.

``cluster.py`` implements the methods of knarr's gRPC API, so ``Client`` works the same with both. ``login.py`` reads
the credentials from a kubeconfig. ``blocking_transport.py`` and ``async_transport.py`` are the transports for the two
modes of ``Client``.
"""
