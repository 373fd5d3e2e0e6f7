"""Finds the causes of failures in a container's log.

An error in the log is reported as a cause only if the cluster's objects or the node confirm it. This module is pure (it
does no I/O).
"""

import re
from collections.abc import Sequence
from itertools import groupby

from knarr.control.insight import addresses, configuration, dependencies, remedies, spec_checks, spec_mistakes
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding
from knarr.control.insight.pod_subject import PodSubject
from knarr.control.insight.shared import causes, databases, files
from knarr.protos.k8s import core_v1_pb2 as core

LINES_MAX = 10
LINE_MAX = 200
SCANNED_MAX = 1000
"""How many characters of a line are searched."""
ERROR = re.compile(
    r"(error|exception|\bfatal|\bpanic|\btraceback|\bemerg|\berrno|\brefused|\btimed out)\b", re.IGNORECASE
)
HARMLESS = re.compile(r"\b(info|notice|debug)\b[]:]|TLS handshake error.*(EOF|reset)", re.IGNORECASE)
"""Matches low-severity log lines, and the TLS handshake errors that port checks cause in Go servers."""
FORBIDDEN = re.compile(
    r'User "system:serviceaccount:(?P<account>[-a-z0-9.:]+)" cannot (?P<verb>[a-z]+) '
    r'resource "(?P<resource>[-a-z0-9/]+)" in API group "(?P<group>[-a-z0-9.]*)"'
    r'(?: in the namespace "(?P<namespace>[-a-z0-9]+)")?'
)
"""Matches the API server's 403 error message in a log.

Logs are untrusted, so the pattern captures only characters that are safe in a suggested command.
"""


def last_lines(pod: core.Pod, container: str, cluster: ClusterView, previous: bool = False) -> list[str]:
    """Return the last lines of a container's log, or an empty list if the log is unavailable."""
    return tail(cluster.log(pod, container, previous))


def tail(log: Sequence[str]) -> list[str]:
    """The last lines of a log, shortened, and without repetitions and control characters."""
    groups = groupby(line for line in clean(log) if line.strip())
    lines = [line for line, _ in groups][-LINES_MAX:]
    return [line if len(line) <= LINE_MAX else line[: LINE_MAX - 3] + "..." for line in lines]


def has_errors(lines: Sequence[str]) -> bool:
    """Whether some of these lines look like error messages."""
    relevant = (line for line in lines if not HARMLESS.search(line))
    return any(ERROR.search(line) or addresses.LOOKUP_FAILED.search(line) for line in relevant)


def recent_lines(log: Sequence[str]) -> list[str]:
    """Return the last few lines of a log, without low-severity messages."""
    return [line for line in clean(log[-LINES_MAX:]) if not HARMLESS.search(line)]


def clean(log: Sequence[str]) -> list[str]:
    """Truncate log lines, and remove colors and control characters."""
    lines = (re.sub(r"\x1b\[[0-9;]*m", "", line[:SCANNED_MAX]) for line in log)
    return ["".join(char if char.isprintable() else " " for char in line).rstrip() for line in lines]


def check_log(checks: Checklist, pod: core.Pod, container: str, cluster: ClusterView, previous: bool = False) -> None:
    """Check a container's log and configuration for known problems, and add the findings to ``checks``."""
    log = clean(cluster.log(pod, container, previous))
    spec = remedies.container_named(pod, container)
    if log:
        checks.checked.append("log")
    elif "log" in cluster.denied:
        checks.skip("log", cluster.why_unknown("log"))
    findings = [_missing_role(pod, log, cluster), *configuration.missing_sub_paths(pod, spec, cluster)]
    checks.issues += [Issue(*finding) for finding in findings if finding]
    dependencies.check(checks, pod, container, log, cluster)
    subject = PodSubject(pod, container, cluster)
    recent = recent_lines(log)
    findings = [*databases.find(subject, log), *causes.in_log(subject, recent)]
    findings += spec_mistakes.find(pod, spec, recent, cluster)
    # A container that has become ready may well have coped with these.
    is_ready = not previous and any(item.ready for item in pod.status.containerStatuses if item.name == container)
    found = [Issue(*finding) for finding in findings if finding]
    if is_ready:
        checks.warnings += found
    else:
        checks.issues += found
    if not checks.issues:  # these need no error in the log
        checks.checked.append("spec")
        doubts = (*causes.in_settings(subject), *spec_checks.find(pod, spec, cluster))
        checks.warnings += [Issue(*finding) for finding in doubts if finding not in findings]
        dependencies.check_configured(checks, pod, spec, cluster)
    files.check_mounts(checks, subject)


def _missing_role(pod: core.Pod, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    """The permission that the pod's service account lacks, if the log contains a Forbidden error of the API server."""
    name = pod.spec.serviceAccountName or "default"
    account = f"{pod.metadata.namespace}:{name}"
    for line in reversed(log):
        match = FORBIDDEN.search(line.replace("\\", ""))
        if match is None or match["account"] != account:
            continue
        verb = match["verb"]
        resource = match["resource"]
        group = match["group"]
        namespace = match["namespace"] or ""
        if cluster.allows(f"system:serviceaccount:{account}", verb, group, resource, namespace):
            continue
        plural, slash, part = resource.partition("/")
        qualified = f"{plural}.{group}" if group else plural
        qualified += slash + part
        role = f"{name}-{verb}-{plural}"
        kind = "role" if namespace else "clusterrole"
        flag = f" -n {namespace}" if namespace else ""
        command = f"ctl create {kind} {role}{flag} --verb={verb} --resource={qualified}"
        command += f" && ctl create {kind}binding {role}{flag} --{kind}={role} --serviceaccount={account}"
        where = f"in namespace {namespace}" if namespace else "at the cluster scope"
        text = f"according to its log, service account {name} has no role that lets it {verb} {qualified} {where}"
        return text, [(command, "grant this permission, if the program should have it")]
    return None
