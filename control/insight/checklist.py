"""The results of the checks of one object, from which its explanation is built. Pure.

An explanation may call an object healthy only with respect to what was checked. So each check records one of three
outcomes: it has run, it has run and found an issue, or it could not run.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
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

    def other_warnings(self) -> list[Issue]:
        """The warnings that the summary does not mention. It has the first issue, or else the first warning."""
        return self.warnings if self.issues else self.warnings[1:]

    def steps(self) -> list[Step]:
        """The steps of all issues, and then those of all warnings."""
        return [step for item in (*self.issues, *self.warnings) for step in item.steps]

    def state(self, healthy: str) -> str:
        """The summary of an object without issues: what is pending, or else ``healthy``, and the first warning."""
        text = self.pending[0] if self.pending else healthy
        if self.warnings:
            text += f", but {self.warnings[0].text}"
        return text

    def report(self, obj: "ApiObject", healthy: str, steps: Sequence[Step] = ()) -> pb.WhyResponse:
        """Summarize the first issue and list the others. Without issues, ``healthy`` and ``steps`` apply."""
        # Several checks may find the same thing, as for each port of a Service.
        unique = replace(self, issues=_without_repeats(self.issues), warnings=_without_repeats(self.warnings))
        all_steps = unique.steps()
        if unique.issues:
            text = unique.issues[0].text
            cause = unique.issues[0].cause
        else:
            text = unique.state(healthy)
            cause = None
            all_steps += steps
        summary = sentence(f"{kind_name(obj)} {obj.metadata.name} {text}")

        reasons = [because(sentence(f"It also {issue.text}"), about=issue.cause) for issue in unique.issues[1:]]
        reasons += [because(sentence(f"Note that {warning.text}")) for warning in unique.other_warnings()]
        reasons += self.reasons

        response = build_response(obj, summary, reasons, all_steps, is_problem=bool(unique.issues), cause=cause)
        response.observations.extend(warning.text for warning in unique.warnings)
        logs = [item.log for item in (*unique.issues, *unique.warnings) if item.log]
        if logs:
            attach_log(response, logs[0])
        return self.record(response)

    def record(self, response: pb.WhyResponse) -> pb.WhyResponse:
        """Add what was checked to an explanation, and return it."""
        response.is_progressing = bool(self.pending) and not response.is_problem
        response.checked[:] = dict.fromkeys((*response.checked, *self.checked))
        response.not_checked[:] = dict.fromkeys((*response.not_checked, *self.not_checked))
        return response


def _without_repeats(issues: Sequence[Issue]) -> list[Issue]:
    """One issue for each text: the last one, at the position of the first."""
    by_text = {issue.text: issue for issue in issues}
    return list(by_text.values())


def attach_log(response: pb.WhyResponse, lines: Sequence[str]) -> None:
    """Add the last lines of a log to an explanation."""
    if lines:
        response.log_lines[:] = lines
        response.last_line = lines[-1].strip()


def describe_checks(response: pb.WhyResponse) -> list[pb.Reason]:
    """The reasons that list what an explanation has checked, and what it has not."""
    checked = ", ".join(response.checked)
    is_clean = not (response.is_problem or response.is_progressing or response.observations)
    reasons = []
    if checked and is_clean:
        reasons.append(because(f"No problems found (checked: {checked})."))
    elif checked:
        reasons.append(because(f"Checked: {checked}."))
    if response.not_checked:
        reasons.append(because(f"Not checked: {'; '.join(response.not_checked)}."))
    return reasons
