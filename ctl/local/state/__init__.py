"""What a cluster keeps on this machine: paths, settings and keys."""
