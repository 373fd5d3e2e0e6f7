"""Quotas, limit ranges and ephemeral containers, as kubectl 1.37 prints them."""

from collections.abc import Callable
from typing import Any

from knarr.control.api.describers.limits import describe_limit_range, describe_quota
from knarr.control.api.describers.namespace import describe_namespace
from knarr.control.api.describers.pod import describe_pod
from knarr.ctl.lib.printing import tabwriter

Manifest = Callable[[str], Any]

QUOTA = """
apiVersion: v1
kind: ResourceQuota
metadata: {name: few, namespace: default}
spec: {hard: {pods: "9"}, scopes: [NotTerminating, BestEffort]}
status: {hard: {pods: "9", requests.cpu: "4"}, used: {pods: "3"}}
"""
LIMITS = """
apiVersion: v1
kind: LimitRange
metadata: {name: small, namespace: default}
spec: {limits: [{type: Pod, max: {memory: 2Gi}, maxLimitRequestRatio: {cpu: "4"}}]}
"""


def test_a_quota_shows_its_scopes_and_usage(manifest: Manifest, now_s: float) -> None:
    quota = manifest(QUOTA)
    lines = tabwriter.layout(describe_quota(quota, [], now_s)).splitlines()
    assert lines[:3] == ["Name:       few", "Namespace:  default", "Scopes:     BestEffort, NotTerminating"]
    assert lines[3].startswith(" * Matches all pods that do not have resource requirements")
    assert lines[5:] == [
        "Resource      Used  Hard",
        "--------      ----  ----",
        "pods          3     9",
        "requests.cpu  0     4",
    ]
    namespace = manifest("apiVersion: v1\nkind: Namespace\nmetadata: {name: default}")
    text = tabwriter.layout(describe_namespace(namespace, [quota], [manifest(LIMITS)]))
    assert "  Scopes:  BestEffort, NotTerminating\n  * Matches" in text and "\nResource Limits\n Type " in text


def test_a_terminating_namespace_shows_its_conditions(manifest: Manifest) -> None:
    condition = {
        "type": "NamespaceContentRemaining",
        "status": "True",
        "reason": "SomeResourcesRemain",
        "message": "pods.",
    }
    namespace = manifest("apiVersion: v1\nkind: Namespace\nmetadata: {name: old}\nstatus: {phase: Terminating}")
    namespace.status.conditions.add(**condition)
    lines = tabwriter.layout(describe_namespace(namespace, [], [])).splitlines()
    start = lines.index("Conditions:")
    assert lines[start - 1].split() == ["Status:", "Terminating"]
    assert lines[start + 1].split() == ["Type", "Status", "LastTransitionTime", "Reason", "Message"]
    assert lines[start + 3].split() == ["NamespaceContentRemaining", "True", "<unset>", "SomeResourcesRemain", "pods."]


def test_a_limit_range_is_a_table(manifest: Manifest, now_s: float) -> None:
    text = tabwriter.layout(describe_limit_range(manifest(LIMITS), [], now_s))
    assert [line.split() for line in text.splitlines()[4:]] == [
        ["Pod", "cpu", "-", "-", "-", "-", "4"],
        ["Pod", "memory", "-", "2Gi", "-", "-", "-"],
    ]


def test_a_pod_shows_its_ephemeral_containers(make_pod: Callable[..., Any], now_s: float) -> None:
    pod = make_pod(
        "{ephemeralContainerStatuses: [{name: look, restartCount: 0, state: {terminated: {exitCode: 3}}}]}",
        ", ephemeralContainers: [{name: look, image: busybox}]",
    )
    text = tabwriter.layout(describe_pod(pod, None, now_s))
    assert "\nEphemeral Containers:\n  look:\n" in text and "Exit Code:    3\n" in text
