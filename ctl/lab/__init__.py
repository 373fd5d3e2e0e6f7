"""Clusters for experiments and tests: the ``ctl lab`` command and the ``knarr.Cluster`` class."""
