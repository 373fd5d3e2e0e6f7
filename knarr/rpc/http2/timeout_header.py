"""The format of gRPC's ``grpc-timeout`` header. This module is pure (it does no I/O)."""

TIMEOUT_DIGITS_MAX = 8
TIMEOUT_UNITS_NS = {"n": 1, "u": 10**3, "m": 10**6, "S": 10**9, "M": 60 * 10**9, "H": 3600 * 10**9}


def format_timeout(timeout_s: float) -> str:
    """Return the value of a ``grpc-timeout`` header. It is rounded up to the smallest unit that fits in 8 digits."""
    nanos = round(min(max(timeout_s * 1e9, 0), 2**63 - 1))  # Go's servers keep it in an int64
    counts = ((-(-nanos // size), unit) for unit, size in TIMEOUT_UNITS_NS.items())
    return next(f"{count}{unit}" for count, unit in counts if count < 10**TIMEOUT_DIGITS_MAX)
