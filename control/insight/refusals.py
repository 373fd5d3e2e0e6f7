"""Why the API server refuses the pods of a workload: a quota, a webhook, Pod Security, a missing account. Pure."""

import re
from shlex import quote
from typing import Any

from control.api import resources
from control.insight import remedies
from control.insight.words import NAME, Finding, listed, named, within
from control.insight.world import World

WEBHOOKS = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
AMOUNTS = r"((?:[-\w./]+=\d+(?:\.\d+)?(?:[KMGTPE]i|[mkMGTPE])?(?:,(?=\S))?)+)"
"""A list such as ``pods=1,requests.cpu=500m``."""


def why_refused(owner: Any, message: str, world: World) -> Finding:
    """Explain the API server's ``message`` to the controller of ``owner``."""
    flag = within(owner)
    if match := re.search(r'(calling|admission) webhook "([^"]+)"(?: denied the request)?:? ?(.*)', message):
        return _webhook(owner, match[2], "" if match[1] == "calling" else match[3] or "no reason", world)
    if match := re.search(rf"exceeded quota: ({NAME}), requested: {AMOUNTS}, used: {AMOUNTS}, limited: (\S+)", message):
        return _exceeded(match[1], match[2], match[3], match[4], flag)
    if match := re.search(rf"failed quota: ({NAME}): must specify (.*)", message):
        names = re.findall(r"(?:(requests|limits)\.)?\b(cpu|memory)\b(?= for|,|$)", match[2])
        names = [(part or "requests", name) for part, name in names]
        flags = [
            f"--{part}=" + ",".join(f"{name}={'100m' if name == 'cpu' else '128Mi'}" for name in wanted)
            for part in ("requests", "limits")
            if (wanted := [name for each, name in names if each == part])
        ]
        step = remedies.change(owner, world, "set resources", " ".join(flags), "say what its containers need")
        return f"quota {match[1]} demands {listed(['.'.join(each) for each in names])}", [step]
    if match := re.search(rf"looking up service account {NAME}/({NAME})", message):
        step = f"ctl create serviceaccount {match[1]}{flag}", "create it; the pods then come by themselves"
        return f"its service account {match[1]} does not exist", [step]
    if match := re.search(r'violates PodSecurity "(\w+)[^"]*": (.*)', message):
        step = remedies.manifest(owner, world, "see its securityContext, and remove what the level forbids")
        return f"the Pod Security level {match[1]} of its namespace forbids {match[2]}", [step]
    return f"the API server refuses its pods: {message}", [remedies.manifest(owner, world, "see its template")]


def _exceeded(quota: str, requested: str, used: str, limited: str, flag: str) -> Finding:
    more, now = (dict(re.findall(r"([^,=]+)=([^,=]+)", text)) for text in (requested, used))
    hard = {}
    for name in more:
        unit = name.rpartition(".")[2]
        hard[name] = resources.text_of(unit, sum(resources.amount(unit, each.get(name, "0")) for each in (more, now)))
    patch = f"ctl patch resourcequota/{quota}{flag} {remedies.as_patch({'spec': {'hard': hard}})}"
    steps = [(patch, "make room for one more pod"), (f"ctl describe resourcequota/{quota}{flag}", "see what is used")]
    return f"quota {quota} allows {limited}, {used} is used, and another pod needs {requested}", steps


def _webhook(owner: Any, name: str, refusal: str, world: World) -> Finding:
    """``refusal`` is the webhook's own answer, or "" if it gave none."""
    trouble = f"refuses its pods: {refusal}" if refusal else "does not answer"
    for kind in WEBHOOKS:
        for configuration in world.list(f"{kind.lower()}s"):
            if hook := next((each for each in configuration.Webhooks if each.name == name), None):
                what, service = named(configuration), hook.clientConfig.service
                steps = [(f"ctl get {what} -o yaml", "see which requests it gets, and where it is")]
                if refusal:
                    steps.insert(0, remedies.manifest(owner, world, "see the template, and change what it refuses"))
                elif service.name and world.lacks("services", f"{service.namespace}/{service.name}"):
                    trouble += f", and its service {service.namespace}/{service.name} does not exist"
                    steps.insert(0, (f"ctl delete {what}", "only if its program is uninstalled: this ends its checks"))
                elif service.name:
                    command = f"ctl why service/{quote(service.name)} -n {quote(service.namespace)}"
                    steps.insert(0, (command, "see why it is silent"))
                return f"webhook {name} of {kind} {configuration.metadata.name} {trouble}", steps
    return f"webhook {name} {trouble}", [remedies.manifest(owner, world, "show this to an administrator")]
