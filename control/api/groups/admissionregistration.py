"""The kinds of admissionregistration.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("admissionregistration.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "ValidatingWebhookConfiguration",
        "validatingwebhookconfigurations",
        namespaced=False,
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_webhooks",
        validation="knarr.control.api.validation.webhooks:validate_validating_webhooks",
        warnings="knarr.control.api.admission.warnings:webhook_warnings",
        columns="NAME|WEBHOOKS=len(Webhooks)|AGE",
    ),
    GROUP.kind(
        "MutatingWebhookConfiguration",
        "mutatingwebhookconfigurations",
        namespaced=False,
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_mutating_webhooks",
        validation="knarr.control.api.validation.webhooks:validate_mutating_webhooks",
        warnings="knarr.control.api.admission.warnings:webhook_warnings",
        columns="NAME|WEBHOOKS=len(Webhooks)|AGE",
    ),
    GROUP.kind(
        "ValidatingAdmissionPolicy",
        "validatingadmissionpolicies",
        namespaced=False,
        subresources="status",
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_policy",
        validation="knarr.control.api.validation.policies:validate_validating_policy",
        status_validation="knarr.control.api.validation.statuses:validate_policy_status",
        completion="knarr.control.apiserver.background.policy_status:complete_policy",
        columns="NAME|VALIDATIONS=len(spec.validations)|PARAMKIND|AGE",
        cells="knarr.control.api.printers.admission:policy_cells",
    ),
    GROUP.kind(
        "ValidatingAdmissionPolicyBinding",
        "validatingadmissionpolicybindings",
        namespaced=False,
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_binding",
        validation="knarr.control.api.validation.policies:validate_validating_binding",
        columns="NAME|POLICYNAME=spec.policyName|PARAMREF|AGE",
        cells="knarr.control.api.printers.admission:binding_cells",
    ),
    GROUP.kind(
        "MutatingAdmissionPolicy",
        "mutatingadmissionpolicies",
        namespaced=False,
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_policy",
        validation="knarr.control.api.validation.policies:validate_mutating_policy",
        columns="NAME|MUTATIONS=len(spec.mutations)|PARAMKIND|AGE",
        cells="knarr.control.api.printers.admission:policy_cells",
    ),
    GROUP.kind(
        "MutatingAdmissionPolicyBinding",
        "mutatingadmissionpolicybindings",
        namespaced=False,
        categories="api-extensions",
        defaults="knarr.control.api.admission.webhook_defaults:default_binding",
        validation="knarr.control.api.validation.policies:validate_binding",
        columns="NAME|POLICYNAME=spec.policyName|PARAMREF|AGE",
        cells="knarr.control.api.printers.admission:binding_cells",
    ),
)
