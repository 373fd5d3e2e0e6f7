"""Which cluster, runtime and store a command uses."""
