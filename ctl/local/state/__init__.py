"""The state of a cluster on this machine: paths, settings and keys."""
