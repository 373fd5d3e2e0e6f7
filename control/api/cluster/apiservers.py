"""The ConfigMap in which ``ctl`` publishes the API server addresses and other settings for all hosts."""

NAMESPACE, NAME, KEY = "kube-system", "knarr-cluster", "apiservers"
"""The ConfigMap's namespace and name, and the data key that lists the gRPC API addresses, one per line."""
LAN = "load-balancer-range"
"""The ConfigMap key for the load balancer address range.

The key exists only after a user has changed the range. Each host stores its local copy under the same name.
"""
