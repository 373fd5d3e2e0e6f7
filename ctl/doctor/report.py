"""Formats findings as text and as JSON. Pure."""

import json
from collections.abc import Sequence

from ctl.doctor.finding import Level, Result
from ctl.printing.table import render


def as_json(results: Sequence[Result]) -> str:
    """An object with all findings, and whether a cluster can come up."""
    findings = [
        {
            "check": each.check,
            "level": str(each.finding.level),
            "text": each.finding.text,
            "remedy": each.finding.remedy,
        }
        for each in results
    ]
    return json.dumps({"ready": is_ready(results), "findings": findings}, indent=2)


def as_text(results: Sequence[Result]) -> str:
    """A table of all findings, then the remedies, then the conclusion."""
    rows = [(str(each.finding.level), each.check, each.finding.text) for each in results]
    table = render(("LEVEL", "CHECK", "FINDING"), rows)
    to_do: dict[str, list[str]] = {}
    for each in results:
        if each.finding.remedy:
            to_do.setdefault(each.finding.remedy, []).append(each.check)
    lines = [f"  {', '.join(dict.fromkeys(checks))}: {remedy}\n" for remedy, checks in to_do.items()]
    return table + "".join(["\nWhat to do:\n", *lines] if lines else []) + f"\n{verdict(results)}"


def verdict(results: Sequence[Result]) -> str:
    """The conclusion in one sentence."""
    errors, warnings = (sum(each.finding.level is level for each in results) for level in (Level.ERROR, Level.WARNING))
    unseen = sum(each.finding.is_unseen for each in results)
    counts = [_count(errors, "error")] if errors else []
    counts += [_count(warnings, "warning"), *([f"{_count(unseen, 'check')} not made"] if unseen else [])]
    return f"This machine is {'not ready' if errors else 'ready'} for a cluster: {', '.join(counts)}."


def is_ready(results: Sequence[Result]) -> bool:
    """Whether nothing prevents a cluster."""
    return all(each.finding.level < Level.ERROR for each in results)


def warnings(results: Sequence[Result]) -> str:
    """The warnings and errors with their remedies; empty if there are none."""
    bad = [each.finding for each in results if each.finding.level >= Level.WARNING]
    return "".join(f"warning: {each.text}\n{f'  {each.remedy}{chr(10)}' if each.remedy else ''}" for each in bad)


def _count(number: int, what: str) -> str:
    return f"{number or 'no'} {what}{'' if number == 1 else 's'}"
