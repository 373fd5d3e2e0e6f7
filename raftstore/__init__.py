"""A replicated key-value store with etcd's v3 API, which holds the state of the cluster."""
