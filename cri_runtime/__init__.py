"""The node runtime: pods, containers and images behind the Container Runtime Interface (CRI v1)."""

TEARDOWN_REQUEST = "teardown"
"""The name of a file in the runtime's ``--state`` directory. If it exists, the daemon tears down the node on exit."""
