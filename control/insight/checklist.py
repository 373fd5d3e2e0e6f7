"""The results of the checks of one object, from which its explanation is built. Pure.

An explanation may call an object healthy only with respect to what was checked. So each check records one of three
outcomes: it has run, it has run and found an issue, or it could not run.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.insight.formatting import Step, because, build_response, kind_name, sentence
from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


class Issue(NamedTuple):
    """A problem of an object. ``text`` follows the object's name; ``cause`` is the object that explains it further."""

    text: str
    steps: Sequence[Step] = ()
    cause: Any | None = None
    log: Sequence[str] = ()


@dataclass
class Checklist:
    """``issues`` are verified problems, the root cause first. ``warnings`` are observations that may be intended; each
    follows the word "but". ``pending`` says which normal steps are not complete. ``reasons`` are other facts."""

    issues: list[Issue] = field(default_factory=list)
    warnings: list[Issue] = field(default_factory=list)
    pending: list[str] = field(default_factory=list)
    reasons: list[pb.Reason] = field(default_factory=list)
    checked: list[str] = field(default_factory=list)
    not_checked: list[str] = field(default_factory=list)

    def skip(self, check: str, reason: str) -> None:
        """Record that a check could not run."""
        self.not_checked.append(f"{check} ({reason})")

    def include(self, other: pb.WhyResponse) -> None:
        """Add what the explanation of another object has checked, and its warnings."""
        self.checked += other.checked
        self.not_checked += other.not_checked
        steps = [(step.command, step.purpose) for step in other.next]
        self.warnings += [Issue(text, steps, log=other.log_lines) for text in other.observations]

    def report(self, obj: "ApiObject", healthy: str, steps: Sequence[Step] = ()) -> pb.WhyResponse:
        """Summarize the first issue and list the others. Without issues, ``healthy`` and ``steps`` apply."""
        name = f"{kind_name(obj)} {obj.metadata.name}"
        issues, warnings = ([*{item.text: item for item in items}.values()] for items in (self.issues, self.warnings))
        healthy = next(iter(self.pending), healthy)
        if issues:
            text = issues[0].text
        elif warnings:
            text = f"{healthy}, but {warnings[0].text}"
        else:
            text = healthy
        reasons = [because(sentence(f"It also {issue.text}"), about=issue.cause) for issue in issues[1:]]
        reasons += [because(sentence(f"Note that {warning.text}")) for warning in warnings[0 if issues else 1 :]]
        steps = [*(step for item in (*issues, *warnings) for step in item.steps), *(() if issues else steps)]
        cause = issues[0].cause if issues else None
        response = build_response(
            obj, sentence(f"{name} {text}"), [*reasons, *self.reasons], steps, bool(issues), cause
        )
        response.observations.extend(warning.text for warning in warnings)
        attach_log(response, next((item.log for item in (*issues, *warnings) if item.log), ()))
        return self.record(response)

    def record(self, response: pb.WhyResponse) -> pb.WhyResponse:
        """Add what was checked to an explanation, and return it."""
        response.is_progressing = bool(self.pending) and not response.is_problem
        response.checked[:] = dict.fromkeys((*response.checked, *self.checked))
        response.not_checked[:] = dict.fromkeys((*response.not_checked, *self.not_checked))
        return response


def attach_log(response: pb.WhyResponse, lines: Sequence[str]) -> None:
    """Add the last lines of a log to an explanation."""
    if lines:
        response.log_lines[:], response.last_line = lines, lines[-1].strip()


def describe_checks(response: pb.WhyResponse) -> list[pb.Reason]:
    """The reasons that list what an explanation has checked, and what it has not."""
    checked = ", ".join(response.checked)
    is_clean = not (response.is_problem or response.is_progressing or response.observations)
    texts = [f"No problems found (checked: {checked})." if is_clean else f"Checked: {checked}."] if checked else []
    texts += [f"Not checked: {'; '.join(response.not_checked)}."] if response.not_checked else []
    return [because(text) for text in texts]
