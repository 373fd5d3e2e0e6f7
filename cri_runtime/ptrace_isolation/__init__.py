"""Runs containers without namespaces, by tracing their system calls. See README.md."""
