"""Emulates users and the owners of files, on a node that has only one user ID and one group ID."""
