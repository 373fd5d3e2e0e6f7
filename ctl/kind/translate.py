"""Translate a kind config into ``ctl up`` flags and configuration files.

All access to the host goes through :class:`Host`. Errors and warnings mention the config key that caused them.
"""

import json
import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Network, ip_address
from pathlib import Path, PurePosixPath

from knarr.containers.kind import API_PORT, NETWORK, REAL_KIND, boundary
from knarr.containers.node_files import KUBELET, LOGINS, SECCOMP_PROFILES, NodeFiles, NodeMount
from knarr.control.api.cluster.nodes import CONTROL_PLANE as CONTROL_PLANE_ROLE
from knarr.control.kubelet.config import settings as kubelet_settings
from knarr.control.kubelet.config.thresholds import SettingError
from knarr.ctl.kind import kubeadm_patches as kubeadm
from knarr.ctl.kind.config import CONTROL_PLANE, Config, Node, PortMapping, listen_address, protocol_of
from knarr.ctl.kind.containerd_patches import Registries
from knarr.ctl.kind.node_image import IMAGE_FILE
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state import options, ranges
from knarr.ctl.local.state.kubeadm_files import original_keys
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.node_specs import check_node_name, normalize
from knarr.ctl.local.upstream.binaries import Version
from knarr.ctl.local.upstream.feature_gates import MISSING as MISSING_GATES
from knarr.linux.host_access import shift_port
from knarr.network.published_ports import PublishedPort

KIND_SUBNETS = ("10.244.0.0/16", "10.96.0.0/16")
"""kind's default pod and service subnets. Many configs just restate them, so a conflict is not fatal."""
PATH_FLAGS = ("file", "config", "path", "dir", "ca", "certificate", "key", "authority", "kubeconfig")
"""Suffixes that identify control plane flags whose values are file paths."""
DATA_PATHS = ("/var/lib/containerd", "/var/lib/etcd", "/var/local-path-provisioner")
"""The data directories of a kind node. Users mount over these paths to use a faster or larger disk."""
DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
CA_PATHS = ("/usr/local/share/ca-certificates", "/etc/ssl/certs")


@dataclass(frozen=True)
class Host:
    """The host information and callbacks that are needed to translate a kind config.

    ``read_yaml`` raises ValueError for a missing or invalid file, and ``check_address`` raises it for a non-local
    address. ``taken`` maps the IP ranges in use to their owners.
    """

    directory: Path
    free_port: Callable[[], int]
    read_yaml: Callable[[Path], kubeadm.Document]
    check_address: Callable[[str], str]
    taken: Mapping[IPv4Network, str] = field(default_factory=dict)
    lowest_port: int = 0
    docker_socket: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass
class Plan:
    """The ``ctl up`` flags, files and directories needed to create a cluster from a kind config.

    ``kubernetes_key`` is the first config key that requires the upstream control plane. ``version`` is the Kubernetes
    version in the tag of the node image ``image``.
    """

    node_names: list[str] = field(default_factory=list)
    flags: list[str] = field(default_factory=list)
    kubernetes_key: str = ""
    image: str = ""
    version: str = ""
    feature_gates: dict[str, bool] = field(default_factory=dict)
    files: dict[Path, str] = field(default_factory=dict)
    directories: list[Path] = field(default_factory=list)
    ports: list[PublishedPort] = field(default_factory=list)
    subnets: list[IPv4Network] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    breaking: list[str] = field(default_factory=list)
    """Warnings about differences from real kind that will probably break the user's script."""


def translate(config: Config, layout: Layout, host: Host) -> Plan:
    """Translate a validated kind config into a plan for creating the cluster. Raises CtlError."""
    return _Translation(config, layout, host).run()


def node_names(name: str, nodes: Sequence[Node]) -> list[str]:
    """Name the nodes as kind does, for example ``NAME-control-plane``, ``NAME-worker`` and ``NAME-worker2``."""
    counts: Counter[str] = Counter()
    names = []
    for node in nodes:
        counts[node.role] += 1
        names.append(f"{name}-{node.role}{counts[node.role] if counts[node.role] > 1 else ''}")
    return names


def version_of(image: str) -> str:
    """Return the Kubernetes version in a node image's tag, or an empty string if the tag is not a version."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    version = Version.parse(tag)
    if version is None:
        return ""
    is_prerelease = tag.partition("-")[2].startswith(("alpha.", "beta.", "rc."))
    return tag.removeprefix("v") if is_prerelease else str(version)


@contextmanager
def _in_key(key: str) -> Iterator[None]:
    """Convert a validation error to a CtlError that mentions the config key."""
    try:
        yield
    except (ValueError, SettingError) as err:
        raise CtlError(f"{key}: {err}") from err


class _Translation:
    def __init__(self, config: Config, layout: Layout, host: Host) -> None:
        self._config = config
        self._layout = layout
        self._host = host
        self._plan = Plan()
        self._cluster = kubeadm.ClusterRequests()
        self._api_port = max(config.networking.apiServerPort, 0)

    def run(self) -> Plan:
        config = self._config
        plan = self._plan
        names = node_names(config.name, config.nodes)
        first = next(index for index, node in enumerate(config.nodes) if node.role == CONTROL_PLANE)
        order = [first, *(index for index in range(len(config.nodes)) if index != first)]
        plan.node_names = [names[index] for index in order]
        with _in_key("name"):
            check_node_name(names[first])
        plan.flags += [f"--node-name={names[first]}", f"--nodes={len(order)}", "--node-files", "--node-networks"]
        self._variables()
        self._images()
        node_files = [self._node(number, index, names[index]) for number, index in enumerate(order, 1)]
        self._networking()
        self._control_plane(node_files[0])
        self._registries(node_files[0])
        plan.warnings = list(dict.fromkeys(plan.warnings))  # a patch of the cluster is read for each node
        return plan

    def _warn(self, key: str, text: str) -> None:
        self._plan.warnings.append(f"{key}: {text}")

    def _warn_breaking(self, key: str, text: str) -> None:
        """Record a warning about a difference from real kind that will probably break the user's script."""
        self._warn(key, text)
        self._plan.breaking.append(self._plan.warnings[-1])

    def _need_kubernetes(self, key: str) -> None:
        self._plan.kubernetes_key = self._plan.kubernetes_key or key

    def _variables(self) -> None:
        for name, value in self._host.environment.items():
            if name == "KIND_EXPERIMENTAL_DOCKER_NETWORK":
                if value not in ("", NETWORK):
                    self._warn_breaking(
                        f"${name}", f"the nodes are connected to the network {NETWORK}, and not to {value}"
                    )
            elif name.startswith("KIND_EXPERIMENTAL_") and value not in ("", "docker"):
                self._warn(f"${name}", "it has no effect, because the nodes are not containers")

    def _images(self) -> None:
        nodes = sorted(self._config.nodes, key=lambda node: node.role != CONTROL_PLANE)
        self._plan.version = version_of(nodes[0].image)
        if self._plan.version:
            self._plan.image = nodes[0].image
        for image in dict.fromkeys(node.image for node in nodes if node.image):
            if not version_of(image):
                self._warn_breaking(f"image {image}", "it is not used, and its tag is not a version of Kubernetes")
            elif version_of(image) != self._plan.version:
                self._warn_breaking(
                    f"image {image}", "it is not used: only that of the control plane selects a version"
                )
            elif not image.partition("@")[0].rpartition(":")[0].endswith("kindest/node"):
                self._warn_breaking(f"image {image}", "only its tag is used, so the nodes lack the files that it adds")

    def _node(self, number: int, index: int, name: str) -> NodeFiles:
        """Add one node's ``--node-spec`` flags and kubelet configuration to the plan."""
        node = self._config.nodes[index]
        key = f"nodes[{index}]"
        requests = self._read_patches(node, key, is_first=number == 1)
        labels = node.labels | requests.labels
        taints = requests.taints or []
        if number > 1:
            self._add_spec(key, number, f"name={name}")
        if node.role == CONTROL_PLANE:
            labels[CONTROL_PLANE_ROLE] = ""
            if requests.taints is None and len(self._config.nodes) > 1:
                taints = [f"{CONTROL_PLANE_ROLE}:NoSchedule"]
            if number > 1:
                self._warn(f"{key}.role", "the node gets the label and the taint, but only the first has an API server")
        for label, value in labels.items():
            if "," in label + value:
                raise CtlError(f"{key}.labels: {label}={value} has a comma")
            self._add_spec(f"{key}.labels", number, f"label={label}={value}")
        for taint in taints:
            self._add_spec(f"{key}: taints", number, f"taint={taint}")
        if requests.pods_max:
            self._add_spec(f"{key}: maxPods", number, f"max-pods={requests.pods_max}")
        for position, mapping in enumerate(node.extraPortMappings):
            self._port(f"{key}.extraPortMappings[{position}]", number, mapping)
        layout = self._layout if number == 1 else Layout(self._layout.state_dir / "nodes" / str(number))
        files = NodeFiles.of(layout.kubelet, layout.runtime_socket, list(self._mounts(key, number, node)))
        self._kubelet(key, files, requests.kubelet)
        if node.image:
            self._plan.files[files.kubelet / IMAGE_FILE] = node.image
        return files

    def _add_spec(self, key: str, number: int, text: str) -> None:
        with _in_key(key):
            self._plan.flags.append(f"--node-spec={normalize(f'{number}:{text}')}")

    def _read_patches(self, node: Node, key: str, is_first: bool) -> kubeadm.NodeRequests:
        """Read the cluster-wide kubeadm patches, followed by the node's own patches."""
        config = self._config
        shared = kubeadm.read_patches("", config.kubeadmConfigPatches, config.kubeadmConfigPatchesJSON6902, self._warn)
        own = kubeadm.read_patches(f"{key}.", node.kubeadmConfigPatches, node.kubeadmConfigPatchesJSON6902, self._warn)
        other_kinds = ("JoinConfiguration",) if is_first else ("InitConfiguration", "ClusterConfiguration")
        requests = kubeadm.NodeRequests()
        kubernetes = Version.parse(self._plan.version)
        for patch in (*(patch for patch in shared if patch.kind not in other_kinds), *own):
            written = kubeadm.written_versions(patch.kind, kubernetes)
            if patch.api_version not in ("", *written):
                self._warn(patch.key, f"as with kind, it is ignored, because its apiVersion is not {written[0]}")
                continue
            if patch.kind in other_kinds:
                self._warn(patch.key, f"as with kind, {patch.kind} does not apply to this node")
                continue
            if patch.kind == "ClusterConfiguration":
                kubeadm.take_cluster_requests(patch, self._cluster)
            elif patch.kind in ("InitConfiguration", "JoinConfiguration", "KubeletConfiguration"):
                kubeadm.take_node_requests(patch, requests)
            for name in kubeadm.MISPLACED_FIELDS.get(patch.kind, ()):
                if patch.body.pop(name, None) is not None:
                    self._warn(patch.key, f"as with kind, {name} is ignored at the top level of {patch.kind}")
            for path in boundary.setting_paths(patch.body):
                warn = self._warn if boundary.is_harmless(path) else self._warn_breaking
                warn(patch.key, f"{path} of {patch.kind or 'a patch without a kind'} has no effect in knarr")
        return requests

    def _port(self, key: str, number: int, mapping: PortMapping) -> None:
        address = listen_address(mapping)
        protocol = protocol_of(mapping)
        if protocol == "SCTP" or ":" in address:
            return self._warn_breaking(
                key, "the port is not published, because only TCP and UDP over IPv4 are supported"
            )
        if mapping.containerPort <= 0:
            raise CtlError(f"{key}: containerPort is required")
        host_port = mapping.hostPort if mapping.hostPort > 0 else self._host.free_port()
        if (number, mapping.containerPort, protocol) == (1, API_PORT, "TCP"):
            if self._api_port not in (0, host_port):
                return self._warn_breaking(
                    key, "the port is not published: the API server has only networking.apiServerPort"
                )
            self._api_port = host_port
            return None
        if component := boundary.COMPONENT_PORTS.get(mapping.containerPort):
            self._warn_breaking(key, f"{component} does not listen on port {mapping.containerPort} of the node")
        port = PublishedPort(address, host_port, mapping.containerPort, protocol)
        if any(map(port.conflicts_with, self._plan.ports)):
            raise CtlError(f"{key}: another node has the host port {host_port}")
        with _in_key(f"{key}.listenAddress"):
            self._host.check_address(address)
        self._plan.ports.append(port)
        self._add_spec(key, number, f"port={port}")
        if (shifted := shift_port(host_port, self._host.lowest_port)) != host_port:
            self._warn(key, f"without root, the host's port is {shifted} instead of {host_port}")
        return None

    def _mounts(self, node_key: str, number: int, node: Node) -> Iterator[NodeMount]:
        for position, extra in enumerate(node.extraMounts):
            key = f"{node_key}.extraMounts[{position}]"
            if not extra.hostPath or not extra.containerPath.startswith("/"):
                raise CtlError(f"{key}: hostPath is required, and containerPath must be an absolute path")
            written = NodeMount(
                self._mount_source(key, extra.hostPath),
                PurePosixPath(extra.containerPath),
                is_read_only=extra.readOnly,
                is_slave=extra.propagation != "Bidirectional",
            )
            with _in_key(key):
                mount = NodeMount.parse(str(written))
            self._add_spec(key, number, f"mount={mount}")
            if os.path.normpath(extra.hostPath) not in DOCKER_SOCKETS:
                self._plan.directories.append(mount.host_path)
            if extra.selinuxRelabel:
                self._warn(f"{key}.selinuxRelabel", "the files are not relabeled")
            if reason := boundary.why_unread(mount.node_path):
                self._warn_breaking(key, f"only pods see {mount.node_path}: {reason}")
            if any(map(mount.node_path.is_relative_to, DATA_PATHS)):
                self._warn(key, f"only pods see {mount.node_path}: the cluster keeps its data in its state directory")
            if any(map(mount.node_path.is_relative_to, CA_PATHS)):
                trusted = "image pulls trust the host's CAs, and those in /etc/containerd/certs.d"
                self._warn_breaking(key, f"only pods see {mount.node_path}: {trusted}")
            if any(key_file.is_relative_to(mount.node_path) for key_file in self._keys_without_flag()):
                self._warn_breaking(
                    key, "the cluster creates its own keys, and uses those in the mount only if a flag names them"
                )
            if _hides_kubelet_files(mount.node_path):
                self._warn_breaking(
                    key, f"only pods see {mount.node_path}, so the kubelet finds no plugins or files there"
                )
            yield mount

    def _keys_without_flag(self) -> list[PurePosixPath]:
        """Return the node paths of kubeadm's keys and certificates that no flag of the API server refers to."""
        requests = self._cluster.programs.get("kube-apiserver", kubeadm.ProgramRequests())
        named = {_path_on_node(value, requests.volumes) for _, value in requests.flags}
        return [path for path in original_keys(self._layout) if str(path) not in named]

    def _mount_source(self, key: str, path: str) -> Path:
        """Resolve a mount's ``hostPath``. /var/run/docker.sock resolves to the socket of the Docker daemon in use."""
        if os.path.normpath(path) not in DOCKER_SOCKETS:
            return self._host.directory / path
        if not self._host.docker_socket:
            remedy = 'start knarr\'s engine with eval "$(ctl env --kind --docker)"'
            raise CtlError(f"{key}: cannot mount {path}, because no Docker daemon runs on this host: {remedy}")
        return Path(self._host.docker_socket)

    def _kubelet(self, key: str, files: NodeFiles, requested: kubeadm.Document) -> None:
        # As with kind, images are never removed: one that was loaded could not be pulled again.
        fields = {"imageGCHighThresholdPercent": 100, **requested}
        for name in fields.keys() & {"podLogsDir", "staticPodPath"}:
            fields[name] = _host_path(files, str(fields[name]))
        with _in_key(f"{key}: the settings of the kubelet"):
            kubelet_settings.settings_of(fields, {})
        document = {"apiVersion": kubelet_settings.API_VERSION, "kind": kubelet_settings.KIND, **fields}
        self._plan.files[files.kubelet / kubelet_settings.CONFIG] = json.dumps(document, indent=2, default=str) + "\n"

    def _networking(self) -> None:
        networking = self._config.networking
        if networking.ipFamily == "ipv6":
            raise CtlError(
                f"networking.ipFamily: ipv6 is not supported: knarr's pods and Services use IPv4\n{REAL_KIND}"
            )
        if networking.ipFamily == "dual":
            self._warn_breaking("networking.ipFamily", "pods and Services get only IPv4 addresses")
        if networking.disableDefaultCNI:
            self._warn_breaking(
                "networking.disableDefaultCNI", "pods use knarr's network, even if you install a CNI plugin"
            )
        if networking.kubeProxyMode not in ("", "iptables"):
            warn = self._warn_breaking if networking.kubeProxyMode == "none" else self._warn
            warn("networking.kubeProxyMode", "knarr's own proxy serves the Services")
        if networking.dnsSearch:
            self._warn("networking.dnsSearch", "pods get the host's search domains; set dnsConfig.searches in a pod")
        self._subnet("networking.podSubnet", networking.podSubnet, "--pod-network-cidr", ranges.pod_range)
        self._subnet("networking.serviceSubnet", networking.serviceSubnet, "--service-cidr", ranges.service_range)
        self._api_address("networking.apiServerAddress", networking.apiServerAddress or "127.0.0.1")
        if 0 < self._api_port < self._host.lowest_port:
            raise CtlError(f"networking.apiServerPort: without root, it must be {self._host.lowest_port} or higher")
        if self._api_port:
            self._plan.flags.append(f"--apiserver-port={self._api_port}")

    def _subnet(self, key: str, text: str, flag: str, validate: Callable[[str], str]) -> None:
        cidr = next((cidr for cidr in text.split(",") if "." in cidr), "")
        if not cidr:
            return
        network = IPv4Network(cidr, strict=False)
        if network != ranges.LOAD_BALANCERS and network.supernet_of(ranges.LOAD_BALANCERS):
            network = next(part for part in network.subnets(new_prefix=16) if part != ranges.LOAD_BALANCERS)
            self._warn(key, f"only {network} is used, because load balancers have addresses in {cidr}")
        with _in_key(key):
            cidr = validate(str(network))
        overlap = ranges.find_overlap([cidr], self._host.taken)
        if not overlap:
            self._plan.flags.append(f"{flag}={cidr}")
            self._plan.subnets.append(network)
        elif cidr in KIND_SUBNETS:
            self._warn(key, f"another range is used, because {overlap}")
        else:
            raise CtlError(f"{key}: {overlap}: choose another range, or omit the key.\n{REAL_KIND}")

    def _api_address(self, key: str, text: str) -> None:
        with _in_key(key):
            address = ip_address(text)
        if address.is_unspecified or text == "127.0.0.1":
            return
        if address.version == 6 or address.is_loopback:
            raise CtlError(f"{key}: use 127.0.0.1, 0.0.0.0, or an IPv4 address of a network interface.\n{REAL_KIND}")
        with _in_key(key):
            self._plan.flags.append(f"--node-ip={self._host.check_address(text)}")

    def _control_plane(self, files: NodeFiles) -> None:
        config = self._config
        flags = self._plan.flags
        if config.featureGates:
            self._need_kubernetes("featureGates")
            to_switches("featureGates", config.featureGates)  # reports an invalid name before any download
            self._plan.feature_gates = config.featureGates
            for gate in filter(config.featureGates.get, MISSING_GATES):
                self._warn_breaking(f"featureGates.{gate}", MISSING_GATES[gate])
        if config.runtimeConfig:
            self._need_kubernetes("runtimeConfig")
            flags.append(f"--runtime-config={to_switches('runtimeConfig', config.runtimeConfig)}")
        for program, requests in self._cluster.programs.items():
            for name, value in requests.flags:
                if name == "bind-address" and program != "kube-apiserver":  # it would open a port of the host
                    effect = "pods, such as Prometheus, cannot reach it at the node's address"
                    self._warn("kubeadmConfigPatches", f"bind-address of {program} has no effect: {effect}")
                    continue
                self._need_kubernetes(f"the flag {name} of {program} in kubeadmConfigPatches")
                if value.startswith("/") and name.endswith(PATH_FLAGS):
                    value = self._file_of_program(files, _path_on_node(value, requests.volumes))
                if (program, name) == ("kube-scheduler", "config"):
                    value = self._scheduler_config(files, Path(value))
                flags.append(f"--{program}-arg={name}={value}")
        if self._cluster.names:
            with _in_key("kubeadmConfigPatches: certSANs"):
                flags.append(f"--apiserver-cert-extra-sans={options.host_names(','.join(self._cluster.names))}")

    def _file_of_program(self, files: NodeFiles, path: str) -> str:
        """Convert a node path in a control plane flag to a host path."""
        location = files.translate("/" / PurePosixPath(path))
        # Use the original of a key or certificate instead of the node's copy, because ctl up may already pass the
        # original in the same flag.
        original = original_keys(self._layout).get(location.node_path)
        is_copy = original is not None and location.host_path.is_relative_to(files.tree)
        return str(original if is_copy else location.host_path)

    def _scheduler_config(self, files: NodeFiles, path: Path) -> str:
        """Return the path of a scheduler config that works on the host, rewriting its kubeconfig path in a copy."""
        with _in_key(f"the scheduler's configuration {path}"):
            document = self._host.read_yaml(path)
        connection = document.get("clientConnection")
        if not isinstance(connection, dict) or not connection.get("kubeconfig"):
            return str(path)
        volumes = self._cluster.programs["kube-scheduler"].volumes
        connection["kubeconfig"] = _host_path(files, _path_on_node(str(connection["kubeconfig"]), volumes))
        copy = files.kubelet / "scheduler-config.json"
        self._plan.files[copy] = json.dumps(document, indent=2) + "\n"
        return str(copy)

    def _registries(self, files: NodeFiles) -> None:
        registries = Registries(lambda path: _host_path(files, path))
        for index, patch in enumerate(self._config.containerdConfigPatches):
            registries.read(f"containerdConfigPatches[{index}]", patch)
        self._plan.breaking += registries.breaking
        self._plan.warnings += registries.warnings
        if text := registries.render():
            self._plan.files[self._layout.registries] = text
        if self._config.containerdConfigPatchesJSON6902:
            self._warn_breaking(
                "containerdConfigPatchesJSON6902", "it has no effect: use containerdConfigPatches for registries"
            )


def _hides_kubelet_files(path: PurePosixPath) -> bool:
    """Return whether a mount hides part of /var/lib/kubelet, other than registry credentials and seccomp profiles."""
    is_honored = path == LOGINS or path.is_relative_to(SECCOMP_PROFILES)
    return KUBELET.is_relative_to(path) or (path.is_relative_to(KUBELET) and not is_honored)


def to_switches(key: str, values: Mapping[str, object]) -> str:
    """Format a mapping as ``name=value,...`` for a flag such as ``--feature-gates``. Raises CtlError."""
    with _in_key(key):
        return options.switches(",".join(f"{name}={value}" for name, value in values.items()))


def _path_on_node(path: str, volumes: Mapping[PurePosixPath, PurePosixPath]) -> str:
    """Convert a path in a control plane container to the path on the node, using the container's volumes."""
    for mount_path in sorted(volumes, reverse=True):
        if PurePosixPath(path).is_relative_to(mount_path):
            return str(volumes[mount_path] / PurePosixPath(path).relative_to(mount_path))
    return path


def _host_path(files: NodeFiles, path: str) -> str:
    return str(files.translate("/" / PurePosixPath(path)).host_path)
