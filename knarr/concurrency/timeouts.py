"""Adapts a timeout of any length to the functions that fail for long ones. This module is pure (it does no I/O)."""

POLL_S_MAX = (2**31 - 1) // 1000
"""The longest timeout that poll(2) takes, which is almost 25 days."""


def finite_or_none(timeout_s: float | None) -> float | None:
    """Return a timeout for a socket, poll(2) or grpcio. A timeout that is too long for them becomes None (no limit).

    Given a longer timeout, these raise OverflowError or expire at once. asyncio does not need this function.
    """
    return None if timeout_s is None or timeout_s > POLL_S_MAX else timeout_s
