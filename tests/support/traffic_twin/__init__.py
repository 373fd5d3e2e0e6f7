"""Generates Services and DNS queries, to compare knarr's proxy with kube-proxy and CoreDNS.

``tests/e2e/proxy/test_references.py`` runs the comparisons.
"""
