"""A DNS server with local records and forwarding, for the cluster and for container networks."""
