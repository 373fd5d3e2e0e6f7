"""The ConfigMap in which ``ctl`` publishes the API server addresses and other settings for all hosts."""

NAMESPACE, NAME, KEY = "kube-system", "knarr-cluster", "apiservers"
"""The ConfigMap, and the key that lists the addresses of the gRPC API, one per line."""
LAN = "load-balancer-range"
"""The key for the load balancer address range, present once a user has changed it. Also names each host's copy."""
