"""Annotations and gRPC metadata that extend CRI with Docker features.

Other runtimes ignore these extensions, so clients must first check the runtime's name with the Version call. Most
annotations are ignored on Kubernetes pods, because cluster users can set them. This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from knarr.cri_runtime.cgroups.limits import DeviceRule
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.shim.reaper import MACHINES
from knarr.formats.units import is_number
from knarr.protos.cri import runtime_pb2 as cri

NETWORK = "dev.knarr/network"
"""A sandbox annotation that selects the network.

The value is ``none`` for loopback only, or the ID of another sandbox whose network, hostname and hosts file to share.
"""
CONFINEMENT = "dev.knarr/confinement"
"""A sandbox annotation with the value ``none`` for loopback only, or ``internal`` for no route out of the cluster.

Kubernetes pods may use this annotation, because it grants no privileges.
"""
UTS = "dev.knarr/uts"
"""A sandbox annotation that selects the UTS namespace (``host`` or ``private``) independently of the network."""
IPC = "dev.knarr/ipc"
"""A sandbox annotation with the ID of another sandbox whose IPC namespace and /dev/shm to share."""
SHM_SIZE = "dev.knarr/shm-size"
"""A sandbox annotation that sets the size of /dev/shm in bytes."""
UNSET_ENV = "dev.knarr/unset-env"
"""A container annotation that lists the image's environment variables to unset, separated by ``=``.

Kubernetes pods may use this annotation too, because it grants no privileges.
"""
FILL_VOLUMES = "dev.knarr/fill-volumes"
"""A container annotation that lists mount paths, one per line, to populate with the image's files.

Only empty, world-writable volumes are populated. The kubelet may set this annotation too.
"""
KEEP_ID = "dev.knarr/keep-id"
"""A container annotation that maps the host user to ``[UID]:[GID]`` in the container, like ``--userns=keep-id``.

Omitted IDs default to the container's user. ``0:0`` disables the mapping.
"""
NO_KEEP_ID = "0:0"
BIND_SOURCES = "dev.knarr/bind-sources"
"""A container annotation that lists bind mounts and hostPath volumes, as JSON pairs ``[host path, read-only]``.

The runtime's ``--keep-id`` option needs this list, because CRI does not distinguish these mounts from other volumes.
The kubelet may set this annotation too.
"""
BIND_USER = "dev.knarr/bind-user"
"""A container annotation with the ``USER[:GROUP]`` that accesses the bind mounts, if it is not the main user."""
LINEAGE = "dev.knarr/lineage"
"""A sandbox annotation that lets a replacement pod reuse its predecessor's IP address, if the address is free.

Both pods must have the same value. Kubernetes pods may use this annotation too.
"""
MTAB = "dev.knarr/mtab"
"""A container annotation that links /etc/mtab to /proc/mounts when set to ``true``, unless the image has that file."""
ULIMITS = "dev.knarr/ulimits"
"""A container annotation that sets ulimits, such as ``nofile=1024:2048,core=0:0``. -1 means unlimited."""
INIT = "dev.knarr/init"
"""A container annotation that runs an init process as PID 1 when set to ``true``, like ``docker run --init``."""
LOG_LIMITS = "dev.knarr/log-limits"
"""A container annotation that sets the log rotation size and the number of log files, as ``BYTES:FILES``."""
EXACT_LOG = "dev.knarr/exact-log"
"""A container annotation that preserves trailing carriage returns in log lines when set to ``true``."""
DEFERRED_ROOTFS = "dev.knarr/late"
"""A container annotation that delays mounting the root file system until the start, when set to ``true``.

This lets the client change the writable layer or the mounts after creating the container.
"""
CGROUPNS = "dev.knarr/cgroupns"
"""A container annotation that selects the cgroup namespace, ``private`` or ``host``.

The default is ``host`` for privileged containers, and ``private`` otherwise.
"""
WRITABLE_CGROUPS = "dev.knarr/writable-cgroups"
"""A container annotation (``true`` or ``false``) that controls whether /sys/fs/cgroup is writable.

By default, it is writable only in privileged containers.
"""
DEVICE_RULES = "dev.knarr/device-rules"
"""A container annotation with additional device cgroup rules, such as ``c 10:200 rwm,b 7:* r``."""
NVIDIA_HANDLER = "nvidia"
"""The runtime handler with which a container gets the GPUs that NVIDIA_VISIBLE_DEVICES lists."""
GPU_REQUEST = "dev.knarr/gpu-request"
"""A container annotation with comma-separated words that loosen the CDI names of its GPUs.

With ``any-vendor``, AMD's GPUs may replace NVIDIA's. With ``count``, the indexes only express a number of GPUs.
"""
DEVICE_LAYER = "devices"
"""The name of the layer that ``device_layer.py`` generates, beside the container's writable layer."""
NO_GATEWAY = "no-gateway"
"""A link in a sandbox's state directory, with which the engine says that none of the sandbox's networks leads outside.

The routes cannot tell, because a container with NET_ADMIN can change them.
"""
SUBMOUNTS = "dev.knarr/submounts"
"""A container annotation that controls the submounts of bind mounts, as a JSON object keyed by container path.

``readonly`` makes the submounts read-only with any propagation mode, and ``disabled`` leaves them out.
"""

CONTAINER = "dev.knarr/container-spec"
"""A sandbox annotation that stores the settings of a Docker container.

When the node is torn down, such sandboxes are stopped but not removed, so that users can restart their containers.
"""

EXIT_HANDLER = "knarr-aftercare"
"""The RunPodSandbox metadata key for a program to run when one of the pod's containers exits.

The value is a JSON list of Python arguments. An annotation would be unsafe, because cluster users can set annotations.
"""
KUBELET_LABEL = "io.kubernetes.pod.uid"
"""The label that identifies pods created by a kubelet, whose annotations are user-controlled and untrusted."""
EXEC = "knarr-exec"
"""The gRPC metadata key that carries extra options for Exec and ExecSync, as JSON."""
OPEN_IMMEDIATELY = "knarr-at-once"
"""The gRPC metadata key that makes Exec and Attach open their streams before a client connects to the URL.

When the value is ``true``, the call itself reports start errors, an exec URL carries the PID in its fragment, and a
slow client blocks the container's output.
"""
TERMINAL_SIZE = "knarr-terminal-size"
"""The gRPC metadata key for the initial terminal size (``WIDTHxHEIGHT``) in StartContainer and Exec.

Plain CRI can set the size only after the program has started.
"""
START_FAILURE = "knarr-start-failure-bin"
"""The trailing gRPC metadata key that carries a ``StartFailure`` message when a start or exec fails."""

LIMITS = (
    *("core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio"),
    *("rttime", "sigpending", "stack"),
)


def requested_network(config: cri.PodSandboxConfig) -> str:
    """Return the network that the sandbox's annotation requests, or "" for the pod network. Raises InvalidConfig."""
    network: str = config.annotations.get(NETWORK, "") if KUBELET_LABEL not in config.labels else ""
    if config.annotations.get(CONFINEMENT) == "none":
        network = "none"
    options = config.linux.security_context.namespace_options
    if network and options.network != cri.POD:
        raise InvalidConfig(f'config.annotations["{NETWORK}"]', "needs a pod with a network of its own")
    if network and config.port_mappings:
        raise InvalidConfig("config.port_mappings", f"cannot be used with the network {network}")
    if network not in ("", "none") and options.HasField("userns_options") and options.userns_options.mode == cri.POD:
        raise InvalidConfig(f'config.annotations["{NETWORK}"]', "cannot be used with a user namespace")
    return network


def uses_node_hostname(config: cri.PodSandboxConfig) -> bool:
    """True if the pod is in the node's UTS namespace."""
    if (mode := trusted_annotation(config, config.annotations, UTS)) in ("host", "private"):
        return mode == "host"
    return config.linux.security_context.namespace_options.network == cri.NODE


def trusted_annotation(sandbox: cri.PodSandboxConfig, annotations: Mapping[str, str], name: str) -> str:
    """Return an annotation's value, or "" if it is missing. Annotations on Kubernetes pods are always ignored."""
    return "" if KUBELET_LABEL in sandbox.labels else annotations.get(name, "")


def shm_bytes(config: cri.PodSandboxConfig) -> int:
    """Return the requested size of the pod's /dev/shm, or 0 for the default. Raises InvalidConfig."""
    text = trusted_annotation(config, config.annotations, SHM_SIZE)
    if not text:
        return 0
    if not is_number(text):
        raise InvalidConfig(f'config.annotations["{SHM_SIZE}"]', f'"{text}" is not a number of bytes')
    return max(int(text), 1 << 18)  # the pod's hostname, hosts and resolv.conf are on the same tmpfs


def cgroup_namespace(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> Literal["private", "host"]:
    """The cgroup namespace of a container. Raises InvalidConfig."""
    default = "host" if config.linux.security_context.privileged else "private"
    mode = default if KUBELET_LABEL in sandbox.labels else config.annotations.get(CGROUPNS, default)
    if mode not in ("private", "host"):
        raise InvalidConfig(f'config.annotations["{CGROUPNS}"]', f'must be private or host, not "{mode}"')
    return "host" if mode == "host" else "private"


def has_writable_cgroups(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> bool:
    """Whether a container may write below /sys/fs/cgroup."""
    requested = trusted_annotation(sandbox, config.annotations, WRITABLE_CGROUPS)
    return requested == "true" if requested else config.linux.security_context.privileged


def device_rules(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> list[DeviceRule]:
    """Parse the extra device cgroup rules in a container's annotations. Raises InvalidConfig."""
    texts = trusted_annotation(sandbox, config.annotations, DEVICE_RULES).split(",")
    try:
        return [DeviceRule.parse(text) for text in texts if text]
    except ValueError as err:
        raise InvalidConfig(f'config.annotations["{DEVICE_RULES}"]', str(err)) from None


def submounts(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> dict[str, str]:
    """Parse the annotation that maps mount paths to submount modes ("readonly" or "disabled"). Raises InvalidConfig."""
    text = "{}" if KUBELET_LABEL in sandbox.labels else config.annotations.get(SUBMOUNTS, "{}")
    try:
        modes = json.loads(text)
    except ValueError:
        modes = None
    if not isinstance(modes, dict) or any(mode not in ("readonly", "disabled") for mode in modes.values()):
        raise InvalidConfig(f'config.annotations["{SUBMOUNTS}"]', "must map paths to readonly or disabled, in JSON")
    return modes


@dataclass(frozen=True)
class ExecOptions:
    """Options for an exec command. Empty fields default to the settings of the container's main process."""

    user: str = ""
    """The user to run as, in the form ``USER[:GROUP]``, by name or ID."""
    cwd: str = ""
    env: tuple[str, ...] = ()
    env_words: int = 0
    """The number of ``NAME=VALUE`` environment entries that precede the actual command.

    Variables are passed this way because gRPC metadata is limited in size.
    """
    privileged: bool = False
    """Whether the command runs with all capabilities and without an AppArmor profile."""
    stays: bool = False
    """Whether the command keeps running when the runtime daemon exits."""
    size: tuple[int, ...] = ()
    """The terminal's initial (width, height)."""
    ends_with_client: bool = False
    """Whether to kill the command when its client disconnects, as is done for health checks."""


def terminal_size(metadata: Iterable[tuple[str, Any]]) -> tuple[int, ...]:
    """Return the terminal's (width, height) from gRPC metadata, or () if it is not set. Raises InvalidConfig."""
    text = dict(metadata).get(TERMINAL_SIZE, "")
    words = text.split("x") if text else []
    if words and not (len(words) == 2 and all(is_number(word, 65535) for word in words)):
        raise InvalidConfig(TERMINAL_SIZE, f"must be WIDTHxHEIGHT, not {text!r}")
    return tuple(map(int, words))


def exec_options(metadata: Iterable[tuple[str, Any]]) -> ExecOptions:
    """Parse the exec options in a call's gRPC metadata. Raises InvalidConfig."""
    text = dict(metadata).get(EXEC, "{}")
    try:
        fields = json.loads(text)
        options = ExecOptions(fields.pop("user", ""), fields.pop("cwd", ""), tuple(fields.pop("env", ())))
        options = replace(options, ends_with_client=fields.get("stays") is False)
        switches: dict[str, Any] = {name: fields.pop(name, False) is True for name in ("privileged", "stays")}
        options = replace(options, env_words=max(fields.pop("env_words", 0) | 0, 0), **switches)
    except ValueError, TypeError, AttributeError:
        raise InvalidConfig(EXEC, f"must be JSON with user, cwd and env, not {text!r}") from None
    texts = [options.user, options.cwd, *options.env]
    if fields or not all(isinstance(value, str) and "\0" not in value for value in texts):
        raise InvalidConfig(EXEC, "supports user, cwd and env, which are text, and env_words, privileged and stays")
    if (options.cwd and not options.cwd.startswith("/")) or not all("=" in value for value in options.env):
        raise InvalidConfig(EXEC, "requires an absolute cwd, and NAME=VALUE in env")
    return replace(options, size=terminal_size(metadata))


def opens_immediately(metadata: Iterable[tuple[str, Any]]) -> bool:
    """Return whether the caller asked to open the exec or attach streams during the gRPC call."""
    return bool(dict(metadata).get(OPEN_IMMEDIATELY) == "true")


def is_restartable(config: cri.PodSandboxConfig | cri.PodSandbox) -> bool:
    """Return whether the sandbox belongs to a Docker container, whose files must be kept for a later restart."""
    return CONTAINER in config.annotations and KUBELET_LABEL not in config.labels


def exit_handler_args(metadata: Iterable[tuple[str, Any]]) -> tuple[str, ...]:
    """Return the arguments of the program to run when a container exits, or () if unset. Raises InvalidConfig."""
    text = dict(metadata).get(EXIT_HANDLER, "[]")
    try:
        args = json.loads(text)
    except ValueError:
        args = None
    if not isinstance(args, list) or not all(isinstance(word, str) and "\0" not in word for word in args):
        raise InvalidConfig(EXIT_HANDLER, f"must be a JSON list of strings, not {text!r}")
    return tuple(args)


def rlimits(annotations: Mapping[str, str]) -> list[tuple[str, int, int]]:
    """Parse the ulimits annotation into tuples such as ``("RLIMIT_NOFILE", soft, hard)``. Raises InvalidConfig."""
    rows = []
    for word in filter(None, annotations.get(ULIMITS, "").split(",")):
        name, _, numbers = word.partition("=")
        soft, _, hard = numbers.partition(":")
        if name not in LIMITS or not all(is_number(text.removeprefix("-"), 1 << 64) for text in (soft, hard)):
            raise InvalidConfig(f'config.annotations["{ULIMITS}"]', f'"{word}" is not NAME=SOFT:HARD')
        limits = max(int(soft), -1), max(int(hard), -1)  # -1: none
        if limits[1] >= 0 and not 0 <= limits[0] <= limits[1]:
            raise InvalidConfig(f'config.annotations["{ULIMITS}"]', f'"{word}" has a soft limit above the hard one')
        rows.append((f"RLIMIT_{name.upper()}", *limits))
    return rows


def log_limits(annotations: Mapping[str, str]) -> list[int]:
    """Parse the log rotation annotation into [max bytes, max files], or [] if it is unset. Raises InvalidConfig."""
    text = annotations.get(LOG_LIMITS, "")
    size, _, files = text.partition(":")
    if text and not (is_number(size) and is_number(files) and int(size) and int(files)):
        raise InvalidConfig(f'config.annotations["{LOG_LIMITS}"]', f'"{text}" is not BYTES:FILES')
    return [int(size), int(files)] if text else []


def wants_init(annotations: Mapping[str, str], machine: str) -> bool:
    """True if the container requests an init. Raises InvalidConfig if there is none for this architecture."""
    requested = annotations.get(INIT) == "true"
    if requested and machine not in MACHINES:
        raise InvalidConfig(f'config.annotations["{INIT}"]', f"there is no init for {machine}")
    return requested
