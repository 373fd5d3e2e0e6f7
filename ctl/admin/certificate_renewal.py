"""Renews this host's certificates, including the copies in kubeconfig files.

Running components need not be notified, because they check their certificate files when they open a connection.
"""

import asyncio
from collections.abc import Mapping
from functools import cache

from knarr.control.api.security import revocations
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.membership.worker_certificates import renew_worker
from knarr.ctl.local.state import pki
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.kubeadm_files import write_kubeadm_files
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings_file import read_settings
lazy from knarr.control.client import errors
lazy from knarr.protos.k8s.core_v1_pb2 import ConfigMap


def renew_certificates(layout: Layout) -> None:
    """Renew the certificates that expire soon. The caller must lock the state directory. Raises LocalClusterError."""
    settings = read_settings(layout)
    cluster = LocalCluster(layout, settings)
    try:
        if settings.docker_tcp:
            pki.ensure_docker_pki(layout.docker_pki, settings)
        if settings.is_guest or not layout.config.exists():  # without a config, only the runtime has ever run
            return
        if settings.joined:
            renew_worker(cluster)
            return
        pki.check_authorities(layout.pki, settings)
        pki.ensure_pki(layout.pki, settings)
        write_kubeadm_files(cluster)
    except OSError as err:
        raise LocalClusterError(str(err)) from err
    if problems := renew_logins(cluster):
        raise LocalClusterError("; ".join(problems))


def renew_logins(cluster: LocalCluster) -> list[str]:
    """Renew the users' certificates, and update the copies in kubeconfigs. Returns a message for each failure."""
    revoked = cache(lambda: asyncio.run(_read_revocations(cluster)))
    problems = []
    try:
        pki.renew_users(
            cluster.layout.pki, lambda user, valid_from_s: revocations.is_revoked(revoked(), user, valid_from_s)
        )
    except (OSError, errors.ApiError, revocations.MalformedList) as err:
        problems.append(f"the certificates of users are not renewed: {err}")
    return [*problems, *cluster_kubeconfig.update_certificates(cluster.layout)]


async def _read_revocations(cluster: LocalCluster) -> Mapping[str, int]:
    async with client_of(cluster) as client:
        try:
            config_map = await client.get(ConfigMap, revocations.NAME, revocations.NAMESPACE)
        except errors.NotFound:
            return {}
    return revocations.parse(config_map.data[revocations.KEY])
