"""Addresses, HTTP proxies and the names of tunnels."""
