"""The runtime's gRPC services and streaming server, which delegate the real work to the ``pod`` and ``images``
packages.
"""
