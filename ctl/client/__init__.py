"""Clients for commands: which cluster, runtime and store a command uses, and how it reaches them."""
