"""Connects a cluster without root, which has a network namespace of its own, to the machine's network."""
