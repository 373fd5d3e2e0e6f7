"""Support for an external etcd cluster as the store."""
