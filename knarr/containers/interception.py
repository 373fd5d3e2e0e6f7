"""How the runtime, the kubelet and their clients report that a program of the host has a container's place."""

REASON = "Intercepted"
"""The ``reason`` in the CRI status of such a running container, and in its pod's status. The ``message`` beside it
describes the program."""
PLACEHOLDER = "knarr-placeholder"
"""The first part of the name of the idle image that ``ctl dev --local`` uses for a service that was never built."""
DEBUGGER_PORTS = frozenset({2345, 5005, 5678, 9229})
"""The usual ports of Delve, Java, debugpy and Node."""
