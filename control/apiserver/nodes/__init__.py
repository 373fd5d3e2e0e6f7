"""Calls to kubelets: logs, streams and usage."""
