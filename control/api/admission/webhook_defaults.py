"""Defaults of webhook configurations and admission policies. This module is pure (it does no I/O)."""

from collections.abc import Iterable

from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    MatchResources,
    MutatingAdmissionPolicy,
    MutatingAdmissionPolicyBinding,
    MutatingWebhookConfiguration,
    RuleWithOperations,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionPolicyBinding,
    ValidatingWebhookConfiguration,
)

TIMEOUT_S = 10
HTTPS = 443


def default_webhooks(configuration: MutatingWebhookConfiguration | ValidatingWebhookConfiguration) -> None:
    """Fill in the defaults of all webhooks in a configuration."""
    for hook in configuration.Webhooks:
        for name, value in (("failurePolicy", "Fail"), ("matchPolicy", "Equivalent"), ("timeoutSeconds", TIMEOUT_S)):
            if not hook.HasField(name):
                setattr(hook, name, value)
        hook.namespaceSelector.SetInParent()
        hook.objectSelector.SetInParent()
        if hook.clientConfig.HasField("service") and not hook.clientConfig.service.HasField("port"):
            hook.clientConfig.service.port = HTTPS
        default_rules(hook.rules)


def default_mutating_webhooks(configuration: MutatingWebhookConfiguration) -> None:
    """Fill in the defaults of a mutating configuration."""
    default_webhooks(configuration)
    for hook in configuration.Webhooks:
        if not hook.HasField("reinvocationPolicy"):
            hook.reinvocationPolicy = "Never"


def default_rules(rules: Iterable[RuleWithOperations]) -> None:
    """Default the scope of each rule to both namespaced and cluster-scoped objects."""
    for entry in rules:
        if not entry.rule.HasField("scope"):
            entry.rule.scope = "*"


def default_policy(policy: ValidatingAdmissionPolicy | MutatingAdmissionPolicy) -> None:
    """Fill in the defaults of an admission policy."""
    if not policy.spec.HasField("failurePolicy"):
        policy.spec.failurePolicy = "Fail"
    if policy.spec.HasField("matchConstraints"):
        _default_match(policy.spec.matchConstraints)


def default_binding(binding: ValidatingAdmissionPolicyBinding | MutatingAdmissionPolicyBinding) -> None:
    """Fill in the defaults of a policy's binding."""
    if binding.spec.HasField("matchResources"):
        _default_match(binding.spec.matchResources)


def _default_match(match: MatchResources) -> None:
    match.namespaceSelector.SetInParent()
    match.objectSelector.SetInParent()
    if not match.HasField("matchPolicy"):
        match.matchPolicy = "Equivalent"
    for rules in (match.resourceRules, match.excludeResourceRules):
        default_rules([entry.ruleWithOperations for entry in rules])
