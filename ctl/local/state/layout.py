"""Computes the paths of a cluster's files. In this overview, X is the state directory::

X/config           ctl's kubeconfig                   X/store/     the store's log and database
X/up.json          the cluster's settings             X/cri/       images and container records
X/apiservers       addresses of the API servers       X/registry/  the local registry's images
X/registries.toml  the runtime's registry settings    X/kubelet/   pods' volumes and logs
X/pki/             CA, certificates, keys             X/run/       sockets, pid files, mounts
X/logs/            one log per component              X/volumes/   Docker volumes
X/containers/      Docker containers' logs            X/backups/   recent backups
X/nodes/NAME/      the files of an additional node
"""

import os
from dataclasses import dataclass
from pathlib import Path
lazy import hashlib

from knarr.ctl.lib import defaults
lazy from knarr.rpc.serving import TLS

DEFAULT_STATE_DIR = Path(defaults.STATE_DIR)
DEFAULT_RUN_DIR = Path(defaults.RUN_DIR)
PEER, STORE_CLIENT, STORE_CA = "store-peer", "store-client", "store-ca"
"""The names of the store's peer certificate, client certificate and CA.

The store has a separate CA, because any client that it trusts can access all data.
"""
ETCD, ETCD_CA = "etcd", "etcd-ca"
"""The client certificate for an external etcd cluster, and the CA that signed etcd's certificates."""
FRONT_PROXY, FRONT_PROXY_CA = "front-proxy-client", "front-proxy-ca"
"""The certificate with which kube-apiserver forwards requests to aggregated APIs, and its CA."""


@dataclass(frozen=True)
class Layout:
    """Paths below one state directory."""

    state_dir: Path

    @property
    def is_default(self) -> bool:
        """Whether this is the default cluster, which commands use when ``--state-dir`` is not given."""
        return self.state_dir == DEFAULT_STATE_DIR

    @property
    def run(self) -> Path:
        """The directory for sockets, pid files and other files that need not survive a reboot."""
        if self.state_dir == Path(defaults.ROOT_STATE_DIR):  # also for a user who inspects root's cluster
            return Path(defaults.ROOT_RUN_DIR)
        return DEFAULT_RUN_DIR if self.is_default else self.state_dir / "run"

    @property
    def config(self) -> Path:
        """The config file with the administrator's credentials, which ``ctl`` uses."""
        return self.state_dir / "config"

    @property
    def kubeconfig(self) -> Path:
        """The config for kubectl, which uses the REST gateway."""
        return self.state_dir / "kubeconfig"

    @property
    def settings(self) -> Path:
        """The settings that ``ctl up`` chose and stored."""
        return self.state_dir / "up.json"

    @property
    def data_version(self) -> Path:
        """The file that records which kube-apiserver version last used the cluster's data."""
        return self.state_dir / "kubernetes-version"

    @property
    def servers(self) -> Path:
        """The file that lists the addresses of the cluster's API servers, one per line."""
        return self.state_dir / "apiservers"

    @property
    def lan(self) -> Path:
        """The file in which the kubelet records a changed load balancer range."""
        return self.state_dir / "load-balancer-range"

    @property
    def environment(self) -> Path:
        """The file with the environment variables for components that are started at boot."""
        return self.state_dir / "environment.json"

    @property
    def upgrade_notes(self) -> Path:
        """The file that lists the upgrade notes that need not be shown again."""
        return self.state_dir / "upgrade-notes"

    @property
    def lock(self) -> Path:
        """The lock file of commands that change the cluster."""
        return self.state_dir / "lock"

    @property
    def stopping(self) -> Path:
        """A marker file that exists while ``ctl down`` is in progress. It contains the timeout in seconds."""
        return self.run / "stopping"

    @property
    def purging(self) -> Path:
        """A marker file that exists while ``ctl down --purge`` is deleting the cluster's files."""
        return self.state_dir / ".scratch-purging"

    @property
    def location(self) -> Path:
        """The file that lists the current and former paths of the state directory."""
        return self.state_dir / ".scratch-location"

    @property
    def rootless(self) -> Path:
        """The file that identifies a rootless cluster's namespaces."""
        return self.state_dir / "rootless.json"

    @property
    def registries(self) -> Path:
        """The runtime's registry configuration file, which sets mirrors and certificates."""
        return self.state_dir / "registries.toml"

    @property
    def pki(self) -> Path:
        """The CA, and one certificate and key per component."""
        return self.state_dir / "pki"

    @property
    def proxy_reports(self) -> Path:
        """The directory in which ``ctl`` asks the proxy to open ports on localhost.

        It is used only if the cluster runs as root in a Lima or WSL virtual machine.
        """
        return self.logs / "localhost"

    @property
    def local_ca(self) -> Path:
        """A link to the user's CA for .localhost and .test names, which outlives the cluster."""
        return self.pki / "local-ca"

    @property
    def signing_key(self) -> Path:
        """The key that signs the tokens of service accounts."""
        return self.pki / "service-account.key"

    @property
    def encryption(self) -> Path:
        """The keys that encrypt secrets in the store."""
        return self.pki / "encryption.json"

    @property
    def wireguard_key(self) -> Path:
        """The WireGuard private key, used to encrypt pod traffic between hosts."""
        return self.pki / "wireguard.key"

    @property
    def backups(self) -> Path:
        """The directory for automatic backups."""
        return self.state_dir / "backups"

    @property
    def docker_pki(self) -> Path:
        """The certificates of the Docker Engine API's TCP port."""
        return self.state_dir / "docker-pki"

    @property
    def logs(self) -> Path:
        """The directory for the components' logs."""
        return self.state_dir / "logs"

    @property
    def kubelet(self) -> Path:
        """The kubelet's root directory, which contains the pods' volumes."""
        return self.state_dir / "kubelet"

    @property
    def host_paths(self) -> Path:
        """The directory for hostPath volumes whose real paths a rootless cluster may not create on the host."""
        return self.kubelet / "host-paths"

    @property
    def runtime_root(self) -> Path:
        """The container runtime's data directory, which contains the images."""
        return self.state_dir / "cri"

    @property
    def containers(self) -> Path:
        """Logs and files of the containers of ``ctl container``."""
        return self.state_dir / "containers"

    @property
    def volumes(self) -> Path:
        """The directory for Docker volumes."""
        return self.state_dir / "volumes"

    @property
    def cgroup_root(self) -> str:
        """The parent cgroup of all pods. The name has no dashes, because systemd treats them as separators."""
        return f"/knarr_{hashlib.sha256(os.fsencode(self.state_dir.absolute())).hexdigest()[:8]}"

    def log(self, component: str) -> Path:
        """The log of one component."""
        return self.logs / f"{component}.log"

    def kubeconfig_of(self, identity: str) -> Path:
        """Return the path of the kubeconfig that a component uses to connect to kube-apiserver."""
        return self.run / f"{identity}.conf"

    def pid_file(self, component: str) -> Path:
        """The pid file of one component."""
        return self.run / f"{component}.pid"

    @property
    def component_records(self) -> Path:
        """The file that lists the components to show as kube-system pods in a ``ctl kind`` cluster."""
        return self.run / "components.json"

    @property
    def supervisor_socket(self) -> Path:
        """The path of the supervisor's Unix socket."""
        # Keep this name no longer than the CRI socket's, whose path is checked against the length limit.
        return self.run / "ctl.sock"

    @property
    def host_netns(self) -> Path:
        """The mount point of the network namespace that serves as a simulated node's host network."""
        return self.runtime_state / "host-netns"

    @property
    def runtime_state(self) -> Path:
        """The directory for those files of the runtime that need not survive a reboot."""
        return self.run / "cri"

    @property
    def runtime_socket(self) -> Path:
        """The CRI socket."""
        return self.run / "cri.sock"

    @property
    def engine_socket(self) -> Path:
        """The socket of the Docker Engine API."""
        return self.run / "docker.sock"

    @property
    def foreign_socket(self) -> Path:
        """A link to the CRI socket of the node, if it uses an external runtime."""
        return self.run / "node.sock"

    @property
    def runtime_endpoint(self) -> str:
        """The CRI socket as a URL."""
        return f"unix://{self.runtime_socket}"

    def tls(self, name: str) -> TLS:
        """Certificate, key and CA of the component or user ``name``."""
        ca = {PEER: STORE_CA, STORE_CLIENT: STORE_CA, ETCD: ETCD_CA}.get(name, "ca")
        return TLS(cert=self.pki / f"{name}.crt", key=self.pki / f"{name}.key", ca=self.pki / f"{ca}.crt")

    def admin_tls(self) -> TLS:
        """Certificate, key and CA of the admin."""
        return self.tls("admin")
