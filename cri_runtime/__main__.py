"""``python -m knarr.cri_runtime``: the container runtime of a node."""

import argparse
import gc
import os
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

if __name__ == "__main__":  # the imports below need Linux
    from knarr.installation.portable import exit_unless_linux

    exit_unless_linux("the container runtime")
    # The imports create almost no garbage, so collection stays off until main() has called gc.freeze().
    gc.disable()

from knarr.cri_runtime import TEARDOWN_REQUEST
from knarr.cri_runtime.daemon import Config, check_platform, serve
from knarr.cri_runtime.network.bridge import CLUSTER_CIDRS
from knarr.cri_runtime.pod.cdi import default_directories
from knarr.cri_runtime.pod.isolation import use_ptrace
from knarr.cri_runtime.teardown import teardown
from knarr.formats.units import parse_size
from knarr.linux import ptrace_mode
from knarr.network import cluster_addresses
from knarr.network.loopback.addresses import TABLE
from knarr.processes import proxy_variables
from knarr.rpc.serving import add_flags, configure_logging, require_root, run
from knarr.storage import full_disk


def parser() -> argparse.ArgumentParser:
    flags = argparse.ArgumentParser(
        prog="python -m knarr.cri_runtime",
        description="A container runtime that serves CRI v1 and knarr's image service on one Unix socket.",
    )
    flags.add_argument("--root", type=Path, required=True, metavar="DIR", help="directory for images and containers")
    flags.add_argument(
        "--state", type=Path, required=True, metavar="DIR", help="directory for state that need not survive a reboot"
    )
    flags.add_argument(
        "--listen",
        default="unix:///run/knarr/cri.sock",
        metavar="ADDR",
        help="Unix socket to serve CRI on (default unix:///run/knarr/cri.sock)",
    )
    flags.add_argument(
        "--registries", type=Path, metavar="FILE", help="TOML file with registry mirrors, CAs and credentials"
    )
    flags.add_argument(
        "--certs-dir",
        type=Path,
        metavar="DIR",
        help="additional certs.d directory, which is read before the default ones",
    )
    flags.add_argument(
        "--registry-containers",
        type=Path,
        metavar="SOCKET",
        help="socket of a Docker daemon whose container names can be used as registry hosts",
    )
    flags.add_argument("--proxy-file", type=Path, metavar="FILE", help="a file with the current proxy variables")
    flags.add_argument(
        "--policy-holders-dir", type=Path, metavar="DIR", help="where the cluster's proxy records its network policies"
    )
    flags.add_argument(
        "--borrowed-port-file",
        type=Path,
        metavar="FILE",
        help="a file with PORT=TARGET: only root may serve images on localhost:PORT, which leads to TARGET while free",
    )
    flags.add_argument(
        "--cni-conf-dir",
        type=Path,
        metavar="DIR",
        help="directory of CNI configurations; default: the built-in bridge network",
    )
    flags.add_argument(
        "--cni-bin-dir", type=Path, default=Path("/opt/cni/bin"), metavar="DIR", help="directory of CNI plugins"
    )
    flags.add_argument(
        "--pod-cidr",
        default="10.244.0.0/24",
        metavar="CIDR",
        help="range of pod addresses on this node (10.244.0.0/24); if empty, the kubelet sets the range",
    )
    flags.add_argument(
        "--cluster-cidr",
        default=",".join(CLUSTER_CIDRS),
        metavar="CIDR,...",
        help="ranges of all pods and services, which are reached without masquerading (%(default)s)",
    )
    cluster_addresses.add_flag(flags)
    flags.add_argument(
        "--cluster-dns",
        default=Config.cluster_dns,
        metavar="IP",
        help="address of the cluster DNS, for containers on the knarr network (%(default)s)",
    )
    flags.add_argument("--bridge", default="knarr0", metavar="NAME", help="name of the pods' bridge (knarr0)")
    flags.add_argument(
        "--host-netns",
        type=Path,
        metavar="FILE",
        help="give the node its own host network namespace, mounted at this path; default: use the host's",
    )
    flags.add_argument(
        "--node-ip", default="", metavar="IP", help="with --host-netns, the node's address in --pod-cidr"
    )
    flags.add_argument("--node-name", default="", metavar="NAME", help="with --host-netns, the node's host name")
    flags.add_argument(
        "--kubelet-port",
        type=int,
        default=Config.kubelet_port,
        metavar="PORT",
        help="with --host-netns: the port of --node-ip that is forwarded to the bridge's address (%(default)s)",
    )
    flags.add_argument(
        "--node-api-server",
        default="",
        metavar="IP:PORT",
        help="with --host-netns: forward port 6443 of --node-ip to this address of the host",
    )
    flags.add_argument(
        "--stream-listen",
        default="127.0.0.1:0",
        metavar="ADDR",
        help="address of the exec, attach and port-forward streams (127.0.0.1, any port)",
    )
    flags.add_argument("--nri-socket", type=Path, metavar="FILE", help="socket for NRI plugins (none)")
    flags.add_argument(
        "--cdi-spec-dirs",
        default=default_directories(),
        metavar="DIR,...",
        help="directories with CDI device specs; later ones take precedence (/etc/cdi, /var/run/cdi, and cdi in "
        "$XDG_CONFIG_HOME and $XDG_RUNTIME_DIR)",
    )
    flags.add_argument(
        "--engine-dir",
        type=Path,
        metavar="DIR",
        help="serve the Docker API on docker.sock next to the CRI socket, and store its data here (off by default)",
    )
    flags.add_argument(
        "--engine-tcp",
        default="",
        metavar="HOST:PORT",
        help="also serve the Docker API on this address, with the certificates in docker-pki under --engine-dir",
    )
    flags.add_argument(
        "--engine-log-max-size",
        default="",
        metavar="SIZE",
        help="default for the log option max-size, or -1 for no limit (20m)",
    )
    flags.add_argument(
        "--engine-log-max-files", default="", metavar="N", help="default for the log option max-file (5)"
    )
    flags.add_argument(
        "--build-cache-max-size",
        type=parse_size,
        default=Config.build_cache_max_size,
        metavar="SIZE",
        help="maximum size of the build cache, including cache mounts, or 0 for no limit (10g)",
    )
    flags.add_argument(
        "--no-id-emulation",
        dest="id_emulation",
        action="store_false",
        help="if the user namespace maps only one ID, let setuid and chown fail instead of emulating users",
    )
    flags.add_argument(
        "--userns-launcher",
        default="",
        metavar="FILE",
        help="with ID emulation, start the shim through this program, whose AppArmor profile allows user namespaces",
    )
    flags.add_argument(
        "--keep-id",
        action="store_true",
        help="in a user namespace, map the user of a container with bind mounts to the host user",
    )
    flags.add_argument(
        "--teardown",
        action="store_true",
        help="remove all pods, cgroups, the bridge, packet filter tables and mounts, and exit",
    )
    add_flags(flags)
    return flags


def _is_node_address(address: str, pod_cidr: str) -> bool:
    """Return whether ``address`` is a host address in ``pod_cidr``. The first address is reserved for the bridge."""
    try:
        pods = IPv4Network(pod_cidr)
        return pods[1] < IPv4Address(address) < pods[-1]
    except ValueError, IndexError:
        return False


def main() -> None:
    """Parse the flags and serve until SIGTERM."""
    flags = parser()
    args = flags.parse_args()
    if args.host_netns and args.cni_conf_dir:
        flags.error("--host-netns needs the built-in network: omit --cni-conf-dir")
    if args.host_netns and not (args.node_name and _is_node_address(args.node_ip, args.pod_cidr)):
        flags.error("--host-netns needs --node-name, and a --node-ip in --pod-cidr other than its first address")
    if not args.host_netns and (args.node_ip or args.node_name):
        flags.error("--node-ip and --node-name need --host-netns")
    if ptrace_mode.is_requested():
        use_ptrace()
        cluster_addresses.install(str(args.state / TABLE))
        args.id_emulation = True  # the tracer always emulates users
    else:
        require_root("knarr.cri_runtime")
    check_platform()
    configure_logging("cri_runtime", args.log_format, args.log_level)
    os.umask(0o022)  # containers' users must be able to read their files; private files get a mode of their own
    gc.freeze()  # exclude imported modules from garbage collection, which would block all calls for some 12 ms
    gc.enable()
    settings = {name: getattr(args, name) for name in Config.__dataclass_fields__}
    config = Config(**settings)
    proxy_variables.follow(config.proxy_file)
    full_disk.set_data_directory(config.root)
    if args.teardown:
        run(teardown(config))
        return
    request = config.state / TEARDOWN_REQUEST
    with suppress(OSError):
        request.unlink()  # a request that already exists was meant for an earlier process
    run(serve(config))
    if request.exists():
        run(teardown(config))
        request.unlink()


if __name__ == "__main__":
    main()
