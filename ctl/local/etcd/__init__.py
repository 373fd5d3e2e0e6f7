"""An etcd cluster that exists already, as the store of a cluster."""
