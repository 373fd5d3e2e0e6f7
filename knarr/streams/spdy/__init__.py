"""The SPDY/3.1 protocol, which Kubernetes clients use for port-forward.

Older clients also use it for exec and attach.
"""
