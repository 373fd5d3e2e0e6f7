"""Checks of the host's clock. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning
from knarr.formats.units import human_duration

TOLERANCE_S = 300
ENABLE_NTP = "timedatectl set-ntp true"


def time(facts: Facts) -> Iterator[Finding]:
    """Check that the system clock is not behind the cluster's certificates or the last write to its store."""
    issued_s = max((certificate.not_before_s for certificate in facts.certificates), default=0.0)
    if facts.now_s < issued_s:
        lag = human_duration(issued_s - facts.now_s).lower()
        message = f"the clock is {lag} behind the cluster's certificates, which are not valid yet"
        yield error(
            message, f"if the clock is correct, '{facts.ctl} up' reissues them; otherwise set it as root: {ENABLE_NTP}"
        )
    elif facts.now_s < facts.store_written_s - TOLERANCE_S:
        lag = human_duration(facts.store_written_s - facts.now_s).lower()
        message = f"the clock is {lag} behind the last write of the cluster's store"
        yield warning(message, f"if the clock is wrong, set it as root: {ENABLE_NTP}")
    else:
        yield ok("the clock is not behind the cluster's files")


def check_synchronization(facts: Facts) -> Iterator[Finding]:
    """Check that the system clock is synchronized, because TLS and registry logins fail if it drifts."""
    if facts.is_clock_synchronised:
        yield ok("the clock is synchronized")
    else:
        yield note(
            "the clock is not synchronized: registry certificates and logins fail once it drifts", as_root(ENABLE_NTP)
        )
