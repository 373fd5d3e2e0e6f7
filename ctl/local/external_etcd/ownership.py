"""Records which cluster owns the objects in an external etcd cluster.

An owner key next to the objects holds the hash of that cluster's CA, so that no cluster adopts or overwrites the
objects of another.
"""

import asyncio
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from knarr.control.api.security.jointokens import hash_of_ca
from knarr.ctl.local.external_etcd.connection import client, member_statuses, to_user_error
from knarr.ctl.local.external_etcd.flags import NO_FILES, Files, install_tls_files
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import ETCD, ETCD_CA, Layout
from knarr.ctl.local.state.settings import Settings
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import errors
from knarr.raftstore.client import Client, op_delete, op_put, op_range, prefix_end

ROOT = b"/registry/"
"""The prefix of all objects, as in Kubernetes. It follows the prefix that the user chose."""
INTERNAL_PREFIX = ROOT + b"."
"""The prefix of the API servers' bookkeeping keys, which are not copied to other stores."""
OWNER_KEY = INTERNAL_PREFIX + b"cluster"
"""The etcd key that records which cluster owns the data. Its value is the CA's hash and the first node's name."""
RESTORER_KEY = INTERNAL_PREFIX + b"restorer"
"""The etcd key that records which host and state directory restored the data.

The key is deleted when the cluster first starts. Until then, repeating the same restore may overwrite the data.
"""
WAIT_S, RETRY_S = 300.0, 1.0
"""How long a cluster that starts at boot waits for etcd, in seconds."""


def check(cluster: LocalCluster, files: Files = NO_FILES, is_new: bool = False) -> None:
    """Check that etcd is usable and holds no other cluster's data. Raises LocalClusterError.

    If ``is_new`` is true, etcd must not hold this cluster's data either.
    """
    with tempfile.TemporaryDirectory() as scratch:
        trial = Layout(Path(scratch))
        trial.pki.mkdir(mode=0o700)
        for name in (f"{ETCD_CA}.crt", f"{ETCD}.crt", f"{ETCD}.key"):
            with suppress(FileNotFoundError):
                shutil.copy(cluster.layout.pki / name, trial.pki / name)
        install_tls_files(trial.pki, cluster.settings, files)
        asyncio.run(
            _check(trial, cluster.settings, "" if is_new else _identity(cluster.layout), cluster.layout.config.exists())
        )


async def _check(trial: Layout, settings: Settings, own: str, was_up: bool) -> None:
    cluster = LocalCluster(trial, settings)
    await member_statuses(cluster)
    async with client(cluster) as etcd:
        try:
            mark = (await etcd.range(OWNER_KEY)).kvs
            count = (await etcd.range(ROOT, prefix_end(ROOT), count_only=True)).count
        except errors.EtcdError as err:
            raise to_user_error(settings, err) from err
    _check_ownership(settings, mark[0].value.decode() if mark else "", count, own, was_up)


def _identity(layout: Layout) -> str:
    """Return the hash of the cluster's CA certificate, or an empty string if there is no CA yet."""
    try:
        return hash_of_ca((layout.pki / "ca.crt").read_bytes())
    except FileNotFoundError:
        return ""


def ownership_conflict(settings: Settings, mark: str, count: int, own: str, was_up: bool) -> str:
    """Return the reason why this cluster must not use the data in etcd, or an empty string if it may.

    ``mark`` is the owner recorded in etcd, and ``count`` is the number of keys there. ``own`` is the hash of this
    cluster's CA. ``was_up`` is true if this cluster has run before.
    """
    prefix = f"{settings.store_prefix}{ROOT.decode()}"
    owner, _, node = mark.partition(" ")
    if owner and owner == own:
        return ""
    if count:
        owner_name = f"another knarr cluster, which was created on {node}" if owner else "another application"
        return (
            f"the etcd cluster at {settings.store} has objects of {owner_name}, below {prefix}: choose another "
            f"--store-prefix, such as /knarr-{settings.node_name}. If they are not needed, "
            f"'{removal_command(settings)}' "
            "removes them"
        )
    if was_up:
        return (
            f"the etcd cluster at {settings.store} has none of this cluster's objects below {prefix}: specify the one "
            "that has them. If they are lost, copy the volumes and backups that you need out of the state directory, "
            "then run 'ctl down --purge', and 'ctl backup restore'"
        )
    return ""


def _check_ownership(settings: Settings, mark: str, count: int, own: str, was_up: bool) -> None:
    if reason := ownership_conflict(settings, mark, count, own, was_up):
        raise LocalClusterError(reason)


def removal_command(settings: Settings) -> str:
    """The command that removes a cluster's objects from etcd."""
    return f"etcdctl --endpoints={settings.store} del --prefix {settings.store_prefix}{ROOT.decode()}"


async def discard_restore(cluster: LocalCluster, restorer: str) -> None:
    """Delete the data of an earlier restore by ``restorer``, if no cluster has used it. Raises LocalClusterError."""
    await member_statuses(cluster)
    is_own = pb.Compare(key=RESTORER_KEY, target=pb.Compare.VALUE, value=os.fsencode(restorer))
    async with client(cluster) as etcd:
        try:
            await etcd.txn([is_own], [op_delete(ROOT, prefix_end(ROOT))])
        except errors.EtcdError as err:
            raise to_user_error(cluster.settings, err) from err


async def claim(cluster: LocalCluster, restorer: str = "") -> None:
    """Record this cluster as the owner of an empty etcd, or verify that it is the owner already.

    Waits for etcd to become available. During a restore, ``restorer`` identifies the host and state directory. Raises
    LocalClusterError.
    """
    own = _identity(cluster.layout)
    was_up = cluster.layout.config.exists()
    deadline = asyncio.get_running_loop().time() + WAIT_S
    async with client(cluster) as etcd:
        while True:
            try:
                return await _claim(etcd, cluster.settings, own, was_up, restorer)
            except errors.Unavailable as err:
                if asyncio.get_running_loop().time() > deadline:
                    raise to_user_error(cluster.settings, err) from err
            except errors.EtcdError as err:
                raise to_user_error(cluster.settings, err) from err
            await asyncio.sleep(RETRY_S)


async def _claim(etcd: Client, settings: Settings, own: str, was_up: bool, restorer: str) -> None:
    if not was_up:
        no_keys = pb.Compare(key=ROOT, range_end=prefix_end(ROOT), target=pb.Compare.CREATE, create_revision=0)
        marks = [op_put(OWNER_KEY, f"{own} {settings.node_name}".encode())]
        marks += [op_put(RESTORER_KEY, os.fsencode(restorer))] if restorer else []
        if (await etcd.txn([no_keys], marks, [op_range(OWNER_KEY)])).succeeded:
            return
    response = await etcd.range(OWNER_KEY)
    count = (await etcd.range(ROOT, prefix_end(ROOT), count_only=True)).count
    _check_ownership(settings, response.kvs[0].value.decode() if response.kvs else "", count, own, was_up)
    if not restorer:
        await etcd.delete_range(RESTORER_KEY)
