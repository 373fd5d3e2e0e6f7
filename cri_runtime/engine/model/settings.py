"""Docker's Config and HostConfig: their validation, and the defaults from the image.

This module is pure (it does no I/O).
"""

import json
import os
import re
from collections.abc import Mapping
from typing import Final

from knarr.cri_runtime.cgroups.limits import DeviceRule
from knarr.cri_runtime.engine.errors import BadRequest, Conflict
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    HealthConfig,
    HostConfig,
)
from knarr.cri_runtime.engine.model.record import NamespaceMode
from knarr.cri_runtime.engine.model.restarts import check_policy, has_policy
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import LIMITS
from knarr.cri_runtime.pod.signals import number_of
from knarr.formats.go_json import decode, schema_of
from knarr.formats.units import INT64_MAX, parse_size

MEMORY_MIN = 6 << 20
SHM_BYTES = 64 << 20
CPU_TIME_MIN_US, CPU_PERIOD_MAX_US = 1000, 1_000_000
LOG_SIZE, LOG_FILES = "20m", "5"
"""The default size limit of a log file, and the default number of log files.

These are the defaults of Docker's ``local`` log driver. Docker's ``json-file`` driver has no limits by default.
"""
LOG_DRIVERS = ("json-file", "local", "none")
_LOCAL_OPTIONS = ("max-size", "max-file", "compress", "mode", "max-buffer-size")
DRIVER_OPTIONS = {
    "local": _LOCAL_OPTIONS,
    "json-file": (*_LOCAL_OPTIONS, "labels", "labels-regex", "env", "env-regex", "tag"),
}
"""The log options that Docker accepts."""
TRUE = ("1", "t", "true")
FALSE = ("0", "f", "false")
SECURITY_SWITCHES = ("no-new-privileges", "writable-cgroups")
HEALTH_TIMES: Final = ("Interval", "Timeout", "StartPeriod", "StartInterval")
HOST_CONFIG = schema_of(HostConfig)
SHARED_MODES: tuple[NamespaceMode, ...] = ("PidMode", "IpcMode")
"""The fields besides NetworkMode that may be ``container:NAME``."""


def merge_image_config(config: Config, oci_config: Mapping[str, object], id: str) -> Config:
    """Fill the unset fields of a Config from the ``config`` of its OCI image. Raises BadRequest."""
    image = decode(oci_config, Config)
    names = {"", *(entry.partition("=")[0] for entry in config["Env"] or ())}  # a null in the image has no name
    env = [*(config["Env"] or ()), *(entry for entry in image["Env"] or () if entry.partition("=")[0] not in names)]
    entrypoint = config["Entrypoint"]
    cmd = config["Cmd"]
    if not entrypoint:
        entrypoint = image["Entrypoint"] if entrypoint is None else entrypoint
        cmd = cmd or image["Cmd"]
    entrypoint = None if entrypoint == [""] else entrypoint
    if not (entrypoint or cmd):
        raise BadRequest("no command specified")
    return {
        **config,
        "Hostname": config["Hostname"] or id[:12],
        "User": config["User"] or image["User"],
        "WorkingDir": clean_path(config["WorkingDir"]) if config["WorkingDir"] else image["WorkingDir"],
        "StopSignal": config["StopSignal"] or image["StopSignal"],
        "Cmd": cmd,
        "Entrypoint": entrypoint,
        "Env": env or None,
        "ExposedPorts": {**(image["ExposedPorts"] or {}), **(config["ExposedPorts"] or {})} or None,
        "Volumes": {**(image["Volumes"] or {}), **(config["Volumes"] or {})} or None,
        "Labels": {**(image["Labels"] or {}), **(config["Labels"] or {})},
        "Healthcheck": _merge_health(config["Healthcheck"], image["Healthcheck"]),
    }


def _merge_health(own: HealthConfig | None, image: HealthConfig | None) -> HealthConfig | None:
    if not (own and image):
        return own or image
    merged: HealthConfig = {**own, "Test": own["Test"] or image["Test"], "Retries": own["Retries"] or image["Retries"]}
    for name in HEALTH_TIMES:
        merged[name] = own[name] or image[name]
    return merged


def with_defaults(host: HostConfig, cgroup_version: str = "v2") -> HostConfig:
    """A HostConfig with Docker's defaults in the fields that are empty."""
    cgroupns = "host" if cgroup_version in ("v1", "hybrid") else "private"
    return {
        **host,
        "IpcMode": host["IpcMode"] or "private",
        "CgroupnsMode": host["CgroupnsMode"] or cgroupns,
        "ShmSize": host["ShmSize"] or SHM_BYTES,
        "Runtime": host["Runtime"] or "knarr",
        "PortBindings": host["PortBindings"] or {},
        "ConsoleSize": host["ConsoleSize"] or [0, 0],
        "MemorySwap": host["MemorySwap"] or min(2 * host["Memory"], INT64_MAX),
        "NetworkMode": "bridge" if host["NetworkMode"] in ("", "default") else host["NetworkMode"],
        "RestartPolicy": {**host["RestartPolicy"], "Name": host["RestartPolicy"]["Name"] or "no"},
        "LogConfig": {"Type": host["LogConfig"]["Type"] or "json-file", "Config": host["LogConfig"]["Config"] or {}},
    }


def check_config(config: Config) -> None:
    """Raises BadRequest for an invalid Config."""
    if (workdir := config["WorkingDir"]) and not workdir.startswith("/"):
        raise BadRequest(f"the working directory '{workdir}' is invalid, it needs to be an absolute path")
    for entry in config["Env"] or ():
        if not entry.partition("=")[0]:
            raise BadRequest(f"invalid environment variable: {entry}")
    for text in config["ExposedPorts"] or ():
        parse_port(text)
    if config["StopSignal"]:
        parse_signal(config["StopSignal"])
    if health := config["Healthcheck"]:
        for name in HEALTH_TIMES:
            if health[name] and health[name] < 10**6:
                raise BadRequest(f"{name} in Healthcheck cannot be less than 1ms")
        if health["Retries"] < 0:
            raise BadRequest("Retries in Healthcheck cannot be negative")


def check_host(host: HostConfig) -> None:
    """Raises BadRequest for an invalid HostConfig. Defaults must already be applied."""
    check_policy(host["RestartPolicy"])
    if host["AutoRemove"] and has_policy(host):
        raise BadRequest("can't create 'AutoRemove' container with restart policy")
    check_resources(host)
    if abs(score := host["OomScoreAdj"]) > 1000:
        raise BadRequest(f"Invalid value {score}, range for oom score adj is [-1000, 1000]")
    if host["ShmSize"] < 0:
        raise BadRequest("SHM size can not be less than 0")
    for label, mode, modes in (
        ("PID", host["PidMode"], "|host|container:.+"),
        ("IPC", host["IpcMode"], "private|shareable|none|host|container:.+"),
        ("UTS", host["UTSMode"], "|host"),
        ("USER", host["UsernsMode"], "|host|keep-id(:[ug]id=[0-9]{1,10}(,[ug]id=[0-9]{1,10})?)?"),
        ("cgroup namespace", host["CgroupnsMode"], "private|host"),
    ):
        if not re.fullmatch(modes, mode):
            raise BadRequest(f"invalid {label} mode: {mode}")
    if host["Runtime"] not in ("knarr", "nvidia", "runc", "io.containerd.runc.v2"):
        raise BadRequest(f"unknown or invalid runtime name: {host['Runtime']}")
    for text in host["PortBindings"]:
        parse_port(text)
    for name in {ulimit["Name"] for ulimit in host["Ulimits"] or ()} - {*LIMITS}:
        raise BadRequest(f"invalid ulimit type: {name}: must be one of {', '.join(LIMITS)}")
    for ulimit in host["Ulimits"] or ():
        if ulimit["Hard"] != -1 and not 0 <= ulimit["Soft"] <= ulimit["Hard"]:
            text = "{Name}={Soft}:{Hard}".format_map(ulimit)
            raise BadRequest(f"invalid ulimit {text}: the soft limit must be between 0 and the hard limit")
    for rule in host["DeviceCgroupRules"] or ():
        try:
            DeviceRule.parse(rule)
        except ValueError as err:
            raise BadRequest(str(err)) from None
    if host["Isolation"].lower() not in ("", "default"):
        raise BadRequest(f"invalid isolation ({host['Isolation']}): linux only supports 'default'")
    _check_log_options(host)
    options = security_options(host)
    for name, values in {**dict.fromkeys(SECURITY_SWITCHES, (*TRUE, *FALSE)), "systempaths": ("unconfined",)}.items():
        if name in options and options[name].lower() not in values:
            raise BadRequest(f'invalid --security-opt: "{name}={options[name]}": use one of {", ".join(values)}')


def check_resources(host: HostConfig) -> None:
    """Raises BadRequest for limits that are impossible, or contradict each other."""
    memory = host["Memory"]
    swap = host["MemorySwap"]
    cpus = os.cpu_count() or 1
    if memory and memory < MEMORY_MIN:
        raise BadRequest("Minimum memory limit allowed is 6MB")
    if 0 < swap < memory:
        raise BadRequest("Minimum memoryswap limit should be larger than memory limit, see usage")
    if swap > 0 and not memory:
        raise BadRequest("You should always set the Memory limit when using Memoryswap limit, see usage")
    if 0 < host["MemoryReservation"] < MEMORY_MIN:
        raise BadRequest("Minimum memory reservation allowed is 6MB")
    if 0 < memory < host["MemoryReservation"]:
        raise BadRequest("Minimum memory limit can not be less than memory reservation limit, see usage")
    for label, value in (("CPU Period", host["CpuPeriod"]), ("CPU Quota", host["CpuQuota"])):
        if host["NanoCpus"] and value:
            raise BadRequest(f"Conflicting options: Nano CPUs and {label} cannot both be set")
    if host["NanoCpus"] and not 10**7 <= host["NanoCpus"] < 10**15:
        raise BadRequest(f"Range of CPUs is from 0.01 to {cpus}.00, as there are only {cpus} CPUs available")
    if host["CpuPeriod"] and not CPU_TIME_MIN_US <= host["CpuPeriod"] <= CPU_PERIOD_MAX_US:
        raise BadRequest("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)")
    if 0 < host["CpuQuota"] < CPU_TIME_MIN_US:
        raise BadRequest("CPU cfs quota can not be less than 1ms (i.e. 1000)")
    if host["CpuShares"] < 0:
        raise BadRequest(f"invalid CPU shares ({host['CpuShares']}): value must be a positive integer")
    for label, text in (("cpus", host["CpusetCpus"]), ("mems", host["CpusetMems"])):
        if text and not all(re.fullmatch("[0-9]{1,4}(-[0-9]{1,4})?", part) for part in text.split(",")):
            raise BadRequest(f"Invalid value {text[:80]} for cpuset {label}: write numbers and ranges, as in 0-2,4")


def swap_after_update(host: HostConfig, memory: int) -> int:
    """Return the new MemorySwap (memory plus swap) for an update that sets only the memory limit.

    As in Docker, MemorySwap stays unchanged, and a memory limit above it raises Conflict. The exception is a MemorySwap
    that has its default of twice the memory limit, which knarr increases instead of failing.
    """
    swap = host["MemorySwap"]
    if swap < 0 or memory <= swap:
        return swap
    if swap == 2 * host["Memory"]:
        return min(2 * memory, INT64_MAX)
    raise Conflict(
        "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time"
    )


def with_log_defaults(host: HostConfig, size: str, files: str) -> HostConfig:
    """Apply the node's default log size and file count to a HostConfig, unless it already sets ``max-size``."""
    log = host["LogConfig"]
    if log["Type"] == "none" or "max-size" in log["Config"] or not (size or files):
        return host
    options = {"max-size": size or LOG_SIZE, "max-file": files or LOG_FILES, **log["Config"]}
    return {**host, "LogConfig": {**log, "Config": options}}


def _check_log_options(host: HostConfig) -> None:
    _, files = log_limits(host)
    driver = host["LogConfig"]["Type"]
    options = host["LogConfig"]["Config"]
    if driver == "none":
        return
    if unknown := options.keys() - {*DRIVER_OPTIONS[driver]}:
        raise BadRequest(f"unknown log opt '{min(unknown)}' for {driver} log driver")
    mode = options.get("mode", "")
    if mode not in ("", "blocking", "non-blocking"):
        raise BadRequest(f"logger: logging mode not supported: {mode}")
    if "max-buffer-size" in options and mode != "non-blocking":
        raise BadRequest("logger: max-buffer-size option is only supported with 'mode=non-blocking'")
    compress = options.get("compress", "false").lower()
    if compress not in (*TRUE, *FALSE):
        raise BadRequest(f"invalid log opt compress={compress}: use true or false")
    is_rotated = files > 1 and (driver == "local" or "max-size" in options)
    if compress in TRUE and not is_rotated:
        raise BadRequest("compress cannot be true when max-file is less than 2 or max-size is not set")


def log_limits(host: HostConfig) -> tuple[int, int]:
    """Return the log rotation size in bytes (0 to disable rotation) and the number of log files. Raises BadRequest."""
    driver = host["LogConfig"]["Type"]
    options = host["LogConfig"]["Config"]
    if driver not in LOG_DRIVERS:
        raise BadRequest(f"logger: no log driver named '{driver}' is registered")
    size = options.get("max-size", "-1" if driver == "json-file" else LOG_SIZE)
    files = options.get("max-file", "1" if driver == "json-file" else LOG_FILES)
    try:
        limits = 0 if size == "-1" else parse_size(size), int(files)
    except ValueError as err:
        raise BadRequest(f"invalid log opt max-size={size}, max-file={files}: {err}") from None
    if not limits[0] and size != "-1":
        raise BadRequest("max-size must be a positive number")
    if limits[1] < 1:
        raise BadRequest("max-file cannot be less than 1")
    return limits


def security_options(host: HostConfig) -> dict[str, str]:
    """Parse ``--security-opt`` values into a dict. A flag without a value maps to "true". Raises BadRequest."""
    options = {}
    for text in host["SecurityOpt"] or ():
        name, value = [*re.split("[=:]", text, maxsplit=1), "true"][:2]
        is_alone = name == text and name not in SECURITY_SWITCHES
        if is_alone or name not in (*SECURITY_SWITCHES, "seccomp", "apparmor", "label", "systempaths"):
            raise BadRequest(f'invalid --security-opt: "{text}": use no-new-privileges, seccomp= or apparmor=')
        options[name] = value
    if (profile := options.get("seccomp", "builtin")) not in ("builtin", "unconfined") and not profile.startswith("/"):
        try:
            json.loads(profile)
        except ValueError as err:
            raise BadRequest(f"Decoding seccomp profile failed: {err}") from None
    return options


def clean_path(path: str) -> str:
    """The shortest absolute form of a path in a container."""
    return os.path.normpath("/" + path.lstrip("/"))


def parse_port(text: str) -> tuple[int, str]:
    """Parse ``8080/udp`` into a number and a protocol, which defaults to tcp. Raises BadRequest."""
    match = re.fullmatch(r"([0-9]{1,5})(?:/(tcp|udp|sctp))?", text.lower())
    if not match or int(match[1]) > 65535:
        raise BadRequest(f'invalid port specification: "{text}"')
    return int(match[1]), match[2] or "tcp"


def parse_signal(text: str) -> int:
    """Convert a signal such as ``KILL``, ``SIGKILL`` or ``9`` to its number. Raises BadRequest."""
    try:
        return number_of(text)
    except InvalidConfig, ValueError:
        raise BadRequest(f"invalid signal: {text}") from None
