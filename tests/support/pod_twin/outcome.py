"""What is compared of a pod: its status, events and logs, without what differs between any two runs. Pure."""

import re
from pathlib import PurePath

VARYING = (
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
    (r"\b[0-9a-f]{64}\b", "ID"),
    (r"\b10\.251\.\d+\.\d+", "IP"),
    (r"\.\.\d{4}(_\d\d){5}\.\d+", "..TIME"),
    (r"kube-api-access-\w+", "kube-api-access"),
    (r"\b(ours|real)(?![a-z])", "SIDE"),
    (r"twin\d+", "NAMESPACE"),  # each attempt has its own, which must not count as a variation
    (r"\b(test|reference)-node\b", "NODE"),
)
SHOWN_OF_MESSAGE = {
    "FailedMount": r'MountVolume.SetUp failed for volume "\S+" : (\w+ "\S+" not found|.*non-existent.*|hostPath.*)?',
    "Unhealthy": r"\w+ probe (failed|errored and resulted in unknown state):",
    "BackOff": r".*",
    "DNSConfigForming": r".*",
}
"""The part of an event's message that is compared, by reason. Of the other events, only the reason is."""
REMOVED_LOG = re.compile("unable to retrieve container logs|previous terminated container")
"""Kubernetes' response if it has already removed an earlier instance."""
EVENTS_MAX = 24
"""After about so many events of one type for a pod, Kubernetes' kubelet drops the others."""
INTERNAL_ANNOTATION = re.compile(r":kubernetes\.io/config\.(seen|source)=")
HOST_PATH_CAUSE = re.compile(r"type check failed[:,] (\S+ is not a [a-z ]+), (it's a|unable to determine its type:) .*")
TOKEN_LINK = re.compile(r"( -> '\.\.data/token' symbolic link 777 )\d+:")
LINES_MAX = 6
CAUSED_BY_LOAD = re.compile(
    r"failed to sync \w+ cache|not registered"
    r"|probe failed: .*:80\d\d\b.*(refused|reset|deadline|EOF|timeout)|Connect call failed .*, 80\d\d\)"
    r"|probe errored .*(EXITED|not running|not found|no such container)|probe failed: (exit code \d+)?$"
)
"""Among these are the probes that reach a container just before it listens, or just after it has exited. A probe's
command that is killed with its container fails without any output, for which knarr shows the exit code."""


def normalize(text):
    """``text`` with placeholders for IDs, addresses, times and the names of the two sides."""
    for pattern, placeholder in VARYING:
        text = re.sub(pattern, placeholder, text)
    return text


def statuses_of(pod):
    """The statuses of all containers."""
    keys = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")
    return [entry for key in keys for entry in pod.get("status", {}).get(key, [])]


def of_status(pod, events):
    """What a user sees of a pod and its events, as a flat dict."""
    status = pod.get("status", {})
    found = {key: status.get(key) for key in ("phase", "reason", "message", "qosClass")}
    found["order"] = [entry["name"] for entry in statuses_of(pod)]
    found["is current"] = status.get("observedGeneration") == pod["metadata"]["generation"]
    # Kubernetes does not update the reasons when a deleted pod becomes Failed.
    shown = ["status"] if "deletionTimestamp" in pod["metadata"] else ["status", "reason", "message"]
    for condition in status.get("conditions", []):
        found[f"condition {condition['type']}"] = [condition.get(key) for key in shown]
    for kind in ("Normal", "Warning"):
        found[f"drops {kind}"] = sum(event["count"] for event in events if event["type"] == kind) >= EVENTS_MAX
    # Kubernetes treats a container that cannot be created like one that restarts, and reports a back-off for it.
    failures = [event for event in events if event["reason"] == "Failed"]
    uncreated = {_container_of(event) for event in failures if "cannot start container" not in event["message"]}
    events = [event for event in events if event["reason"] != "BackOff" or _container_of(event) not in uncreated]
    events = [event for event in events if not CAUSED_BY_LOAD.search(event["message"])]
    if not any("containerID" in entry for entry in statuses_of(pod)):
        unused = [f'failed for volume "{name}"' for name in _ephemeral_only_volumes(pod["spec"])]
        events = [event for event in events if not any(text in event["message"] for text in unused)]
    found |= {f"event {_describe(event)}": True for event in events}
    for entry in statuses_of(pod):
        is_looping = any(e["reason"] == "BackOff" and _container_of(e) == entry["name"] for e in events)
        of_container = _of_container(entry, is_looping)
        if entry["name"] in uncreated:
            of_container["restarts"] = None
        found |= {f"{entry['name']} {key}": value for key, value in of_container.items()}
    has_sidecar = any("restartPolicy" in spec for spec in pod["spec"].get("initContainers", []))
    if has_sidecar and "deletionTimestamp" in pod["metadata"]:
        # In Kubernetes, these depend on whether a status is written between the stop of the sidecar and the end.
        found["condition Initialized"] = None
        found |= {f"{entry['name']} state": None for entry in statuses_of(pod) if "containerID" not in entry}
    return found


def _ephemeral_only_volumes(spec):
    """The names of the volumes that only ephemeral containers mount. knarr deliberately sets these up later."""

    def mounted_by(*keys):
        return {mount["name"] for key in keys for one in spec.get(key, []) for mount in one.get("volumeMounts", [])}

    return mounted_by("ephemeralContainers") - mounted_by("initContainers", "containers")


def _container_of(event):
    return event["involvedObject"].get("fieldPath", "").partition("{")[2].removesuffix("}")


def _describe(event):
    message = re.sub(r" : \[([^,]*),.*", r" : \1", event["message"])  # knarr reports the first of several causes
    shown = re.match(SHOWN_OF_MESSAGE.get(event["reason"], ""), message)
    message = shown[0] if shown else message
    return normalize(f"{event['type']} {event['reason']} {_container_of(event)} {message}").strip()


def _of_container(entry, is_looping):
    """A container in a crash loop has the same outcome throughout the loop, unless it runs."""
    state = _of_state(entry["state"])
    last = _of_state(entry.get("lastState", {}))
    restarts = min(entry["restartCount"], 1) if is_looping else entry["restartCount"]
    if is_looping and state[0] == "terminated":
        state, last = ["crash loop"], state
    elif state[0] == "waiting" and state[1] in ("CrashLoopBackOff", "RunContainerError", "PostStartHookError"):
        state = ["crash loop"]
    elif state[0] == "terminated":
        last = []  # Kubernetes removes the earlier instances of such a container at some time
    found = {"state": state, "last state": last, "restarts": restarts}
    found |= {key: entry.get(key) for key in ("ready", "started", "image", "user", "resources", "allocatedResources")}
    found["mounts"] = normalize(str(entry.get("volumeMounts")))
    return found


def _of_state(state):
    for name, details in state.items():
        is_from_container = details.get("reason") in ("Completed", "Error")
        message = normalize(details.get("message", "")) if is_from_container else ""
        return [name, details.get("reason"), details.get("exitCode"), message]
    return []


def of_log(text):
    """The lines of a container's log, or of the kubelet's response in its place."""
    if text.startswith("failed to try resolving symlinks"):  # a container that could not start has no file
        return []
    lines = [line for line in normalize(text).splitlines() if not INTERNAL_ANNOTATION.search(line)]
    # Kubernetes lists the options in random order.
    return sorted(" ".join(sorted(line.split())) if "resolv.conf:options" in line else line for line in lines)


def as_in_1_34(ours):
    """Return knarr's outcome without the explanations and the event that Kubernetes' kubelet 1.34 lacks."""
    found = {}
    for key, value in ours.items():
        if key == "condition PodReadyToStartContainers" and value[:2] == ["False", "PodSandboxNotReady"]:
            found[key] = ["False", None, None]
        elif key != "event Normal ResizeStarted":
            found[HOST_PATH_CAUSE.sub(r"type check failed: \1", key)] = value
    return found


def skips_startup_probe(pod, ours, reference):
    """Whether only Kubernetes takes a container for started, although its startup probe can never pass.

    This is a deliberate difference. Kubernetes 1.37 does that after a restart of its kubelet, because it computes the
    first status before it has registered the probes, and then keeps the result. The generator uses the word "absent" in
    the commands, ports and paths of probes that cannot pass.
    """
    specs = (*pod["spec"].get("initContainers", []), *pod["spec"]["containers"])
    keys = (f"{spec['name']} started" for spec in specs if "absent" in str(spec.get("startupProbe")))
    return any(reference.get(key) is True and ours.get(key) is False for key in keys)


def with_roots_token_links(reference):
    """Return the lines of Kubernetes' log, with root as the owner of each link to a token.

    This is a deliberate difference. Kubernetes 1.37 gives such a link to the pod's user, but knarr does not.
    """
    return [TOKEN_LINK.sub(r"\g<1>0:", line) for line in reference]


def without_early_files(ours, reference, mounts, volumes):
    """Remove the lines from knarr's log that describe files which only knarr has in these optional volumes.

    This is a deliberate difference. If the ConfigMap or Secret of an optional volume is created while the pod waits,
    knarr fills the volume before it starts a container. Kubernetes may start the container with an empty volume.
    The same holds for an annotation that is added meanwhile.
    ``mounts`` are the container's ``volumeMounts``, and ``volumes`` the names of the volumes in question.
    """

    def is_early(line):
        path = re.search(r"/[^\s':]*|$", line)[0]
        holders = [mount for mount in mounts if PurePath(mount["mountPath"]) in PurePath(path).parents]
        innermost = max(holders, key=lambda mount: len(PurePath(mount["mountPath"]).parts), default={})
        return innermost.get("name") in volumes

    return [line for line in ours if line in reference or not is_early(line)]


def optional_volumes(pod, objects):
    """The names of the pod's volumes that have one of these ConfigMaps or Secrets as an optional source."""
    names = {(obj["kind"], obj["metadata"]["name"]) for obj in objects}
    return {
        volume["name"]
        for volume in pod["spec"].get("volumes", [])
        for source in volume.get("projected", {}).get("sources", [volume])
        for kind, reference in (("ConfigMap", source.get("configMap", {})), ("Secret", source.get("secret", {})))
        if reference.get("optional") and (kind, reference.get("name", reference.get("secretName"))) in names
    }


def annotation_volumes(pod):
    """The names of the pod's volumes that show all of its annotations, which change when objects are created late."""
    return {volume["name"] for volume in pod["spec"].get("volumes", []) if "'metadata.annotations'" in str(volume)}


def is_busy(found):
    """Whether the kubelet has yet to see the spec, or has neither started the pod nor reported why it does not."""
    if not found.get("is current") and found.get("phase") not in ("Succeeded", "Failed"):
        return True
    return not any(key.startswith(("event Warning", "event Normal Started")) for key in found)


def awaits_restart(ours, reference):
    """Whether only the logs of crash-looping containers differ. A change shows in those only after the next start."""
    keys = _differing_keys(ours, reference)
    return all(key.endswith("log") and reference.get(f"{key.split()[0]} state") == ["crash loop"] for key in keys)


def differences(ours, reference):
    """A line for each difference between two outcomes."""
    lines = []
    for key in sorted(_differing_keys(ours, reference)):
        own = ours.get(key)
        expected = reference.get(key)
        if key.endswith("log") and own is not None and expected is not None:
            lines += [f"{key}: only knarr: {line}" for line in own if line not in expected][:LINES_MAX]
            lines += [f"{key}: only Kubernetes: {line}" for line in expected if line not in own][:LINES_MAX]
        else:
            lines.append(f"{key}: knarr {own!s:.200}, Kubernetes {expected!s:.200}")
    return lines


def is_excused(attempts):
    """Whether Kubernetes' own result varies wherever a pod differed. A result that varies only on knarr is no excuse.

    Each attempt lists the outcomes ``(knarr, Kubernetes)`` of its steps, and ends with the first step that differs.
    """
    for steps in attempts:
        ours, reference = steps[-1]
        keys = _differing_keys(ours, reference)
        others = [other[len(steps) - 1][1] for other in attempts if len(other) >= len(steps)]
        # The logs of an attempt are missing if its statuses differed, which is no variation.
        varying = {
            key
            for other in others
            for key in _differing_keys(reference, other)
            if key in other or not key.endswith("log")
        }
        if not keys <= varying:
            return False
    return True


def _differing_keys(ours, reference):
    keys = ours.keys() | reference.keys()
    return {key for key in keys if ours.get(key) != reference.get(key) and not _is_unknown(key, ours, reference)}


def _is_unknown(key, ours, reference):
    """Whether Kubernetes has dropped the event, or removed the log, that ``key`` names."""
    if key.startswith("event"):
        return key not in reference and reference.get(f"drops {key.split()[1]}")
    if key.endswith("previous log"):
        return REMOVED_LOG.match("".join(reference.get(key, [])))
    if key.endswith(" restarts") and reference.get("drops Warning"):
        # These two events decide how the count is compared, so it is unknown if Kubernetes has dropped one of them.
        events = tuple(f"event Warning {reason} {key.split()[0]}" for reason in ("BackOff", "Failed"))
        return any(other.startswith(events) and other not in reference for other in ours)
    return key.startswith("drops")
