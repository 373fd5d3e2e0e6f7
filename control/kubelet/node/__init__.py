"""Manages the kubelet's Node object, Lease and certificates."""
