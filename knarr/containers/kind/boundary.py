"""Lists the files, settings and ports that have an effect on a node of the real kind, but none on a node of knarr.

Most files of a node are only data for pods. So the paths here are those that the programs of a real node use. Every
file below them is reported, unless it is in ``HONORED_PATHS``. Every setting that knarr does not read is reported, too.
"""

import os
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from knarr.containers.node_files import REGISTRY_HOSTS, ROOT, RUNTIME_CONFIG, NodeFiles

_CNI = "pods use knarr's built-in network, which calls no CNI plugin"
_RUNTIME = "the container runtime is knarr's, and not containerd"
_CDI = "the container runtime reads CDI specifications only on the host"
_SYSTEMD = "the node has no systemd"
_FLAGS = "the kubelet is knarr's, and does not read its flags from a file"
STATIC_PODS = "/etc/kubernetes/manifests"
UNREAD_PATHS = {
    "/etc/cni": _CNI,
    "/run/netns": "the network namespaces of pods are not there",
    STATIC_PODS: "the control plane has no manifests, and static pods run only if a patch sets staticPodPath",
    **dict.fromkeys(("/etc/containerd", "/etc/nri", "/opt/nri", "/run/nri"), _RUNTIME),
    **dict.fromkeys(("/usr/local/bin/containerd", "/usr/local/sbin/runc"), _RUNTIME),
    **dict.fromkeys(("/etc/cdi", "/run/cdi"), _CDI),
    **dict.fromkeys(("/etc/systemd", "/run/systemd", "/etc/iscsi"), _SYSTEMD),
    **dict.fromkeys(("/etc/default/kubelet", "/var/lib/kubelet/kubeadm-flags.env"), _FLAGS),
    "/usr/bin/kubelet": "the kubelet is knarr's",
    "/usr/libexec/kubernetes": "knarr's kubelet runs no FlexVolume drivers",
    "/kind": "the node was not set up by kubeadm",
}
"""Maps node paths that matter in real kind, but that knarr ignores, to an explanation."""
RESOLVER_FILES = ("/etc/hosts", "/etc/resolv.conf")
HONORED_PATHS = (REGISTRY_HOSTS,)

COMPONENT_PORTS = {
    **dict.fromkeys((2379, 2381), "etcd"),
    9153: "CoreDNS",
    **dict.fromkeys((10249, 10256), "kube-proxy"),
    10250: "the kubelet",
    10257: "kube-controller-manager",
    10259: "kube-scheduler",
}
"""The ports at which a real node serves the health and the metrics of its components. They are closed in knarr."""

HARMLESS_SETTINGS = (
    *("v", "vmodule", "logging*", "log-*", "debug", "*timeout*", "*qps", "*burst", "*frequency", "*syncperiod"),
    *("cgroupdriver", "cgroup-driver", "systemdcgroup", "failswapon", "fail-swap-on", "failcgroupv1", "*reserved"),
    *("serialize*", "maxparallelimagepulls", "max_concurrent_downloads", "snapshotter", "discard_unpacked_layers"),
    *("sandbox_image", "imagerepository", "imagepullpolicy", "ignorepreflighterrors", "clustername", "conntrack"),
    *("datadir", "unsafe-no-fsync", "quota-backend-bytes", "strictarp", "authentication-token-webhook"),
    *("kubernetesversion", "metricsbindaddress", "listen-metrics-urls"),  # a Service for metrics gets its own warning
)
"""Patterns for the settings of kubeadm, the kubelet and containerd that affect only logs, speed or the installation."""


def is_harmless(setting: str) -> bool:
    """Return whether a setting, given as a dotted path, can be ignored without breaking typical kind scripts."""
    return any(fnmatchcase(key, pattern) for key in setting.lower().split(".") for pattern in HARMLESS_SETTINGS)


def setting_paths(value: object, path: str = "") -> Iterator[str]:
    """Yield the dotted path of each value in nested dictionaries."""
    if not isinstance(value, dict):
        yield path
        return
    for key, item in value.items():
        yield from setting_paths(item, f"{path}.{key}" if path else str(key))


def why_unread(path: str | PurePosixPath) -> str:
    """Return the reason why knarr ignores a configuration path on a node, or "" for any other path."""
    path = PurePosixPath(os.path.normpath(path))
    if path.is_relative_to("/var/run"):
        path = "/run" / path.relative_to("/var/run")
    if any(map(path.is_relative_to, HONORED_PATHS)):
        return ""
    return next((reason for unread, reason in UNREAD_PATHS.items() if path.is_relative_to(unread)), "")


def find_ignored_files(files: NodeFiles, runs_static_pods: bool) -> list[str]:
    """Describe the files that have been added to a node or changed, and that have no effect."""
    found = []
    mounted = {mount.node_path for mount in files.mounts}  # these were reported when the cluster was created
    for top in UNREAD_PATHS:
        if top == STATIC_PODS and runs_static_pods:
            continue
        with suppress(OSError):  # a pod is changing the directory
            for path in _files_below(files, ROOT / top):
                if path != RUNTIME_CONFIG and path not in mounted and (reason := why_unread(path)):
                    found.append(f"the file {path} has no effect: {reason}")
    with suppress(OSError):
        created_at = (files.tree / "etc/machine-id").stat().st_mtime_ns
        for name in RESOLVER_FILES:
            if ROOT / name in mounted or files.locate(name).host_path.stat().st_mtime_ns > created_at:
                found.append(f"the file {name} has no effect: image pulls and the cluster DNS use that of the host")
    with suppress(OSError, ValueError):
        found += _ignored_runtime_settings(files.locate(RUNTIME_CONFIG).host_path)
    return found


def _files_below(files: NodeFiles, top: PurePosixPath) -> Iterator[PurePosixPath]:
    host_path = files.locate(top).host_path
    if not host_path.is_relative_to(files.kubelet):
        return
    if host_path.is_file():
        yield top
    for directory, _, names in os.walk(host_path):
        yield from (top / Path(directory, name).relative_to(host_path) for name in sorted(names))


def _ignored_runtime_settings(config: Path) -> Iterator[str]:
    """Yield warnings for the significant containerd settings that knarr ignores. Registry settings are skipped."""
    document = tomllib.loads(config.read_text("utf-8-sig")) if config.is_file() else {}
    for setting in setting_paths(document):
        if setting != "version" and ".registry." not in setting and not is_harmless(setting):
            yield describe_runtime_setting(str(RUNTIME_CONFIG), setting)


def describe_runtime_setting(source: str, setting: str) -> str:
    """Format the warning for an ignored containerd setting. ``source`` is the file or patch that contains it."""
    return f"{source}: {setting} has no effect: {_RUNTIME}"
