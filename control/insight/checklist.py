"""The results of the checks of one object, from which its explanation is built.

An explanation may call an object healthy only with respect to what was checked. So each check records one of three
outcomes: it has run, it has run and found an issue, or it could not run.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.insight.formatting import Step, because, build_response, kind_name, sentence
from knarr.control.insight.log_errors import find_error, tail
from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


class Issue(NamedTuple):
    """A problem found in an object, with suggested commands.

    ``text`` continues a sentence about the object, as in "has no address". ``cause`` is another object that is
    responsible for the problem.
    """

    text: str
    steps: Sequence[Step] = ()
    cause: Any | None = None
    log: Sequence[str] = ()


@dataclass
class Checklist:
    """Collects the results of the checks that ``ctl why`` runs on one object.

    ``issues`` are confirmed problems, with the root cause first. ``warnings`` are suspicious but may be intended.
    ``pending`` describes normal operations that are still in progress. ``reasons`` are additional facts.
    ``idle`` replaces the usual summary of a healthy object if the user has stopped something that the object uses.
    """

    issues: list[Issue] = field(default_factory=list)
    warnings: list[Issue] = field(default_factory=list)
    pending: list[str] = field(default_factory=list)
    idle: str = ""
    reasons: list[pb.Reason] = field(default_factory=list)
    checked: list[str] = field(default_factory=list)
    not_checked: list[str] = field(default_factory=list)

    def skip(self, check: str, reason: str) -> None:
        """Record that a check could not run."""
        self.not_checked.append(f"{check} ({reason})")

    def include(self, other: pb.WhyResponse) -> None:
        """Merge in the warnings from another object's explanation, and its lists of completed and skipped checks."""
        self.checked += other.checked
        self.not_checked += other.not_checked
        steps = [(step.command, step.purpose) for step in other.next]
        self.warnings += [Issue(text, steps, log=other.log_lines) for text in other.observations]

    def other_warnings(self) -> list[Issue]:
        """Return the warnings that do not already appear in the summary line."""
        return self.warnings if self.issues else self.warnings[1:]

    def steps(self) -> list[Step]:
        """Return the suggested commands for all issues, followed by the commands for all warnings."""
        return [step for item in (*self.issues, *self.warnings) for step in item.steps]

    def state(self, healthy: str) -> str:
        """Return the summary text for an object without issues.

        ``healthy`` is the text to use if nothing is pending.
        """
        text = self.pending[0] if self.pending else self.idle or healthy
        if self.warnings:
            text += f", but {self.warnings[0].text}"
        return text

    def report(self, obj: ApiObject, healthy: str, steps: Sequence[Step] = ()) -> pb.WhyResponse:
        """Build the explanation, with the first issue as its summary.

        If there are no issues, ``healthy`` is used for the summary and the commands in ``steps`` are suggested.
        """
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
        if unique.issues and not unique.issues[0].log:
            response.error_line = ""  # the log belongs to another finding, so it does not explain the summary
        return self.record(response)

    def record(self, response: pb.WhyResponse) -> pb.WhyResponse:
        """Add the lists of completed and skipped checks to a response, and return the response."""
        response.is_progressing = bool(self.pending) and not response.is_problem
        response.checked[:] = dict.fromkeys((*response.checked, *self.checked))
        response.not_checked[:] = dict.fromkeys((*response.not_checked, *self.not_checked))
        return response


def _without_repeats(issues: Sequence[Issue]) -> list[Issue]:
    """Remove issues with duplicate texts."""
    by_text = {issue.text: issue for issue in issues}
    return list(by_text.values())


def attach_log(response: pb.WhyResponse, log: Sequence[str]) -> None:
    """Add a log's last lines, and the line that best explains the failure, to a ``ctl why`` response."""
    if lines := tail(log):
        response.log_lines[:] = lines
        response.last_line = lines[-1].strip()
        response.error_line = find_error(log).text


def describe_checks(response: pb.WhyResponse) -> list[pb.Reason]:
    """Return sentences that list which checks were run and which were skipped."""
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
