"""Formats findings as text and as JSON. This module is pure (it does no I/O)."""

import json
from collections.abc import Sequence

from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.doctor.finding import Finding, Level, Result


def as_json(results: Sequence[Result]) -> str:
    """Format the findings as JSON, with a ``ready`` field that says whether the host can run a cluster."""
    findings = [
        {
            "check": result.check,
            "level": str(result.finding.level),
            "text": result.finding.text,
            "remedy": result.finding.remedy,
        }
        for result in results
    ]
    return json.dumps({"ready": is_ready(results), "findings": findings}, indent=2)


def as_text(results: Sequence[Result]) -> str:
    """Format the findings as a table, followed by the suggested fixes and a summary."""
    rows = [(str(result.finding.level), result.check, result.finding.text) for result in results]
    table = render(("LEVEL", "CHECK", "FINDING"), rows)
    to_do: dict[str, list[str]] = {}
    for result in results:
        if result.finding.remedy:
            to_do.setdefault(result.finding.remedy, []).append(result.check)
    lines = [f"  {', '.join(dict.fromkeys(checks))}: {remedy}\n" for remedy, checks in to_do.items()]
    return table + "".join(["\nWhat to do:\n", *lines] if lines else []) + f"\n{verdict(results)}"


def as_list(results: Sequence[Result], is_verbose: bool) -> str:
    """Format the findings for a terminal, each with its fix. The worst come last, where they do not scroll away.

    Unless ``is_verbose`` is set, only problems, notes that have a fix, and prominent findings are listed.
    """
    shown = [item for item in results if is_verbose or _deserves_attention(item.finding)]
    lines = []
    for check, finding in sorted(shown, key=lambda result: result.finding.level):
        lines.append(f"{finding.level!s}: {check}: {finding.text}")
        if finding.remedy:
            lines += [f"  What to do: {finding.remedy}", ""]
    lines.append(verdict(results))
    if len(shown) < len(results):
        lines.append(f"To see all {len(results)} results, add --verbose.")
    return "\n".join(lines)


def _deserves_attention(finding: Finding) -> bool:
    return bool(finding.remedy) or finding.is_prominent or finding.level >= Level.WARNING


def verdict(results: Sequence[Result]) -> str:
    """Return one sentence that says whether the host is ready, with the numbers of errors and warnings."""
    errors, warnings = (
        sum(result.finding.level is level for result in results) for level in (Level.ERROR, Level.WARNING)
    )
    skipped = sum(result.finding.is_skipped for result in results)
    counts = [_count(errors, "error")] if errors else []
    counts += [_count(warnings, "warning"), *([f"{_count(skipped, 'check')} skipped"] if skipped else [])]
    return f"This host is {'not ready' if errors else 'ready'} for a cluster: {', '.join(counts)}."


def is_ready(results: Sequence[Result]) -> bool:
    """Return whether no check has reported an error."""
    return all(result.finding.level < Level.ERROR for result in results)


def warnings(results: Sequence[Result]) -> str:
    """Format only the warnings and errors, each with its suggested fix."""
    problems = [result.finding for result in results if result.finding.level >= Level.WARNING]
    return "".join(
        f"warning: {finding.text}\n{f'  {finding.remedy}{chr(10)}' if finding.remedy else ''}" for finding in problems
    )


def obstacles(results: Sequence[Result]) -> str:
    """Return a message that lists the reasons why this host cannot run pods, each followed by its fix."""
    lines = ["this host cannot run pods:"]
    for _, finding in results:
        lines.append(f"  - {finding.text}")
        if finding.remedy:
            lines.append(f"    {finding.remedy}")
    return "\n".join(lines)


def _count(number: int, noun: str) -> str:
    return f"{number or 'no'} {noun}{'' if number == 1 else 's'}"
