"""Creates the keys and the store of a new cluster from an unpacked backup."""

import asyncio
import os
from pathlib import Path

from knarr.control.api.codec import DecodeError, from_envelope
from knarr.ctl.local.backup.archive import KEYS, STORE
from knarr.ctl.local.external_etcd import flags as etcd
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.losses import check_backup_keys
from knarr.ctl.local.state.pki import ensure_pki, write_private
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.raftstore import snapshot
from knarr.raftstore.config import Config
from knarr.raftstore.errors import StorageError
from knarr.storage.files import replace_file
lazy from knarr.ctl.local.external_etcd import ownership
lazy from knarr.ctl.local.external_etcd.transfer import is_copied, write_objects


class PodRange:
    """A callback for restores that notes the pod range of the node ``name``, and passes each object on to ``edit``."""

    def __init__(self, name: str, edit: snapshot.Edit) -> None:
        self._key = f"/registry/minions/{name}".encode()
        self._edit = edit
        self._cidr = ""

    def __call__(self, key: bytes, value: bytes) -> tuple[bytes, bytes] | None:
        """Return the edited key and value. Raises DecodeError."""
        if key == self._key:
            self._cidr = from_envelope(value, Node).spec.podCIDR
        return self._edit(key, value)

    def record(self, layout: Layout) -> None:
        """Give the runtime the range, so that containers can start before the control plane. Raises OSError."""
        layout.runtime_root.mkdir(mode=0o700, exist_ok=True)
        replace_file(layout.runtime_root / "last-pod-cidr", f"{self._cidr}\n")


def populate(
    cluster: LocalCluster, unpacked: Path, edit: snapshot.Edit, files: etcd.Files = etcd.NO_FILES, restorer: str = ""
) -> None:
    """Restore the keys and the store from an unpacked backup, passing each stored object through ``edit``.

    With an external etcd, ``files`` are its TLS files, and ``restorer`` identifies this host and state directory.
    Raises LocalClusterError, OSError.
    """
    layout = cluster.layout
    settings = cluster.settings
    layout.pki.mkdir(mode=0o700)
    for path in (unpacked / KEYS).iterdir():
        write_private(layout.pki / path.name, path.read_bytes())
    check_backup_keys(layout, settings, "the backup")
    ensure_pki(layout.pki, settings)
    try:
        if settings.store:
            _fill_etcd(cluster, unpacked, edit, files, restorer)
        else:
            initialize_store(unpacked / STORE, layout.state_dir / "store", settings, edit)
    except (StorageError, DecodeError) as err:
        raise LocalClusterError(f"the backup's copy of the store cannot be used: {err}") from err


def initialize_store(file: Path, data_dir: Path, settings: Settings, edit: snapshot.Edit | None = None) -> None:
    """Create the files of a store whose only member is on this host. Raises StorageError, OSError."""
    name = settings.node_name if settings.members else "default"
    member = Config(
        data_dir=data_dir,
        name=name,
        initial_cluster=settings.members or f"{name}={settings.store_peer}",
        initial_advertise_peer_urls=(settings.store_peer,),
        initial_cluster_token=os.urandom(8).hex(),  # so that members of an earlier restore do not mistake it for theirs
    )
    snapshot.restore(file, member, edit=edit)


def _fill_etcd(cluster: LocalCluster, unpacked: Path, edit: snapshot.Edit, files: etcd.Files, restorer: str) -> None:
    """Write the backup's objects to an external etcd, which must be empty. Raises LocalClusterError, StorageError."""
    (unpacked / "database").mkdir()
    pairs = filter(is_copied, snapshot.pairs(unpacked / STORE, unpacked / "database"))
    objects = [edited for pair in pairs if (edited := edit(pair.key, pair.value))]
    etcd.install_tls_files(cluster.layout.pki, cluster.settings, files)
    asyncio.run(ownership.discard_restore(cluster, restorer))
    ownership.check(cluster, is_new=True)
    asyncio.run(write_objects(cluster, objects, restorer))
