"""Clusters for experiments and tests: ``ctl lab`` with its machines, and a cluster as a Python object."""
