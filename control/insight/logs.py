"""Finds the causes of failures in a container's log.

An error in the log is reported as a cause only if the cluster's objects or the node confirm it. This module is pure (it
does no I/O).
"""

import re
from collections.abc import Sequence

from knarr.control.insight import configuration, dependencies, log_lines, remedies, spec_checks, spec_mistakes
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding
from knarr.control.insight.log_errors import LINES_READ, LINES_READ_MAX, LINES_SHOWN, find_error
from knarr.control.insight.pod_subject import PodSubject
from knarr.control.insight.shared import causes, databases, files
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

FORBIDDEN = re.compile(
    r'User "system:serviceaccount:(?P<account>[-a-z0-9.:]+)" cannot (?P<verb>[a-z]+) '
    r'resource "(?P<resource>[-a-z0-9/]+)" in API group "(?P<group>[-a-z0-9.]*)"'
    r'(?: in the namespace "(?P<namespace>[-a-z0-9]+)")?'
)
"""Matches the API server's 403 error message in a log.

Logs are untrusted, so the pattern captures only characters that are safe in a suggested command.
"""


def crash_log(pod: core.Pod, container: str, cluster: ClusterView, previous: bool) -> Sequence[str]:
    """Return enough of a failed container's log to include the error, even above a long stack trace."""
    log = cluster.log(pod, container, previous)
    if len(log) < LINES_READ or find_error(log).is_error:
        return log
    longer = cluster.log(pod, container, previous, LINES_READ_MAX)
    return longer if log[-1] in longer[-1:] else log  # the size limit may have cut off its end


def record_source(response: pb.WhyResponse, pod: core.Pod, container: str, previous: bool = False) -> None:
    """Store in ``response`` which container, and which run of it, the quoted log lines come from.

    The web UI uses this information to link to the full log.
    """
    for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses):
        if status.name == container and response.log_lines:
            response.log_container = container
            response.log_run = status.restartCount
            # While a container waits to be restarted, restartCount still refers to its previous run.
            if previous and not status.state.HasField("waiting"):
                response.log_run -= 1


def recent_lines(log: Sequence[str]) -> list[str]:
    """Return the last few lines of a log, preceded by its error if that is earlier. Low-severity lines are omitted."""
    lines = log[-LINES_SHOWN:]
    error = find_error(log)
    if error.is_error and error.position < len(log) - LINES_SHOWN:
        lines = [log[error.position], *lines]
    return clean([line for line in lines if log_lines.classify(line)[0] is not log_lines.Rank.ROUTINE])


def clean(log: Sequence[str]) -> list[str]:
    """Truncate log lines, and remove colors and control characters."""
    return [log_lines.clean(line) for line in log]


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
    """Report the permission that a pod's service account lacks, if the log has a Forbidden error from the API."""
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
