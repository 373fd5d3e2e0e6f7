"""Decide whether a container restarts after it exits.

The container's restart rules are checked first, then its restart policy, and then the pod's policy. Source:
kubernetes.io, Pod Lifecycle.

This module is pure (it does no I/O).
"""

from knarr.protos.k8s import core_v1_pb2 as core

RESTART_ALL = "RestartAllContainers"
"""The action of a restart rule that restarts the whole pod."""


def rule_action(container: core.Container, exit_code: int) -> str:
    """Return the action of the container's first restart rule that matches the exit code, or "" if no rule matches."""
    for rule in container.restartPolicyRules:
        if (exit_code in rule.exitCodes.values) == (rule.exitCodes.operator == "In"):
            return rule.action
    return ""


def should_restart(container: core.Container, spec: core.PodSpec, exit_code: int) -> bool:
    """Whether the container restarts after this exit code. The caller handles init containers that have completed."""
    if rule_action(container, exit_code):
        return True
    policy = container.restartPolicy or spec.restartPolicy
    return exit_code != 0 if policy == "OnFailure" else policy != "Never"


def can_restart_all(spec: core.PodSpec) -> bool:
    """Whether a container has a rule that restarts the whole pod."""
    containers = (*spec.initContainers, *spec.containers)
    return any(rule.action == RESTART_ALL for container in containers for rule in container.restartPolicyRules)
