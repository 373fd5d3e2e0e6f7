"""The paths of a cluster's files. Pure: it computes paths, and touches no file.

X/config         contexts, as in a kubeconfig          X/store/     the store's log and database
X/up.json        names, networks and ports chosen      X/cri/       images and container records
X/apiservers     addresses of the API servers
X/registries.toml  registries of the node runtime      X/registry/  the local registry's images
X/pki/           CA, certificates, keys                X/kubelet/   pods' volumes and logs
X/logs/          one file per component                X/run/       sockets, pid files, mounts
X/containers/    logs of containers without a pod      X/volumes/   their volumes
X/nodes/NAME/    the same for each additional node     X/backups/   the last backups
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.lib import defaults

if TYPE_CHECKING:
    from knarr.rpc.serving import TLS

DEFAULT_STATE_DIR = Path(defaults.STATE_DIR)
DEFAULT_RUN_DIR = Path(defaults.RUN_DIR)
PEER, STORE_CLIENT, STORE_CA = "store-peer", "store-client", "store-ca"
"""The certificates of this host's member of the store and of its clients, and their CA. The store has a CA of its
own, because it gives every client all data, and nodes and users have certificates of the cluster's CA."""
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
        """Whether this is the cluster of commands without ``--state-dir``."""
        return self.state_dir == DEFAULT_STATE_DIR

    @property
    def run(self) -> Path:
        """The directory of files that a reboot may remove: for the default cluster /run/knarr or
        $XDG_RUNTIME_DIR/knarr, else in the state directory."""
        if self.state_dir == Path(defaults.ROOT_STATE_DIR):  # also for a user who inspects root's cluster
            return Path(defaults.ROOT_RUN_DIR)
        return DEFAULT_RUN_DIR if self.is_default else self.state_dir / "run"

    @property
    def config(self) -> Path:
        """The admin's contexts."""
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
        """The version of the last kube-apiserver that has served the cluster's objects."""
        return self.state_dir / "kubernetes-version"

    @property
    def servers(self) -> Path:
        """The addresses of all API servers of the cluster, a line each."""
        return self.state_dir / "apiservers"

    @property
    def lan(self) -> Path:
        """The cluster's range for load balancers, once it has been changed. The kubelet writes it."""
        return self.state_dir / "load-balancer-range"

    @property
    def environment(self) -> Path:
        """Environment variables of the components when the host boots."""
        return self.state_dir / "environment.json"

    @property
    def upgrade_notes(self) -> Path:
        """The titles of the upgrade notes that are no longer due."""
        return self.state_dir / "upgrade-notes"

    @property
    def lock(self) -> Path:
        """The lock file of commands that change the cluster."""
        return self.state_dir / "lock"

    @property
    def stopping(self) -> Path:
        """Exists from the start of ``ctl down`` to its end, and has its timeout in seconds."""
        return self.run / "stopping"

    @property
    def purging(self) -> Path:
        """Exists while ``ctl down --purge`` removes the files. Every release removes a file with this prefix."""
        return self.state_dir / ".scratch-purging"

    @property
    def rootless(self) -> Path:
        """The record of the namespaces of a rootless cluster."""
        return self.state_dir / "rootless.json"

    @property
    def registries(self) -> Path:
        """How the node runtime reaches registries: mirrors, certificates and the like."""
        return self.state_dir / "registries.toml"

    @property
    def pki(self) -> Path:
        """The CA, and one certificate and key per component."""
        return self.state_dir / "pki"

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
        """The key with which this host encrypts traffic to the pods on others."""
        return self.pki / "wireguard.key"

    @property
    def backups(self) -> Path:
        """The backups that the supervisor starts twice a day."""
        return self.state_dir / "backups"

    @property
    def docker_pki(self) -> Path:
        """The certificates of the Docker Engine API's TCP port."""
        return self.state_dir / "docker-pki"

    @property
    def logs(self) -> Path:
        """Logs of components (pods' logs are the kubelet's)."""
        return self.state_dir / "logs"

    @property
    def kubelet(self) -> Path:
        """Pods' volumes."""
        return self.state_dir / "kubelet"

    @property
    def runtime_root(self) -> Path:
        """The runtime's images and records, and the disk reserve."""
        return self.state_dir / "cri"

    @property
    def containers(self) -> Path:
        """Logs and files of the containers of ``ctl container``."""
        return self.state_dir / "containers"

    @property
    def volumes(self) -> Path:
        """Their volumes."""
        return self.state_dir / "volumes"

    @property
    def cgroup_root(self) -> str:
        """The cgroup in which the kubelet creates those of pods. No dashes, which systemd reads as levels."""
        import hashlib  # loads OpenSSL, which commands that only need a socket's path should not wait for

        return f"/knarr_{hashlib.sha256(os.fsencode(self.state_dir.absolute())).hexdigest()[:8]}"

    def log(self, component: str) -> Path:
        """The log of one component."""
        return self.logs / f"{component}.log"

    def kubeconfig_of(self, identity: str) -> Path:
        """The config with which a component reaches kube-apiserver."""
        return self.run / f"{identity}.conf"

    def pid_file(self, component: str) -> Path:
        """The pid file of one component."""
        return self.run / f"{component}.pid"

    @property
    def component_records(self) -> Path:
        """The components that the kubelets of a named cluster show as pods."""
        return self.run / "components.json"

    @property
    def supervisor_socket(self) -> Path:
        """The supervisor's socket. Its path must not be longer than that of the CRI socket, since such paths are
        limited."""
        return self.run / "ctl.sock"

    @property
    def host_netns(self) -> Path:
        """Where the runtime of an additional node mounts the namespace of the node's host network."""
        return self.run / "cri" / "host-netns"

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

    def tls(self, name: str) -> "TLS":
        """Certificate, key and CA of the component or user ``name``."""
        from knarr.rpc.serving import TLS

        ca = {PEER: STORE_CA, STORE_CLIENT: STORE_CA, ETCD: ETCD_CA}.get(name, "ca")
        return TLS(cert=self.pki / f"{name}.crt", key=self.pki / f"{name}.key", ca=self.pki / f"{ca}.crt")

    def admin_tls(self) -> "TLS":
        """Certificate, key and CA of the admin."""
        return self.tls("admin")
