"""The list of the cluster's API servers, and what else ``ctl`` publishes for all machines."""

NAMESPACE, NAME, KEY = "kube-system", "knarr-cluster", "apiservers"
"""The ConfigMap with the list, and its key: addresses of the gRPC API, a line each."""
LAN = "load-balancer-range"
"""The key with the range for load balancers, once somebody has changed it, and the name of each machine's copy."""
