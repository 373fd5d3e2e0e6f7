"""The state of a cluster on this host: paths, settings and keys."""
