"""The Pod Security Standards, with the same messages as Kubernetes."""

from typing import Any

import pytest

from knarr.control.api.admission.podsecurity import Standard, standard_of, violations
from knarr.control.api.codec import from_json

SAFE = {
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "runAsNonRoot": True,
    "seccompProfile": {"type": "RuntimeDefault"},
}


def check_level(level: str, security: dict[str, Any] | None = None, **spec: Any) -> list[str]:
    container = {"name": "c", "image": "i", "securityContext": security or {}}
    body = {"containers": [container], **spec}
    head = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}}
    return violations(from_json({**head, "spec": body}).spec, Standard(*level.split(":")), {})


def test_a_plain_pod_meets_baseline_only() -> None:
    assert check_level("privileged", {"privileged": True}) == check_level("baseline") == []
    assert check_level("restricted") == [
        'allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false)',
        'unrestricted capabilities (container "c" must set securityContext.capabilities.drop=["ALL"])',
        'runAsNonRoot != true (pod or container "c" must set securityContext.runAsNonRoot=true)',
        'seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or '
        '"Localhost")',
    ]


def test_a_hardened_pod_meets_restricted() -> None:
    assert check_level("restricted", SAFE) == []
    pod = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    container_context = {name: SAFE[name] for name in ("allowPrivilegeEscalation", "capabilities")}
    assert check_level("restricted", container_context, securityContext=pod) == []


@pytest.mark.parametrize(
    ("security", "spec", "why"),
    [
        ({"privileged": True}, {}, 'privileged (container "c" must not set securityContext.privileged=true)'),
        (
            {"capabilities": {"add": ["CHOWN", "NET_ADMIN"]}},
            {},
            'non-default capabilities (container "c" must not include "NET_ADMIN" in securityContext.capabilities.add)',
        ),
        ({}, {"hostNetwork": True, "hostPID": True}, "host namespaces (hostNetwork=true, hostPID=true)"),
        ({}, {"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}, 'hostPath volumes (volume "v")'),
        (
            {"procMount": "Unmasked"},
            {},
            'procMount (container "c" must not set securityContext.procMount to "Unmasked")',
        ),
        (
            {},
            {"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}},
            "forbidden sysctls (kernel.msgmax)",
        ),
        (
            {"seccompProfile": {"type": "Unconfined"}},
            {},
            'seccompProfile (container "c" must not set securityContext.seccompProfile.type to "Unconfined")',
        ),
    ],
)
def test_baseline_rejects_each_forbidden_setting(security: dict[str, Any], spec: dict[str, Any], why: str) -> None:
    assert check_level("baseline", security, **spec) == [why]
    assert check_level("restricted", {**SAFE, **security}, **spec)


def test_restricted_reports_the_offending_settings() -> None:
    assert check_level("restricted", {**SAFE, "runAsUser": 0}) == [
        'runAsUser=0 (container "c" must not set runAsUser=0)'
    ]
    extra_capabilities = {**SAFE, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE", "KILL"]}}
    assert check_level("restricted", extra_capabilities) == [
        'unrestricted capabilities (container "c" must not include "KILL" in securityContext.capabilities.add)'
    ]
    nfs = [{"name": "v", "nfs": {"server": "s", "path": "/"}}]
    assert check_level("restricted", SAFE, volumes=nfs) == [
        'restricted volume types (volume "v" uses restricted volume type "nfs")'
    ]


def test_probes_may_not_name_a_host_since_1_34() -> None:
    probing = [{"name": "c", "image": "i", "readinessProbe": {"httpGet": {"host": "router", "port": 80}}}]
    message = 'probe or lifecycle host (container "c" uses probe or lifecycle host "router")'
    assert check_level("baseline", containers=probing) == check_level("baseline:v1.34", containers=probing) == [message]
    assert check_level("baseline:v1.33", containers=probing) == []


def test_a_pod_in_a_user_namespace_may_run_as_root() -> None:
    root = {**SAFE, "runAsNonRoot": False, "runAsUser": 0}
    assert check_level("restricted", root, hostUsers=False) == []
    assert (
        len(check_level("restricted", root, hostUsers=True))
        == len(check_level("restricted:v1.34", root, hostUsers=False))
        == 2
    )
    assert check_level("baseline", {"procMount": "Unmasked"}, hostUsers=False) == []
    assert check_level("restricted", {**SAFE, "procMount": "Unmasked"}, hostUsers=False)


def test_warnings_follow_the_enforced_level_and_unknown_stored_levels_are_strict() -> None:
    label = "pod-security.kubernetes.io/"
    assert standard_of({label + "enforce": "baseline"}, "warn") == Standard("baseline")
    assert standard_of({label + "warn": "restricted"}, "enforce") == Standard("privileged")
    assert standard_of({label + "enforce": "x", label + "enforce-version": "y"}, "enforce") == Standard("restricted")


@pytest.mark.parametrize(
    ("level", "container", "spec"),
    [
        ("baseline", {}, {"hostIPC": True}),
        ("baseline", {"ports": [{"containerPort": 80, "hostPort": 80}]}, {}),
        ("baseline", {"startupProbe": {"httpGet": {"host": "other", "port": 80}}}, {}),
        ("baseline", {"securityContext": {"windowsOptions": {"hostProcess": True}}}, {}),
        ("baseline", {"securityContext": {"appArmorProfile": {"type": "Unconfined"}}}, {}),
        ("baseline", {"securityContext": {"seccompProfile": {"type": "Unconfined"}}}, {}),
        ("baseline", {"securityContext": {"seLinuxOptions": {"role": "sysadm_r"}}}, {}),
        ("baseline", {"securityContext": {"capabilities": {"add": ["NET_RAW"]}}}, {}),
        ("baseline", {}, {"securityContext": {"windowsOptions": {"hostProcess": True}}}),
        ("baseline", {}, {"securityContext": {"appArmorProfile": {"type": "Unconfined"}}}),
        ("baseline", {}, {"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
        ("baseline", {}, {"securityContext": {"seLinuxOptions": {"type": "spc_t"}}}),
        ("baseline", {}, {"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}}),
        ("restricted", {"securityContext": {"privileged": True}}, {}),
        ("restricted", {"securityContext": {"allowPrivilegeEscalation": True}}, {}),
        ("restricted", {"securityContext": {"capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}}}, {}),
        ("restricted", {"securityContext": {"capabilities": {"drop": ["NET_RAW"]}}}, {}),
        ("restricted", {"securityContext": {"runAsNonRoot": False}}, {"securityContext": {"runAsNonRoot": True}}),
        ("restricted", {"securityContext": {"runAsUser": 0}}, {}),
        ("restricted", {}, {"securityContext": {"runAsUser": 0}}),
        ("restricted", {}, {"volumes": [{"name": "v", "nfs": {"server": "s", "path": "/"}}]}),
    ],
)
def test_each_control_applies_to_every_kind_of_container(level: str, container: Any, spec: Any) -> None:
    changed = {**container, "name": "c", "securityContext": SAFE | container.get("securityContext", {})}
    for field in ("containers", "initContainers", "ephemeralContainers"):
        pod = from_json({"apiVersion": "v1", "kind": "Pod", "spec": {field: [changed], **spec}})
        assert len(violations(pod.spec, Standard(level), {})) == 1, field


def test_restricted_forbids_an_explicit_run_as_non_root_false() -> None:
    root = {"runAsNonRoot": False}
    message = "runAsNonRoot != true ({} must not set securityContext.runAsNonRoot=false)"
    assert check_level("restricted", SAFE, securityContext=root) == [message.format("pod")]
    assert check_level("restricted", SAFE | root, securityContext=root) == [message.format('pod and container "c"')]


@pytest.mark.parametrize("name", ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"])
def test_a_sysctl_is_safe_only_from_the_version_that_allows_it(name: str) -> None:
    context = {"sysctls": [{"name": name, "value": "0"}, {"name": "net.ipv4.tcp_syncookies", "value": "1"}]}
    assert check_level("baseline", securityContext=context) == []
    assert check_level("baseline:v1.37", securityContext=context) == []
    assert check_level("baseline:v1.36", securityContext=context) == [f"forbidden sysctls ({name})"]
