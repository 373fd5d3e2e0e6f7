"""Checks for other container tools on the host. This module is pure (it does no I/O)."""

import shlex
from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, as_root, note, ok, warning

ENGINES = {
    "dockerd": ("Docker", "docker save IMAGE"),
    "podman": ("podman", "podman save IMAGE"),
    "containerd": ("containerd", "ctr images export - IMAGE"),
    "crio": ("CRI-O", "skopeo copy containers-storage:IMAGE docker-archive:/dev/stdout"),
}
"""Maps a container engine's process name to its display name and a command that writes an image to stdout."""
CLUSTERS = {
    "kubelet": "systemctl disable --now kubelet",
    "k3s-server": "systemctl disable --now k3s",
    "k3s-agent": "systemctl disable --now k3s-agent",
    "k0s": "k0s stop",
    "kubelite": "microk8s stop",
}
"""Maps the process name of another Kubernetes distribution to the command that stops it."""


def engines(facts: Facts) -> Iterator[Finding]:
    """Report other running container engines, because knarr does not share their images."""
    installed = [name for name in ENGINES if name in facts.programs]
    if "dockerd" in installed and "containerd" in installed:
        installed.remove("containerd")  # it is part of Docker
    for name in installed:
        engine, export = ENGINES[name]
        yield note(
            f"{engine} is also running, and has its own images",
            f"to copy one of them: {export} | {facts.ctl} image load",
        )
    if not installed:
        yield ok("no other container engine is running")


def clusters(facts: Facts) -> Iterator[Finding]:
    """Warn if another Kubernetes distribution runs on this host, because it uses the same ports and directories."""
    installed = [name for name in CLUSTERS if name in facts.programs]
    for name in installed:
        message = (
            f"this host is a node of another Kubernetes cluster ({name} is running): ports and /var/log/pods are shared"
        )
        yield warning(message, as_root(CLUSTERS[name]))
    if not installed:
        yield ok("this host is not a node of another Kubernetes cluster")


def cni(facts: Facts) -> Iterator[Finding]:
    """Report any CNI configuration files, because ``ctl up`` ignores them and creates its own network."""
    if facts.user:
        yield ok("a rootless cluster has its own network")
    elif facts.cni_files:
        message = f"/etc/cni/net.d has {', '.join(facts.cni_files)}: 'ctl up' creates its own network instead"
        command = f"{shlex.quote(facts.interpreter)} -m knarr.cri_runtime --cni-conf-dir /etc/cni/net.d"
        yield note(message, f"to use it, start the runtime alone: {command}")
    else:
        yield ok("no CNI configuration found in /etc/cni/net.d")
