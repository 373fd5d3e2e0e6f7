"""Constants for intercepted containers, whose traffic is handled by a program on the host instead."""

REASON = "Intercepted"
"""The ``reason`` in the CRI status and pod status of a container that a program on the host has replaced.

The accompanying ``message`` describes that program.
"""
PLACEHOLDER = "knarr-placeholder"
"""The name prefix of the placeholder image that ``ctl dev --local`` uses for a service that was never built."""
DEBUGGER_PORTS = frozenset({2345, 5005, 5678, 9229})
"""The usual ports of Delve, Java, debugpy and Node."""
