"""How the runtime, the kubelet and their clients report that a program of the host has a container's place."""

REASON = "Intercepted"
"""The ``reason`` in the CRI status of such a running container, and in its pod's status. The ``message`` beside it
describes the program."""
