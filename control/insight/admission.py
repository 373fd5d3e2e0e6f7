"""Explains why the API server rejects a workload's pods: quota, webhook, Pod Security or service account.

This module is pure (it does no I/O).
"""

import re
from shlex import quote

from knarr.control.api.meta import ApiObject
from knarr.control.api.pods import resources
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import NAME, Finding, join_names, namespace_flag, object_arg

WEBHOOKS = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
AMOUNTS = r"((?:[-\w./]+=\d+(?:\.\d+)?(?:[KMGTPE]i|[mkMGTPE])?(?:,(?=\S))?)+)"
"""Matches a list of resource amounts, such as ``pods=1,requests.cpu=500m``."""
SUGGESTED_AMOUNTS = {"cpu": "100m", "memory": "128Mi"}


def why_rejected(owner: ApiObject, message: str, cluster: ClusterView) -> Finding:
    """Explain the error ``message`` that the API server returned to the controller of ``owner``."""
    flag = namespace_flag(owner)
    if match := re.search(r'(calling|admission) webhook "([^"]+)"(?: denied the request)?:? ?(.*)', message):
        stage, name, detail = match.groups()
        if stage == "calling":  # the call has failed, so the webhook has refused nothing
            return _explain_webhook(owner, name, refusal="", cluster=cluster)
        return _explain_webhook(owner, name, refusal=detail or "no reason", cluster=cluster)
    if match := re.search(rf"exceeded quota: ({NAME}), requested: {AMOUNTS}, used: {AMOUNTS}, limited: (\S+)", message):
        quota, requested, used, limited = match.groups()
        return _explain_quota(quota, requested, used, limited, flag)
    if match := re.search(rf"failed quota: ({NAME}): must specify (.*)", message):
        return _explain_missing_resources(owner, quota=match[1], listed=match[2], cluster=cluster)
    if match := re.search(rf"looking up service account {NAME}/({NAME})", message):
        step = f"ctl create serviceaccount {match[1]}{flag}", "create it; the pods are then created automatically"
        return f"its service account {match[1]} does not exist", [step]
    if match := re.search(r'violates PodSecurity "(\w+)[^"]*": (.*)', message):
        step = remedies.manifest(owner, cluster, "check its securityContext, and remove what the level forbids")
        return f"the Pod Security level {match[1]} of its namespace forbids {match[2]}", [step]
    return f"the API server rejects its pods: {message}", [remedies.manifest(owner, cluster, "show its template")]


def _explain_quota(quota: str, requested: str, used: str, limited: str, flag: str) -> Finding:
    additional, current = (dict(re.findall(r"([^,=]+)=([^,=]+)", text)) for text in (requested, used))
    hard = {}
    for name in additional:
        unit = name.rpartition(".")[2]
        hard[name] = resources.text_of(
            unit, sum(resources.amount(unit, amounts.get(name, "0")) for amounts in (additional, current))
        )
    patch = f"ctl patch resourcequota/{quota}{flag} {remedies.as_patch({'spec': {'hard': hard}})}"
    steps = [(patch, "make room for one more pod"), (f"ctl describe resourcequota/{quota}{flag}", "show the usage")]
    return f"quota {quota} allows {limited}, {used} is used, and another pod needs {requested}", steps


def _explain_missing_resources(owner: ApiObject, quota: str, listed: str, cluster: ClusterView) -> Finding:
    """Explain that a quota requires requests or limits. ``listed`` is text such as ``limits.cpu for: web``."""
    found = re.findall(r"(?:(requests|limits)\.)?\b(cpu|memory)\b(?= for|,|$)", listed)
    missing = [(section or "requests", name) for section, name in found]  # in a quota, "cpu" means "requests.cpu"
    flags = []
    for part in ("requests", "limits"):
        values = [f"{name}={SUGGESTED_AMOUNTS[name]}" for section, name in missing if section == part]
        if values:
            flags.append(f"--{part}={','.join(values)}")
    step = remedies.change(owner, cluster, "set resources", " ".join(flags), "set the resources of its containers")
    required = [f"{section}.{name}" for section, name in missing]
    return f"quota {quota} requires {join_names(required)}", [step]


def _explain_webhook(owner: ApiObject, name: str, refusal: str, cluster: ClusterView) -> Finding:
    """Explain why an admission webhook blocks a workload's pods.

    ``refusal`` is empty if the webhook could not be called.
    """
    problem = f"rejects its pods: {refusal}" if refusal else "cannot be called"
    for kind in WEBHOOKS:
        for configuration in cluster.list(f"{kind.lower()}s"):
            if hook := next((webhook for webhook in configuration.Webhooks if webhook.name == name), None):
                ref = object_arg(configuration)
                service = hook.clientConfig.service
                steps = [(f"ctl get {ref} -o yaml", "show its rules and its address")]
                if refusal:
                    step = remedies.manifest(owner, cluster, "check the template, and change what is rejected")
                    steps.insert(0, step)
                elif service.name and cluster.lacks("services", f"{service.namespace}/{service.name}"):
                    problem += f", and its service {service.namespace}/{service.name} does not exist"
                    steps.insert(0, (f"ctl delete {ref}", "only if the webhook was uninstalled: disables its checks"))
                elif service.name:
                    command = f"ctl why service/{quote(service.name)} -n {quote(service.namespace)}"
                    steps.insert(0, (command, "check its Service"))
                return f"webhook {name} of {kind} {configuration.metadata.name} {problem}", steps
    return f"webhook {name} {problem}", [remedies.manifest(owner, cluster, "show this to an administrator")]
