"""A DNS server that knows some names and forwards the others: for the cluster, and for the networks of containers."""
