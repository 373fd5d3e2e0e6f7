"""Explains container failures that are caused by the host's AppArmor profiles.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from knarr.control.insight.formatting import Finding
from knarr.control.insight.shared.files import matching
from knarr.control.insight.shared.subject import Subject
from knarr.linux.host_profiles import unload_command

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import ConfinedProgram

DENIED = r"permission denied|EACCES|errno:? 13\b|operation not permitted"


def denied_by_profile(subject: Subject, log: Sequence[str]) -> Finding | None:
    """Attribute a "permission denied" error in the log to a host AppArmor profile that confines the container's
    program.
    """
    facts = subject.facts() if matching(log, DENIED) else None
    if facts is None:
        return None
    # A program that only the script names may not have run, so the mode of a file is the better explanation.
    programs = [program for program in facts.confined_programs if program.is_certain or not facts.denied_files]
    return _explain(subject, programs[0]) if programs else None


def confined_programs(subject: Subject) -> Iterator[Finding]:
    """Report host AppArmor profiles that confine the container's programs, even if no denial was logged."""
    facts = subject.facts()
    for program in facts.confined_programs if facts is not None else ():
        if program.is_certain:
            yield _explain(subject, program)


def _explain(subject: Subject, program: ConfinedProgram) -> Finding:
    text = f"the host's AppArmor profile {program.profile} confines its program {program.path}, "
    text += "because the container has no profile of its own"
    where = subject.term("on its node", "on the host")
    purpose = f"unload that profile {where}, also for the host's own program; then restart the container"
    return text, [(unload_command(program.profile, program.file), purpose)]
