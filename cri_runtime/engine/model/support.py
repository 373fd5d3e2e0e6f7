"""Which settings of a container the engine supports, and the warnings for all others.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Mapping

from knarr.cri_runtime.engine.errors import Unsupported, discard_warning
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    HostConfig,
)
from knarr.cri_runtime.engine.model.settings import HOST_CONFIG, security_options

SUPPORTED = (
    *("Memory", "MemorySwap", "NanoCpus", "CpuShares", "CpuPeriod", "CpuQuota", "CpusetCpus", "CpusetMems"),
    *("PidsLimit", "OomScoreAdj", "Ulimits", "NetworkMode", "IpcMode", "PidMode", "UTSMode", "UsernsMode"),
    *("CgroupnsMode", "CgroupParent", "Runtime", "Privileged", "ReadonlyRootfs", "Init", "CapAdd", "CapDrop"),
    *("GroupAdd", "SecurityOpt", "MaskedPaths", "ReadonlyPaths", "Sysctls", "Devices", "DeviceRequests"),
    *("Annotations", "Binds", "Mounts", "Tmpfs", "VolumesFrom", "VolumeDriver", "ShmSize", "AutoRemove"),
    *("RestartPolicy", "LogConfig", "ConsoleSize", "PortBindings", "PublishAllPorts", "Dns", "DnsOptions"),
    *("DnsSearch", "ExtraHosts", "Links", "DeviceCgroupRules", "Isolation"),
)
"""The HostConfig fields that the engine either implements or rejects explicitly."""
FOR_CLIENTS = ("ContainerIDFile", "AttachStdin", "AttachStdout", "AttachStderr", "Consistency")
"""Fields that the engine stores without acting on them, just as dockerd does on Linux."""
WITHOUT_EFFECT = tuple(name for name in HOST_CONFIG if name not in (*SUPPORTED, *FOR_CLIENTS))
"""The HostConfig fields that the engine ignores with a warning, as Docker does for unsupported limits."""
LOG_OPTIONS = ("max-size", "max-file", "labels", "labels-regex", "env", "env-regex", "tag")
GPU_CAPABILITIES = ("gpu", "nvidia", "amd", "compute", "compat32", "graphics", "utility", "video", "display")
"""The capabilities that ``--gpus`` may request. A CDI GPU device provides all of them."""
UNCONFINED_LABELS = ("disable", "type:spc_t", "type:container_runtime_t", "type:unconfined_t")
"""SELinux label options that remove confinement. They are accepted because knarr applies no SELinux labels."""
_DEFAULTS = {"MemorySwappiness": (None, -1)}
"""The values that mean "unset", for fields where a test for an empty value is not enough."""
_LOG_DEFAULTS = {"mode": "blocking", "compress": "false"}


def check(config: Config, host: HostConfig) -> list[str]:
    """Return warnings for the container settings that the engine ignores.

    Raises Unsupported for SELinux labels or device capabilities that the engine cannot provide.
    """
    for text in host["SecurityOpt"] or ():
        if security_options({**host, "SecurityOpt": [text]}).get("label", "disable") not in UNCONFINED_LABELS:
            raise Unsupported(f'--security-opt "{text}" cannot be enforced: SELinux labels are not supported')
    for request in host["DeviceRequests"] or ():
        alternatives = request["Capabilities"] or [[]]
        if request["Driver"] != "cdi" and not any({*(names or ())} <= {*GPU_CAPABILITIES} for names in alternatives):
            raise Unsupported(f'could not select device driver "{request["Driver"]}" with capabilities: {alternatives}')
    return [*discard_warnings(host), *map(discard_warning, dict.fromkeys(_unsupported_values(config, host)))]


def discard_warnings(host: Mapping[str, object]) -> list[str]:
    """Return a warning for each unsupported field that is set in a full or partial HostConfig."""
    return [
        discard_warning(name)
        for name in WITHOUT_EFFECT
        if (host.get(name) not in _DEFAULTS[name] if name in _DEFAULTS else host.get(name))
    ]


def _unsupported_values(config: Config, host: HostConfig) -> Iterator[str]:
    """Yield a description of each ignored value in a field that is otherwise supported."""
    log = host["LogConfig"]
    for name, value in log["Config"].items():
        if log["Type"] == "none" or (name not in LOG_OPTIONS and value != _LOG_DEFAULTS.get(name)):
            yield f"The log option {name}"
    if host["IpcMode"] == "none":
        yield "IpcMode none, which omits /dev/shm,"
    if any(request["Options"] for request in host["DeviceRequests"] or ()):
        yield "DeviceRequests.Options"
    test = (health["Test"] if (health := config["Healthcheck"]) else None) or ["NONE"]
    if test[0] not in ("NONE", "CMD", "CMD-SHELL"):
        yield f'A Healthcheck.Test that starts with "{test[0]}"'
