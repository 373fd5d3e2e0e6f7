"""The kubelet's settings, from a KubeletConfiguration file and from flags, with Kubernetes' names and defaults.

A flag overrides the file. Settings in the file that have no effect here are reported but not rejected, because the file
may come from another node.
"""

import argparse
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from knarr.control.api.formats import quantity
from knarr.control.api.serialization.decode import DecodeError
from knarr.control.api.serialization.documents import yaml_documents
from knarr.control.kubelet.config.thresholds import SettingError, Threshold, parse_thresholds
from knarr.formats.text import decode_source
from knarr.formats.units import duration_s

log = logging.getLogger(__name__)

API_VERSION = "kubelet.config.k8s.io/v1beta1"
KIND = "KubeletConfiguration"
EVICTION_HARD = {
    "memory.available": "100Mi",
    "nodefs.available": "10%",
    "nodefs.inodesFree": "5%",
    "imagefs.available": "15%",
    "imagefs.inodesFree": "5%",
}


SHARED_EVICTION_BYTES, SHARED_IMAGES_BYTES = 1 << 30, 10 << 30
"""The free disk space below which pods may be evicted and images removed, when ``--shared-machine`` is set."""
CONFIG = "config.yaml"
"""The configuration file in --root-dir that is read by default, as with kubeadm."""


@dataclass(frozen=True)
class LogPolicy:
    """Settings for container log rotation. ``files_max`` includes the current log file."""

    bytes_max: int = 10 << 20
    files_max: int = 5
    workers: int = 1
    every_s: float = 10.0


@dataclass(frozen=True)
class ImagePolicy:
    """Configures image garbage collection, which starts at ``high_percent`` disk usage and stops at ``low_percent``."""

    high_percent: int = 85
    low_percent: int = 80
    age_min_s: float = 120.0
    age_max_s: float = 0.0
    """How long an image may stay unused before it is removed. 0 disables this limit."""
    spare_bytes: int = 0
    """The amount of free disk space that counts as sufficient regardless of percentage used. 0 disables this rule."""


@dataclass(frozen=True)
class ContainerGCPolicy:
    """Limits on how many exited containers are kept. A limit of -1 means unlimited."""

    per_container: int = 1
    total: int = -1
    age_min_s: float = 0.0


@dataclass(frozen=True)
class EvictionPolicy:
    """Settings for pod eviction. ``grace_s_max`` caps a pod's termination grace period in a soft eviction."""

    thresholds: tuple[Threshold, ...] = ()
    transition_s: float = 300.0
    grace_s_max: int = 0


@dataclass(frozen=True)
class Settings:
    """The kubelet's settings for logs, garbage collection, eviction, static pods and sysctls."""

    logs: LogPolicy = LogPolicy()
    images: ImagePolicy = ImagePolicy()
    dead: ContainerGCPolicy = ContainerGCPolicy()
    eviction: EvictionPolicy = EvictionPolicy()
    pod_logs_dir: str = ""
    static_pods: str = ""
    unsafe_sysctls: tuple[str, ...] = ()
    """The sysctls that pods may set in addition to the safe ones: names, or prefixes with ``*``."""
    unused: tuple[str, ...] = ()
    """The fields in the configuration file that this kubelet ignores."""


DEFAULTS = Settings()


def _integer(value: str | int) -> int:
    if isinstance(value, bool) or not str(value).removeprefix("-").isdecimal():
        raise ValueError("a whole number is expected")
    return int(value)


def _seconds(value: object) -> float:
    return duration_s(str(value))


def _bytes(value: object) -> int:
    return quantity.ceil_value(value if isinstance(value, str | int) else str(value))


def _boolean(value: object) -> bool:
    if str(value).lower() not in ("true", "false"):
        raise ValueError("true or false is expected")
    return str(value).lower() == "true"


def _string_list(value: object) -> tuple[str, ...]:
    """Parse a list of strings from a YAML list or from comma-separated text."""
    words = value if isinstance(value, list) else str(value).split(",")
    return tuple(filter(None, (str(word).strip() for word in words)))


def _pairs(separator: str) -> Callable[[Any], dict[str, str]]:
    """Return a parser that accepts a YAML mapping or text such as ``memory.available<100Mi,nodefs.available<10%``."""

    def read(value: object) -> dict[str, str]:
        if isinstance(value, Mapping):
            return {str(key): str(item) for key, item in value.items()}
        words = [word.partition(separator) for word in str(value or "").split(",") if word.strip()]
        if not all(sign for _, sign, _ in words):
            raise ValueError(f"SIGNAL{separator}VALUE is expected, comma-separated")
        return {key.strip(): item.strip() for key, _, item in words}

    return read


@dataclass(frozen=True)
class _Setting:
    field: str
    flag: str
    read: Callable[[Any], Any]
    default: Any
    help: str


TABLE = (
    _Setting(
        "containerLogMaxSize", "container-log-max-size", _bytes, "10Mi", "rotate the log of a container at this size"
    ),
    _Setting("containerLogMaxFiles", "container-log-max-files", _integer, 5, "log files per container, 2 or more"),
    _Setting(
        "containerLogMaxWorkers", "container-log-max-workers", _integer, 1, "number of logs to rotate at the same time"
    ),
    _Setting(
        "containerLogMonitorInterval",
        "container-log-monitor-interval",
        _seconds,
        "10s",
        "how often the sizes of logs are checked",
    ),
    _Setting(
        "imageGCHighThresholdPercent",
        "image-gc-high-threshold",
        _integer,
        85,
        "disk usage in percent above which unused images are removed; 100: never",
    ),
    _Setting(
        "imageGCLowThresholdPercent",
        "image-gc-low-threshold",
        _integer,
        80,
        "disk usage in percent down to which they are removed",
    ),
    _Setting(
        "imageMinimumGCAge",
        "minimum-image-ttl-duration",
        _seconds,
        "2m",
        "minimum age of an unused image before it is removed",
    ),
    _Setting("imageMaximumGCAge", "", _seconds, "0s", ""),
    _Setting(
        "evictionHard",
        "eviction-hard",
        _pairs("<"),
        EVICTION_HARD,
        "thresholds for immediate eviction, such as memory.available<100Mi,nodefs.available<10%%",
    ),
    _Setting("evictionSoft", "eviction-soft", _pairs("<"), {}, "thresholds for eviction after a grace period"),
    _Setting(
        "evictionSoftGracePeriod",
        "eviction-soft-grace-period",
        _pairs("="),
        {},
        "grace periods of soft thresholds, such as memory.available=1m30s",
    ),
    _Setting(
        "evictionMinimumReclaim",
        "eviction-minimum-reclaim",
        _pairs("="),
        {},
        "minimum amount to reclaim beyond the threshold, such as imagefs.available=2Gi",
    ),
    _Setting(
        "evictionPressureTransitionPeriod",
        "eviction-pressure-transition-period",
        _seconds,
        "5m",
        "how long the node keeps a pressure condition after the pressure has ended",
    ),
    _Setting(
        "evictionMaxPodGracePeriod",
        "eviction-max-pod-grace-period",
        _integer,
        0,
        "maximum grace period in seconds for pods that a soft threshold evicts",
    ),
    _Setting("mergeDefaultEvictionSettings", "", _boolean, False, ""),
    _Setting(
        "podLogsDir",
        "pod-logs-dir",
        str,
        "",
        "directory of pod logs, such as /var/log/pods; default: in --root-dir",
    ),
    _Setting(
        "staticPodPath",
        "pod-manifest-path",
        str,
        "",
        "directory with manifests of static pods, which this node runs without the API server; default: none",
    ),
    _Setting(
        "allowedUnsafeSysctls",
        "allowed-unsafe-sysctls",
        _string_list,
        [],
        "sysctls that pods may set besides the safe ones, such as net.core.somaxconn,kernel.msg*; default: none",
    ),
    _Setting(
        "",
        "maximum-dead-containers-per-container",
        _integer,
        1,
        "number of exited instances to keep per container; -1: all",
    ),
    _Setting("", "maximum-dead-containers", _integer, -1, "number of exited containers to keep on the node; -1: all"),
    _Setting(
        "", "minimum-container-ttl-duration", _seconds, "0s", "minimum age of an exited container before it is removed"
    ),
)
"""All kubelet settings, each as (config file field, flag, parser, default, help text)."""


def add_housekeeping_flags(parser: argparse.ArgumentParser) -> None:
    """Add ``--config`` and the flags for log rotation, garbage collection and eviction."""
    group = parser.add_argument_group(
        "housekeeping", "logs, images and eviction, with the flags of Kubernetes' kubelet"
    )
    group.add_argument(
        "--config",
        type=Path,
        help=f"a KubeletConfiguration file, which flags override; default: {CONFIG} in --root-dir, if it exists",
    )
    group.add_argument(
        "--shared-machine",
        action="store_true",
        help="other programs use this disk too: by default, evict pods only if less than 1 GiB is free, and remove "
        "images only if less than 10 GiB is free, whatever the percentage",
    )
    for setting in TABLE:
        if setting.flag:
            default_text = (
                ""
                if isinstance(setting.default, Mapping | list) or setting.default == ""
                else f" (default {setting.default})"
            )
            group.add_argument(f"--{setting.flag}", metavar="VALUE", help=setting.help + default_text)


def read_settings(args: argparse.Namespace) -> Settings:
    """Read the settings from the command line and the configuration file. Raises SettingError or OSError."""
    return settings_of(_file(args), _flags(args), args.shared_machine)


def effective_configuration(args: argparse.Namespace) -> dict[str, Any]:
    """Return the effective settings as KubeletConfiguration fields. Raises SettingError or OSError."""
    fields = _file(args)
    flags = _flags(args)
    named = [setting for setting in TABLE if setting.field]
    values = {setting.field: flags.get(setting.flag, fields.get(setting.field, setting.default)) for setting in named}
    for setting in named:
        if isinstance(setting.default, Mapping | list):
            values[setting.field] = setting.read(values[setting.field])
    return values


def _flags(args: argparse.Namespace) -> dict[str, str]:
    """Return the settings that were given on the command line, by flag name."""
    flags = {setting.flag: getattr(args, setting.flag.replace("-", "_"), None) for setting in TABLE if setting.flag}
    return {flag: text for flag, text in flags.items() if text is not None}


def _file(args: argparse.Namespace) -> dict[str, Any]:
    """Read the configuration file, or return an empty dict if there is no file."""
    path: Path | None = args.config
    if path is None and (default := args.root_dir / CONFIG).exists():
        path = default
    try:
        return parse_configuration(decode_source(path.read_bytes()), str(path)) if path is not None else {}
    except UnicodeDecodeError as err:
        raise SettingError(f"{path}: {err}") from err


def parse_configuration(text: str, name: str = "the configuration") -> dict[str, Any]:
    """Parse a KubeletConfiguration in YAML or JSON, and return its fields. Raises SettingError."""

    def warn(message: str) -> None:
        log.warning("the configuration loses a value", extra={"path": name, "cause": message})

    try:
        documents = yaml_documents(text, warn=warn)
    except DecodeError as err:
        raise SettingError(f"{name}: {err}") from err
    if not documents:
        return {}
    document = documents[0]
    if len(documents) > 1 or not isinstance(document, dict) or document.get("kind") != KIND:
        raise SettingError(f"{name}: one document of kind {KIND} is expected")
    if document.get("apiVersion") != API_VERSION:
        raise SettingError(f"{name}: apiVersion {document.get('apiVersion')!r} is not supported: use {API_VERSION}")
    return {key: value for key, value in document.items() if key not in ("kind", "apiVersion") and value is not None}


def settings_of(fields: Mapping[str, Any], flags: Mapping[str, str], is_shared: bool = False) -> Settings:
    """Combine configuration file fields and command-line flags into validated settings. Raises SettingError.

    ``is_shared`` selects more lenient disk thresholds, for a disk that other programs also use.
    """
    value = {setting.field or setting.flag: _value(setting, fields, flags) for setting in TABLE}
    hard = value["evictionHard"]
    if value["mergeDefaultEvictionSettings"]:
        hard = {**EVICTION_HARD, **hard}
    _check(value)
    thresholds = parse_thresholds(
        hard, value["evictionSoft"], value["evictionSoftGracePeriod"], value["evictionMinimumReclaim"]
    )
    if is_shared and "evictionHard" not in fields and "eviction-hard" not in flags:
        thresholds = tuple(map(_cap_for_shared_disk, thresholds))
    images_are_set = "imageGCHighThresholdPercent" in fields or "image-gc-high-threshold" in flags
    return Settings(
        LogPolicy(
            value["containerLogMaxSize"],
            value["containerLogMaxFiles"],
            value["containerLogMaxWorkers"],
            value["containerLogMonitorInterval"],
        ),
        ImagePolicy(
            value["imageGCHighThresholdPercent"],
            value["imageGCLowThresholdPercent"],
            value["imageMinimumGCAge"],
            value["imageMaximumGCAge"],
            SHARED_IMAGES_BYTES if is_shared and not images_are_set else 0,
        ),
        ContainerGCPolicy(
            value["maximum-dead-containers-per-container"],
            value["maximum-dead-containers"],
            value["minimum-container-ttl-duration"],
        ),
        EvictionPolicy(thresholds, value["evictionPressureTransitionPeriod"], value["evictionMaxPodGracePeriod"]),
        value["podLogsDir"],
        value["staticPodPath"],
        value["allowedUnsafeSysctls"],
        tuple(sorted(set(fields) - {setting.field for setting in TABLE})),
    )


def _cap_for_shared_disk(threshold: Threshold) -> Threshold:
    """Cap a hard disk space threshold at 1 GiB, because a percentage means little on a shared disk."""
    if not threshold.is_hard or threshold.signal not in ("nodefs.available", "imagefs.available"):
        return threshold
    return replace(threshold, amount=replace(threshold.amount, most=SHARED_EVICTION_BYTES))


def _value(setting: _Setting, fields: Mapping[str, Any], flags: Mapping[str, str]) -> Any:
    name = setting.field or f"--{setting.flag}"
    value = setting.default
    if setting.flag in flags:
        name = f"--{setting.flag}"
        value = flags[setting.flag]
    elif setting.field and setting.field in fields:
        value = fields[setting.field]
    try:
        return setting.read(value)
    except ValueError as err:
        raise SettingError(f"{name}: {value!r}: {err}") from err


def _check(value: Mapping[str, Any]) -> None:
    """Check the ranges of the settings and their relations. Raises SettingError."""
    low, high = value["imageGCLowThresholdPercent"], value["imageGCHighThresholdPercent"]
    rules = {
        "containerLogMaxSize must be positive": value["containerLogMaxSize"] > 0,
        "containerLogMaxFiles must be 2 or more: the current file and a rotated one": value["containerLogMaxFiles"] > 1,
        "containerLogMaxWorkers must be 1 or more": value["containerLogMaxWorkers"] > 0,
        "containerLogMonitorInterval must be positive": value["containerLogMonitorInterval"] > 0,
        f"imageGCLowThresholdPercent {low} must be below imageGCHighThresholdPercent {high}, both 0 to 100": (
            0 <= low < high <= 100
        ),
        "imageMaximumGCAge must be above imageMinimumGCAge, or 0": (
            value["imageMaximumGCAge"] == 0 or value["imageMaximumGCAge"] > value["imageMinimumGCAge"]
        ),
        "evictionMaxPodGracePeriod must not be negative": value["evictionMaxPodGracePeriod"] >= 0,
        "podLogsDir must be an absolute path": value["podLogsDir"][:1] in ("", "/"),
        "staticPodPath must be an absolute path": value["staticPodPath"][:1] in ("", "/"),
    }
    if broken := [rule for rule, holds in rules.items() if not holds]:
        raise SettingError(broken[0])
