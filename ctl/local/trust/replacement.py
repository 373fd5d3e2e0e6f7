"""Decides how ``ctl trust`` replaces the CA of knarr 0.3.

| step | servers use | the stores trust |
| --- | --- | --- |
| create the successor | the old CA | the old CA |
| add it to the stores | the old CA | both |
| activate it, and delete the old key | the successor | both |
| remove the old CA from the stores | the successor | the successor |

So the URLs work wherever the command stops, and the next run continues from there.

This module is pure (it does no I/O).
"""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.local.trust.record import Entry, fingerprint_of

if TYPE_CHECKING:
    from knarr.network.local_ca import LocalCA

LEGACY = "the local CA is from knarr 0.3: Go and rustls reject it, and Java does not limit it to local names"
REMEDY = "run 'ctl trust' to replace it"


def superseded_entries(ca: LocalCA, entries: Sequence[Entry]) -> list[Entry]:
    """Return the trust store entries for the old CA that ``ca`` replaces."""
    previous = fingerprint_of(ca.previous_pem)
    return [entry for entry in entries if entry.fingerprint == previous]


def may_activate(superseded: Sequence[Entry], accepted: Collection[Path], failed: Collection[Path]) -> bool:
    """Return whether it is safe to switch to the new CA.

    At least one trust store must have accepted it, and no store that trusts the old CA may have failed.
    """
    would_break = any(entry.is_complete and Path(entry.directory) in failed for entry in superseded)
    return bool(accepted) and not would_break


def describe_outdated(ca: LocalCA, entries: Sequence[Entry]) -> str:
    """Return a message if the CA from knarr 0.3 is still in use or still trusted, and otherwise an empty string."""
    if ca.is_legacy:
        return LEGACY
    directories = [entry.directory for entry in superseded_entries(ca, entries) if entry.is_complete]
    return f"the local CA of knarr 0.3 is still in {', '.join(directories)}" if directories else ""
