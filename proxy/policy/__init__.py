"""Enforces NetworkPolicies, partly with nftables rules and partly in the proxy's choice of backends."""
