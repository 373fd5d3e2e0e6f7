"""Explains why the API server rejects a workload's pods: quota, webhook, Pod Security or service account. Pure."""

import re
from shlex import quote

from knarr.control.api.meta import ApiObject
from knarr.control.api.pods import resources
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import NAME, Finding, join_names, namespace_flag, object_arg

WEBHOOKS = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
AMOUNTS = r"((?:[-\w./]+=\d+(?:\.\d+)?(?:[KMGTPE]i|[mkMGTPE])?(?:,(?=\S))?)+)"
"""A list such as ``pods=1,requests.cpu=500m``."""


def why_rejected(owner: ApiObject, message: str, cluster: ClusterView) -> Finding:
    """Explain the error ``message`` that the API server returned to the controller of ``owner``."""
    flag = namespace_flag(owner)
    if match := re.search(r'(calling|admission) webhook "([^"]+)"(?: denied the request)?:? ?(.*)', message):
        return _explain_webhook(owner, match[2], "" if match[1] == "calling" else match[3] or "no reason", cluster)
    if match := re.search(rf"exceeded quota: ({NAME}), requested: {AMOUNTS}, used: {AMOUNTS}, limited: (\S+)", message):
        return _explain_quota(match[1], match[2], match[3], match[4], flag)
    if match := re.search(rf"failed quota: ({NAME}): must specify (.*)", message):
        names = re.findall(r"(?:(requests|limits)\.)?\b(cpu|memory)\b(?= for|,|$)", match[2])
        names = [(part or "requests", name) for part, name in names]
        flags = [
            f"--{part}=" + ",".join(f"{name}={'100m' if name == 'cpu' else '128Mi'}" for name in missing)
            for part in ("requests", "limits")
            if (missing := [name for section, name in names if section == part])
        ]
        step = remedies.change(owner, cluster, "set resources", " ".join(flags), "set the resources of its containers")
        return f"quota {match[1]} requires {join_names(['.'.join(pair) for pair in names])}", [step]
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


def _explain_webhook(owner: ApiObject, name: str, refusal: str, cluster: ClusterView) -> Finding:
    """``refusal`` is the webhook's own message, or "" if the call failed."""
    problem = f"rejects its pods: {refusal}" if refusal else "cannot be called"
    for kind in WEBHOOKS:
        for configuration in cluster.list(f"{kind.lower()}s"):
            if hook := next((webhook for webhook in configuration.Webhooks if webhook.name == name), None):
                ref = object_arg(configuration)
                service = hook.clientConfig.service
                steps = [(f"ctl get {ref} -o yaml", "show its rules and its address")]
                if refusal:
                    steps.insert(
                        0, remedies.manifest(owner, cluster, "check the template, and change what is rejected")
                    )
                elif service.name and cluster.lacks("services", f"{service.namespace}/{service.name}"):
                    problem += f", and its service {service.namespace}/{service.name} does not exist"
                    steps.insert(0, (f"ctl delete {ref}", "only if the webhook was uninstalled: disables its checks"))
                elif service.name:
                    command = f"ctl why service/{quote(service.name)} -n {quote(service.namespace)}"
                    steps.insert(0, (command, "check its Service"))
                return f"webhook {name} of {kind} {configuration.metadata.name} {problem}", steps
    return f"webhook {name} {problem}", [remedies.manifest(owner, cluster, "show this to an administrator")]
