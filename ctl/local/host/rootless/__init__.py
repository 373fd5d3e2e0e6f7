"""Rootless clusters: the namespaces in which the user is root, their ID mappings and their cgroup."""
