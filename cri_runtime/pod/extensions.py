"""Extensions for Docker features that CRI has no field for: knarr's own annotations and call metadata. Pure.

Other runtimes ignore them. A client that relies on one must first ask Version which runtime it talks to.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from knarr.cri_runtime.cgroups.limits import DeviceRule
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.shim.reaper import MACHINES
from knarr.protos.cri import runtime_pb2 as cri

NETWORK = "dev.knarr/network"
"""Sandbox annotation: ``none`` for a network with only loopback, or the id of another sandbox, whose network, host name
and hosts file it shares."""
UTS = "dev.knarr/uts"
"""Sandbox annotation: ``host`` for the node's host name, although the pod has a network of its own; ``private`` for a
host name of its own, although it is in the node's network."""
IPC = "dev.knarr/ipc"
"""Sandbox annotation: the id of another sandbox, whose IPC namespace and /dev/shm it shares."""
SHM_SIZE = "dev.knarr/shm-size"
"""Sandbox annotation: the size of its /dev/shm in bytes."""
UNSET_ENV = "dev.knarr/unset-env"
"""Container annotation: the variables of its image that it does not get, separated by ``=``. It grants nothing, so it
also applies to the pods of a kubelet."""
FILL_VOLUMES = "dev.knarr/fill-volumes"
"""Container annotation: the paths of mounts, one on each line, that get the image's files if they are empty and
everyone may write to them. It also applies to the pods of a kubelet, which chooses the annotations of containers."""
KEEP_ID = "dev.knarr/keep-id"
"""Container annotation: ``[UID]:[GID]`` requests keep-id (``keep_id/``), by default for the container's user. ``0:0``
requests no mapping. ``knarr/containers/id_sharing.py`` has the annotation that describes its volumes and peers."""
NO_KEEP_ID = "0:0"
BIND_SOURCES = "dev.knarr/bind-sources"
"""Container annotation: a JSON list of ``[host path, read-only]`` for its bind mounts or hostPath volumes, which CRI
does not tell from other volumes. The daemon's ``--keep-id`` depends on them. It also applies to a kubelet's pods."""
BIND_USER = "dev.knarr/bind-user"
"""Container annotation: ``USER[:GROUP]`` that works in these mounts, if that is not the user of the first process."""
LINEAGE = "dev.knarr/lineage"
"""Sandbox annotation: a name that pods share which replace each other. Such a pod gets the address of an earlier one,
if that is free. It also applies to the pods of a kubelet."""
MTAB = "dev.knarr/mtab"
"""Container annotation: ``true`` links /etc/mtab to /proc/mounts, unless the image has that file."""
ULIMITS = "dev.knarr/ulimits"
"""Container annotation: resource limits, ``nofile=1024:2048,core=0:0``; -1 means no limit."""
INIT = "dev.knarr/init"
"""Container annotation: ``true`` adds an init as process 1, which forwards signals, reaps, and exits as the program
does."""
LOG_LIMITS = "dev.knarr/log-limits"
"""Container annotation: ``BYTES:FILES``, the size at which its log is rotated and the number of files that are kept."""
EXACT_LOG = "dev.knarr/exact-log"
"""Container annotation: ``true`` keeps a carriage return at the end of a line in its log. CRI's runtimes drop it."""
DEFERRED_ROOTFS = "dev.knarr/late"
"""Container annotation: ``true`` if its writable layer or its mounts may still change before its start. The runtime
then creates the root file system only at the start."""
CGROUPNS = "dev.knarr/cgroupns"
"""Container annotation: ``private`` or ``host``, its cgroup namespace. Without it, only a privileged container is in
the node's."""
WRITABLE_CGROUPS = "dev.knarr/writable-cgroups"
"""Container annotation: ``true`` or ``false``, whether it may write below /sys/fs/cgroup. Without it, only a privileged
container may."""
DEVICE_RULES = "dev.knarr/device-rules"
"""Container annotation: further devices that it may use, such as ``c 10:200 rwm,b 7:* r``."""
SUBMOUNTS = "dev.knarr/submounts"
"""Container annotation: a JSON object that maps the path of a mount in the container to the treatment of the mounts
below its source. ``readonly`` is CRI's recursive_read_only with any propagation, and ``disabled`` omits them."""

CONTAINER = "dev.knarr/container-spec"
"""Sandbox annotation: the settings of a container of the engine. Its user may start the container again
and then expects its files, so a teardown only stops such a pod, while it removes others."""

EXIT_HANDLER = "knarr-aftercare"
"""Metadata of RunPodSandbox: the program to run when a container of the pod has exited, as a JSON list of arguments for
the Python that runs the daemon. It is not an annotation, since users of a cluster control their pods' annotations."""
KUBELET_LABEL = "io.kubernetes.pod.uid"
"""A label that every kubelet sets on its pods. Users of the cluster write the annotations of these: ignore them."""
EXEC = "knarr-exec"
"""Metadata of Exec and ExecSync: an ExecOptions as JSON."""
OPEN_IMMEDIATELY = "knarr-at-once"
"""Metadata of Exec and Attach: ``true`` opens the streams during the call, not when a client connects to the URL. The
call then reports a failure, the fragment of an exec's URL is its pid, and a container waits for a slow client."""
TERMINAL_SIZE = "knarr-terminal-size"
"""Metadata of StartContainer and Exec: ``WIDTHxHEIGHT`` of the terminal. CRI's streams bring the size only when the
program runs already."""
START_FAILURE = "knarr-start-failure-bin"
"""Trailing metadata of a failed StartContainer, Exec or ExecSync: a ``StartFailure`` of pods.proto."""

LIMITS = (
    *("core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio"),
    *("rttime", "sigpending", "stack"),
)


def requested_network(config: cri.PodSandboxConfig) -> str:
    """The value of the annotation NETWORK, empty for the pod network. Raises InvalidConfig if it cannot apply."""
    network: str = config.annotations.get(NETWORK, "") if KUBELET_LABEL not in config.labels else ""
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
    """An annotation of a sandbox or of one of its containers; empty if it is absent, or if the pod is a kubelet's."""
    return "" if KUBELET_LABEL in sandbox.labels else annotations.get(name, "")


def shm_bytes(config: cri.PodSandboxConfig) -> int:
    """The size of the pod's /dev/shm; 0 for the default. Raises InvalidConfig."""
    text = trusted_annotation(config, config.annotations, SHM_SIZE)
    if not text:
        return 0
    if not text.isdecimal():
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
    """The rules of the annotation DEVICE_RULES. Raises InvalidConfig."""
    texts = trusted_annotation(sandbox, config.annotations, DEVICE_RULES).split(",")
    try:
        return [DeviceRule.parse(text) for text in texts if text]
    except ValueError as err:
        raise InvalidConfig(f'config.annotations["{DEVICE_RULES}"]', str(err)) from None


def submounts(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> dict[str, str]:
    """The value of the annotation SUBMOUNTS. Raises InvalidConfig."""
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
    """How a command differs from its container's first process. An empty field means no difference."""

    user: str = ""
    """``USER[:GROUP]``, names or numbers."""
    cwd: str = ""
    env: tuple[str, ...] = ()
    env_words: int = 0
    """The number of leading words of the command that are extra variables, since metadata is limited in size."""
    privileged: bool = False
    """The command has all capabilities, and no AppArmor profile."""
    stays: bool = False
    """The command keeps running when the daemon exits."""
    size: tuple[int, ...] = ()
    """(width, height) of its terminal."""
    ends_with_client: bool = False
    """The command is killed when its client disconnects, like a health check. Set by ``"stays": false``."""


def terminal_size(metadata: Iterable[tuple[str, Any]]) -> tuple[int, ...]:
    """(width, height) from a call's metadata; empty if it has none. Raises InvalidConfig."""
    text = dict(metadata).get(TERMINAL_SIZE, "")
    words = text.split("x") if text else []
    if words and not (len(words) == 2 and all(word.isdecimal() and int(word) < 1 << 16 for word in words)):
        raise InvalidConfig(TERMINAL_SIZE, f"must be WIDTHxHEIGHT, not {text!r}")
    return tuple(map(int, words))


def exec_options(metadata: Iterable[tuple[str, Any]]) -> ExecOptions:
    """The options in a call's metadata. Raises InvalidConfig."""
    text = dict(metadata).get(EXEC, "{}")
    try:
        fields = json.loads(text)
        options = ExecOptions(fields.pop("user", ""), fields.pop("cwd", ""), tuple(fields.pop("env", ())))
        options = replace(options, ends_with_client=fields.get("stays") is False)
        switches: dict[str, Any] = {name: fields.pop(name, False) is True for name in ("privileged", "stays")}
        options = replace(options, env_words=max(fields.pop("env_words", 0) | 0, 0), **switches)
    except (ValueError, TypeError, AttributeError):
        raise InvalidConfig(EXEC, f"must be JSON with user, cwd and env, not {text!r}") from None
    texts = [options.user, options.cwd, *options.env]
    if fields or not all(isinstance(value, str) and "\0" not in value for value in texts):
        raise InvalidConfig(EXEC, "supports user, cwd and env, which are text, and env_words, privileged and stays")
    if (options.cwd and not options.cwd.startswith("/")) or not all("=" in value for value in options.env):
        raise InvalidConfig(EXEC, "requires an absolute cwd, and NAME=VALUE in env")
    return replace(options, size=terminal_size(metadata))


def opens_immediately(metadata: Iterable[tuple[str, Any]]) -> bool:
    """True if a call's metadata has OPEN_IMMEDIATELY."""
    return bool(dict(metadata).get(OPEN_IMMEDIATELY) == "true")


def is_restartable(config: cri.PodSandboxConfig | cri.PodSandbox) -> bool:
    """True if a teardown must keep the files of the pod's container, since its user may start it again."""
    return CONTAINER in config.annotations and KUBELET_LABEL not in config.labels


def exit_handler_args(metadata: Iterable[tuple[str, Any]]) -> tuple[str, ...]:
    """The arguments of the pod's program from the call's metadata, empty for none. Raises InvalidConfig."""
    text = dict(metadata).get(EXIT_HANDLER, "[]")
    try:
        args = json.loads(text)
    except ValueError:
        args = None
    if not isinstance(args, list) or not all(isinstance(word, str) and "\0" not in word for word in args):
        raise InvalidConfig(EXIT_HANDLER, f"must be a JSON list of strings, not {text!r}")
    return tuple(args)


def rlimits(annotations: Mapping[str, str]) -> list[tuple[str, int, int]]:
    """The limits of the annotation ULIMITS: (name for setrlimit, soft, hard). Raises InvalidConfig."""
    rows = []
    for word in filter(None, annotations.get(ULIMITS, "").split(",")):
        name, _, numbers = word.partition("=")
        soft, _, hard = numbers.partition(":")
        if name not in LIMITS or not all(text.removeprefix("-").isdigit() for text in (soft, hard)):
            raise InvalidConfig(f'config.annotations["{ULIMITS}"]', f'"{word}" is not NAME=SOFT:HARD')
        limits = max(int(soft), -1), max(int(hard), -1)  # -1: none
        if limits[1] >= 0 and not 0 <= limits[0] <= limits[1]:
            raise InvalidConfig(f'config.annotations["{ULIMITS}"]', f'"{word}" has a soft limit above the hard one')
        rows.append((f"RLIMIT_{name.upper()}", *limits))
    return rows


def log_limits(annotations: Mapping[str, str]) -> list[int]:
    """[bytes, files] of the annotation LOG_LIMITS, empty for no limit. Raises InvalidConfig."""
    text = annotations.get(LOG_LIMITS, "")
    size, _, files = text.partition(":")
    if text and not (size.isdecimal() and files.isdecimal() and int(size) and int(files)):
        raise InvalidConfig(f'config.annotations["{LOG_LIMITS}"]', f'"{text}" is not BYTES:FILES')
    return [int(size), int(files)] if text else []


def wants_init(annotations: Mapping[str, str], machine: str) -> bool:
    """True if the container requests an init. Raises InvalidConfig if there is none for this architecture."""
    requested = annotations.get(INIT) == "true"
    if requested and machine not in MACHINES:
        raise InvalidConfig(f'config.annotations["{INIT}"]', f"there is no init for {machine}")
    return requested
