"""Checks of the machine's clock. Pure."""

from collections.abc import Iterator

from ctl.doctor.facts import Facts
from ctl.doctor.finding import Finding, error, note, ok, warning

TOLERANCE_S = 300
SET_IT = "timedatectl set-ntp true"


def time(facts: Facts) -> Iterator[Finding]:
    """Whether the clock is behind. Then new certificates are not valid yet, and leases last too long."""
    issued_s = max((each.not_before_s for each in facts.certificates), default=0.0)
    if facts.now_s < issued_s:
        what = (
            f"the clock is {_span(issued_s - facts.now_s)} behind the cluster's certificates, which are not valid yet"
        )
        yield error(what, f"if the clock is right, '{facts.ctl} up' reissues them; otherwise set it: {SET_IT}")
    elif facts.now_s < facts.store_written_s - TOLERANCE_S:
        what = f"the clock is {_span(facts.store_written_s - facts.now_s)} behind the last write of the cluster's store"
        yield warning(what, f"if the clock is wrong, set it: {SET_IT}")
    else:
        yield ok("the clock is not behind the cluster's files")


def synchronised(facts: Facts) -> Iterator[Finding]:
    """Whether the clock is synchronised. Certificates and tokens of registries depend on it."""
    if facts.is_clock_synchronised:
        yield ok("the clock is kept right")
    else:
        yield note("nothing keeps the clock right: after a while registries' certificates and logins fail", SET_IT)


def _span(seconds: float) -> str:
    if seconds >= 2 * 86400:
        return f"{seconds / 86400:.0f} days"
    return f"{seconds / 3600:.0f} hours" if seconds >= 2 * 3600 else f"{seconds / 60:.0f} minutes"
