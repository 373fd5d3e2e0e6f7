"""The WebSocket and SPDY protocols that Kubernetes uses for exec, attach and port-forward."""
