"""Everything that the simulation replaces in the kubelet, which is whatever would read or change the real host."""

from knarr.control.kubelet import main
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.peer_images import PeerImages
from knarr.control.kubelet.decisions.dns import DNS
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.devices.device_plugins import DevicePlugins
from knarr.control.kubelet.housekeeping import signals, usage_meter
from knarr.control.kubelet.node.machine import Machine
from knarr.control.kubelet.storage import node_mounts, volumes
from knarr.control.kubelet.storage.csi.plugins import Plugins

GIB = 1 << 30
MACHINE = Machine(4, 8 * GIB, 100 * GIB, "host", "machine", "boot", "6.1.0", "Simulated Linux", "amd64")


def install(world, current_node):
    """Patch the kubelet until the run ends. ``current_node`` returns the node whose kubelet is running."""

    def read_memory():
        is_short = world.now < current_node().short_of_memory_until
        return 0 if is_short else MACHINE.memory_bytes, MACHINE.memory_bytes

    def mount_points_in(directory):
        return sorted(path for path in current_node().mounts if path.parent == directory)

    world.patch(main, "read_machine", lambda storage: MACHINE)
    world.patch(main, "read_dns", lambda args: DNS())
    world.patch(main, "limits_hugepages", lambda: False)
    world.patch(main, "hierarchies", list)
    world.patch(cgroups, "hierarchies", list)
    world.patch(signals, "read_memory", read_memory)
    world.patch(signals, "read_processes", lambda: (30_000, 32_768))
    world.patch(signals, "_disk", lambda name, path: [(f"{name}.available", Level(90 * GIB, 100 * GIB))])
    world.patch(usage_meter, "disk_usage", lambda paths: {})
    world.patch(node_mounts, "mount_tmpfs", lambda path, *options: current_node().mounts.add(path))
    world.patch(node_mounts, "unmount", lambda path: current_node().mounts.discard(path))
    world.patch(node_mounts, "is_mounted", lambda path: path in current_node().mounts)
    world.patch(node_mounts, "mount_points_in", mount_points_in)
    _check_volume_order(world)
    world.patch(Plugins, "run", _find_nothing)
    world.patch(DevicePlugins, "run", _find_nothing)
    world.patch(PeerImages, "fetch", _find_nothing)


def _check_volume_order(world):
    """Fail the run if a kubelet writes a pod's volume after it has unmounted that pod's volumes."""
    real_mount = volumes.Volumes.mount
    real_unmount = volumes.Volumes.unmount
    unmounted = set()

    def mount(self, pod, volume, sources):
        uid = pod.metadata.uid
        world.check(
            (self, uid) not in unmounted, f"volume {volume.name} of pod #{uid[:4]} is written after its teardown"
        )
        return real_mount(self, pod, volume, sources)

    def unmount(self, uid):
        unmounted.add((self, uid))
        real_unmount(self, uid)

    world.patch(volumes.Volumes, "mount", mount)
    world.patch(volumes.Volumes, "unmount", unmount)


async def _find_nothing(*args):
    """Stand in for the code that looks for storage drivers, device plugins and the images of other nodes."""
    return ""
