"""Lists all checks of ``ctl doctor``. They are documented in ``docs/reference/doctor.md``.

Each check's module is imported lazily, so that an import error does not affect the other checks.
"""

import os
from collections.abc import Iterable, Iterator
from importlib import import_module
from typing import TYPE_CHECKING

from knarr.ctl.local.doctor.finding import Check, Finding, Level, Result, cannot_import, run_checks
lazy from knarr.ctl.local.doctor.facts import Facts

if TYPE_CHECKING:
    from knarr.ctl.local.state.layout import Layout
    from knarr.ctl.local.state.settings import Settings


def examine(checks: Iterable[Check], layout: Layout, settings: Settings | None = None) -> list[Result]:
    """Run checks on this host, for the cluster in ``layout``. Every failure becomes a finding."""
    try:
        collect_facts = Facts  # the first use imports it
    except Exception as err:
        return [Result("python-dependencies", cannot_import(err))]
    return run_checks(checks, collect_facts(layout, settings))


def find_obstacles(layout: Layout) -> list[Result]:
    """Return the reasons why this user cannot run pods with namespaces in ``layout``, if any are known."""
    results = examine((check for check in CHECKS if check.name in ESSENTIAL), layout)
    return list(filter(is_obstacle, results))


def can_hold_containers(layout: Layout) -> bool:
    """Return whether ``ctl up`` accepts the file system of a state directory."""
    return not any(map(is_obstacle, examine((check for check in CHECKS if check.name == "disk-overlay"), layout)))


def is_obstacle(result: Result) -> bool:
    """Return whether a result proves that no container can run. With ``KNARR_CHECK_HOST=no``, it never does."""
    if result.check not in ESSENTIAL or os.environ.get("KNARR_CHECK_HOST") == "no":
        return False
    return result.finding.level is Level.ERROR and result.finding.is_certain and not result.finding.is_skipped


def _check(name: str, function: str, is_quick: bool = False) -> Check:
    """Create a check that lazily imports and runs ``function``, which is given as "module.name"."""
    module_name, _, function_name = function.partition(".")

    def run(facts: Facts) -> Iterable[Finding]:
        try:
            module = import_module(f"{__package__}.{module_name}")
        except Exception as err:
            return [cannot_import(err)]
        findings: Iterable[Finding] = getattr(module, function_name)(facts)
        return findings

    return Check(name, run, is_quick)


def _if_restricted(check: Check) -> Check:
    """Wrap ``check`` so that it runs only on hosts that might forbid even a privileged process to start containers."""
    return check._replace(run=lambda facts: check.run(facts) if facts.may_be_restricted else ())


def _only_for_namespaces(check: Check) -> Check:
    """Wrap ``check`` so that its problems are only notes if the pods run with ptrace."""

    def run(facts: Facts) -> Iterator[Finding]:
        for finding in check.run(facts):
            is_problem = finding.level >= Level.WARNING and not (finding.is_skipped or finding.is_general)
            if is_problem and not facts.pod_isolation.needs_privileges:
                yield Finding(Level.NOTE, f"this matters only for namespaces: {finding.text}", finding.remedy)
            else:
                yield finding

    return check._replace(run=run)


def _within_reach(check: Check) -> Check:
    """Wrap ``check`` so that it asks for more privileges only if the user can get them, or cannot do without them."""

    def run(facts: Facts) -> Iterator[Finding]:
        for finding in check.run(facts):
            asks = any(word in finding.remedy for word in ("sudo ", "--privileged"))
            if not asks or finding.level is Level.ERROR or facts.may_administer:
                yield finding
            elif "--privileged" in finding.remedy:
                yield finding._replace(remedy="")
            else:
                yield finding._replace(remedy=f"ask an administrator for this: {finding.remedy.replace('sudo ', '')}")

    return check._replace(run=run)


CHECKS = (
    _check("place-kind", "host_platform.kind", is_quick=True),
    _check("place-rights", "host_platform.privileges"),
    _check("place-isolation", "host_platform.isolation"),
    _check("place-ids", "host_platform.ids"),
    _check("place-apparmor", "host_platform.apparmor"),
    _check("place-selinux", "host_platform.selinux", is_quick=True),
    _check("kernel-version", "kernel.version", is_quick=True),
    _check("kernel-overlay", "kernel.overlay", is_quick=True),
    _check("kernel-namespaces", "kernel.namespaces", is_quick=True),
    _check("kernel-seccomp", "kernel.seccomp", is_quick=True),
    _check("kernel-network", "kernel.features", is_quick=True),
    _check("kernel-modules", "kernel.modules", is_quick=True),
    _check("cgroup-version", "cgroups.version", is_quick=True),
    _check("cgroup-controllers", "cgroups.controllers", is_quick=True),
    _check("cgroup-session", "cgroups.session", is_quick=True),
    _check("limit-inotify", "limits.inotify"),
    _check("limit-files", "limits.open_files", is_quick=True),
    _check("limit-pids", "limits.pids", is_quick=True),
    _check("limit-connections", "limits.connections", is_quick=True),
    _check("disk-space", "disk.space", is_quick=True),
    _check("disk-inodes", "disk.inodes", is_quick=True),
    _check("disk-overlay", "disk.upper_layer", is_quick=True),
    _check("disk-options", "disk.mount_options", is_quick=True),
    _check("clock-time", "clock.time"),
    _check("clock-synchronised", "clock.check_synchronization"),
    _check("network-ports", "network.ports"),
    _check("network-services", "network.service_ports"),
    _check("network-redirects", "network.redirects"),
    _check("network-ranges", "network.ranges", is_quick=True),
    _check("network-docker", "network.docker_networks"),
    _check("network-firewall", "network.firewall"),
    _check("network-outside", "network.port_forwarding"),
    _check("network-resolver", "network.name_servers", is_quick=True),
    _check("network-proxy", "network.proxies", is_quick=True),
    _check("gpu-devices", "gpus.devices"),
    _check("other-engines", "other_tools.engines"),
    _check("other-clusters", "other_tools.clusters"),
    _check("other-cni", "other_tools.cni"),
    _check("python-version", "environment.python"),
    _check("python-syscalls", "environment.system_calls"),
    _check("python-dependencies", "environment.dependencies"),
    _check("cluster-components", "cluster.components"),
    _check("cluster-kubernetes", "cluster.kubernetes"),
    _check("cluster-store", "cluster.store"),
    _check("cluster-runtime", "cluster.runtime"),
    _check("cluster-certificates", "cluster.certificates"),
    _check("cluster-renewal", "cluster.renewal"),
    _check("cluster-keys", "cluster.keys"),
    _check("cluster-https", "cluster.local_ca"),
)

ESSENTIAL = (
    "place-kind",
    "place-rights",
    "kernel-version",
    "kernel-overlay",
    "kernel-namespaces",
    "kernel-seccomp",
    "kernel-network",
    "cgroup-version",
    "limit-files",
    "disk-overlay",
    "python-syscalls",
)
"""The checks whose errors mean that this host cannot run a node.

A full disk is not among them, because the user may need a running cluster to delete what fills the disk.
"""

QUICK = tuple(check for check in CHECKS if check.is_quick)
"""The quick checks, which ``ctl up`` also runs before it starts a cluster."""

AT_STARTUP = (*(_if_restricted(check) for check in CHECKS if check.name in ESSENTIAL and not check.is_quick), *QUICK)
"""The checks of ``ctl up``. Essential checks that start a process are slow, so only restricted hosts run them."""

OF_NAMESPACES = (
    *("place-kind", "place-rights", "kernel-version", "kernel-overlay", "kernel-namespaces", "kernel-network"),
    *("kernel-modules", "cgroup-version", "cgroup-controllers", "disk-overlay", "limit-connections"),
    "network-firewall",
)
"""The checks of what namespaces need. ``ctl up`` skips them for a node that isolates its pods with ptrace."""

REPORTED = tuple(
    _within_reach(_only_for_namespaces(check) if check.name in OF_NAMESPACES else check) for check in CHECKS
)
"""The checks as ``ctl doctor`` runs them."""
