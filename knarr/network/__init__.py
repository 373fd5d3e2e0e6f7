"""Networking helpers for address ranges, HTTP proxies, published ports, tunnels and local TLS certificates."""
