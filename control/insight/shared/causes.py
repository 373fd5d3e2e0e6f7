"""Runs the shared checks. Pure. The text of each finding is a complete clause."""

from collections.abc import Sequence

from knarr.control.insight.formatting import Finding
from knarr.control.insight.shared import apparmor, files, programs, settings
from knarr.control.insight.shared.subject import Subject


def in_log(subject: Subject, log: Sequence[str]) -> list[Finding]:
    """The causes that the last lines of a log point to, and that the container's settings or files confirm."""
    checks = (apparmor.denied_by_profile, *programs.CHECKS, *files.CHECKS, *settings.CHECKS) if log else ()
    return [finding for check in checks if (finding := check(subject, log))]


def in_settings(subject: Subject) -> list[Finding]:
    """The settings that rarely do what their author meant, whatever the log says."""
    return [*programs.doubtful_command(subject), *files.doubtful_mounts(subject), *apparmor.confined_programs(subject)]
