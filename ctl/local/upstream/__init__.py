"""The control plane of Kubernetes itself, for ``ctl up --kubernetes``."""
