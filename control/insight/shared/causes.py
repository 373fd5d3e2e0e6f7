"""Runs the diagnostic checks that apply to both pods and Docker containers.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence

from knarr.control.insight.formatting import Finding
from knarr.control.insight.shared import apparmor, files, programs, settings
from knarr.control.insight.shared.subject import Subject


def in_log(subject: Subject, log: Sequence[str]) -> list[Finding]:
    """Return the causes of errors in a log, as far as the container's settings or files confirm them."""
    checks = (apparmor.denied_by_profile, *programs.CHECKS, *files.CHECKS, *settings.CHECKS) if log else ()
    return [finding for check in checks if (finding := check(subject, log))]


def in_settings(subject: Subject) -> list[Finding]:
    """Return likely mistakes in a container's settings, regardless of its log."""
    return [*programs.doubtful_command(subject), *files.doubtful_mounts(subject), *apparmor.confined_programs(subject)]
