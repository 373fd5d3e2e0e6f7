"""Warn when a ``docker exec`` or ``docker cp`` on a node does not have the effect that it has with real kind."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import NoReturn

from knarr.containers.kind import REAL_KIND, boundary, differences
from knarr.containers.node_files import KUBELET, RUNTIME_CONFIG
from knarr.ctl.kind.node_commands import LOG_VARIABLE, WRAPPERS, Finding, classify, install_wrappers
from knarr.ctl.kind.node_shell import CANNOT_EXECUTE, NOT_FOUND, PROGRAM_DIRECTORIES
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node, own_files

KUBELET_CONFIG = KUBELET / "config.yaml"
KUBEADM_DIRECTORY = PurePosixPath("/etc/kubernetes")
KUBEADM_FILES = ("*.conf", "pki/*ca.*", "pki/sa.*", "pki/apiserver*")
"""Glob patterns for the files in a node's /etc/kubernetes that are only copies, so that edits have no effect."""


def report(cluster: LocalCluster, node: Node, texts: Iterable[str]) -> None:
    """Warn about incompatibilities with real kind, and record them for ``ctl why``."""
    if found := list(texts):
        cli.echo(differences.warning(found, is_rootless=bool(rootless_user())), err=True)
        with suppress(OSError):  # the user has seen the warning
            differences.record(node.files(cluster.layout).kubelet, found)


def refuse(cluster: LocalCluster, node: Node, text: str) -> NoReturn:
    """Raise CtlError for a command that needs a real node, and record the reason for ``ctl why``."""
    with suppress(OSError):
        differences.record(node.files(cluster.layout).kubelet, [text])
    raise CtlError(f"{text}.\n{REAL_KIND}")


class Audit:
    """Detects commands and file changes on a node that would work with real kind, but have no effect in knarr.

    Create the object before running a command, and call :meth:`finish` afterwards. Both steps may raise OSError.
    """

    def __init__(self, cluster: LocalCluster, node: Node) -> None:
        self._cluster = cluster
        self._node = node
        self._files = own_files(cluster.layout, cluster.settings, node)
        self._log = WRAPPERS / f".log-{os.getpid()}"
        self.variables: dict[str, str] = {}
        """The environment variables that the command needs for the audit."""
        wrappers = self._files.locate(WRAPPERS).host_path
        if wrappers.is_relative_to(self._files.tree):  # otherwise the user has mounted /run
            install_wrappers(wrappers)
            self.variables[LOG_VARIABLE] = str(self._log)
        self._ignored = self._find_ignored_files()
        copies = self._files.locate(KUBEADM_DIRECTORY).host_path
        watched = [KUBEADM_DIRECTORY / path.relative_to(copies) for name in KUBEADM_FILES for path in copies.glob(name)]
        self._before = {path: self._read(path) for path in (RUNTIME_CONFIG, KUBELET_CONFIG, *watched)}

    def finish(self, argv: Sequence[str], code: int) -> None:
        """Print the findings for a command that has exited with ``code``."""
        commands = [argv, *self._take_logged_commands()]
        findings = list(filter(None, map(classify, commands)))
        if code and rootless_user() and any(command[0] in ("sysctl", "modprobe") for command in commands):
            text = "without root, a node cannot change the host's kernel, even with the real kind: use sudo on the host"
            findings.append(Finding(text, is_breaking=False))
        for finding in dict.fromkeys(findings):
            if not finding.is_breaking:
                cli.echo(f"Note: {finding.text}", err=True)
        breaking = [finding.text for finding in findings if finding.is_breaking]
        breaking += [text for text in self._find_ignored_files() if text not in self._ignored]
        breaking += self._futile_edits()
        if code and not findings and not breaking:
            breaking += explain_failure(argv, code)
        report(self._cluster, self._node, breaking)

    def _find_ignored_files(self) -> list[str]:
        _, config = self._read(KUBELET_CONFIG)
        return boundary.find_ignored_files(self._files, runs_static_pods=b"staticPodPath" in config)

    def _read(self, path: PurePosixPath) -> tuple[int, bytes]:
        """Return the modification time and content of a file on the node, or ``(0, b"")`` if it does not exist."""
        file = self._files.locate(path).host_path
        return (file.stat().st_mtime_ns, file.read_bytes()) if file.is_file() else (0, b"")

    def _take_logged_commands(self) -> list[list[str]]:
        _, content = self._read(self._log)
        if content:
            (self._files.locate(WRAPPERS).host_path / self._log.name).unlink()
        return [line.split() for line in content.decode(errors="replace").splitlines() if line.strip()]

    def _futile_edits(self) -> Iterator[str]:
        for path, (old_time, old_content) in self._before.items():
            time, content = self._read(path)
            if path.is_relative_to(KUBEADM_DIRECTORY):
                if content != old_content:
                    yield f"the change to {path} has no effect: the cluster uses its own copy of that file"
            elif time != old_time and content == old_content:  # as after 'sed -i' with a pattern that matches nothing
                yield f"an edit of {path} has changed nothing: that file lacks most lines that it has on a real node"


def explain_failure(argv: Sequence[str], code: int) -> Iterator[str]:
    """Yield the differences from a real kind node that may explain why a command failed."""
    line = " ".join(argv)
    if code in (CANNOT_EXECUTE, NOT_FOUND):
        yield f"'{line}' needs a program that the node lacks: it has only those in the host's /usr/bin and /usr/sbin"
        return
    for path in map(PurePosixPath, re.findall(r"(?<![\w/.:])/[\w./-]+", " ".join(argv[1:]))):
        if reason := boundary.why_unread(path):
            yield f"a command has failed for {path}: {reason}"
        elif any(map(path.is_relative_to, PROGRAM_DIRECTORIES)):
            yield f"a command has failed for {path}: that directory is the host's, and is read-only on the node"
    for port, component in boundary.COMPONENT_PORTS.items():
        if re.search(rf":{port}\b", line):
            yield f"{component} does not listen on port {port} of the node"
