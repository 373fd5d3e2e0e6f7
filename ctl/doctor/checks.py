"""The table of all checks. ``docs/doctor.md`` explains each by its name."""

from ctl.doctor import cgroups, clock, cluster, disk, environment, kernel, limits, neighbours, network, place
from ctl.doctor.finding import Check

CHECKS = (
    Check("place-kind", place.kind, is_quick=True),
    Check("place-rights", place.privileges),
    Check("place-ids", place.ids),
    Check("kernel-version", kernel.version, is_quick=True),
    Check("kernel-overlay", kernel.overlay, is_quick=True),
    Check("kernel-namespaces", kernel.namespaces, is_quick=True),
    Check("kernel-seccomp", kernel.seccomp, is_quick=True),
    Check("kernel-network", kernel.features),
    Check("kernel-modules", kernel.modules, is_quick=True),
    Check("cgroup-version", cgroups.version, is_quick=True),
    Check("cgroup-controllers", cgroups.controllers, is_quick=True),
    Check("cgroup-session", cgroups.session, is_quick=True),
    Check("limit-inotify", limits.inotify),
    Check("limit-files", limits.open_files, is_quick=True),
    Check("limit-pids", limits.pids, is_quick=True),
    Check("limit-connections", limits.connections, is_quick=True),
    Check("disk-space", disk.space, is_quick=True),
    Check("disk-inodes", disk.inodes, is_quick=True),
    Check("disk-overlay", disk.upper_layer, is_quick=True),
    Check("disk-options", disk.mount_options, is_quick=True),
    Check("clock-time", clock.time),
    Check("clock-synchronised", clock.synchronised),
    Check("network-ports", network.ports),
    Check("network-ranges", network.ranges, is_quick=True),
    Check("network-firewall", network.firewall),
    Check("network-outside", network.port_forwarding),
    Check("network-resolver", network.name_servers, is_quick=True),
    Check("network-proxy", network.proxies, is_quick=True),
    Check("other-engines", neighbours.engines),
    Check("other-clusters", neighbours.clusters),
    Check("other-cni", neighbours.cni),
    Check("python-version", environment.python),
    Check("python-syscalls", environment.system_calls),
    Check("python-dependencies", environment.dependencies),
    Check("python-names", environment.names),
    Check("cluster-components", cluster.components),
    Check("cluster-store", cluster.store),
    Check("cluster-runtime", cluster.runtime),
    Check("cluster-certificates", cluster.certificates),
    Check("cluster-renewal", cluster.renewal),
    Check("cluster-keys", cluster.keys),
)

QUICK = tuple(check for check in CHECKS if check.is_quick)
"""The checks that ``ctl up`` also runs. It checks ports and Python packages itself."""
