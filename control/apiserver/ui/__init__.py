"""The web UI: its sessions, and the listener that serves it together with Kubernetes' HTTP API."""
