"""Checks the health of an external etcd cluster, and explains why it cannot be used."""

import asyncio
import os
import re
import ssl
from urllib.parse import urlsplit

from knarr.concurrency.tasks import gather
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.settings import Settings, store_of
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import errors
from knarr.raftstore.client import Client
from knarr.rpc.tls import TLS

OLDEST = (3, 4)
"""The oldest supported etcd version. The API server needs its watch progress notifications."""
TIMEOUT_S = 5.0
"""How long a member may take to respond, in seconds."""


class EtcdUnavailable(LocalClusterError):
    """etcd is temporarily unavailable."""


def client(cluster: LocalCluster, timeout_s: float = TIMEOUT_S) -> Client:
    """Return an etcd client that uses this cluster's key prefix."""
    urls, tls = store_of(cluster.layout, cluster.settings)
    return Client(urls, tls, timeout_s, cluster.settings.store_prefix.encode())


async def member_statuses(cluster: LocalCluster) -> dict[str, pb.StatusResponse | LocalClusterError]:
    """Query all etcd members, and return each member's status or error by URL.

    Raises LocalClusterError if all members fail, or if any member is misconfigured or too old.
    """
    urls, tls = store_of(cluster.layout, cluster.settings)
    statuses = dict(zip(urls, await gather([_status(url, tls) for url in urls]), strict=True))
    failed = [status for status in statuses.values() if isinstance(status, LocalClusterError)]
    for error in failed:
        if len(failed) == len(urls) or not isinstance(error, EtcdUnavailable):
            raise error
    for url, status in statuses.items():
        if isinstance(status, pb.StatusResponse) and version_of(status.version) < OLDEST:
            oldest = ".".join(map(str, OLDEST))
            raise LocalClusterError(
                f"{url} is etcd {status.version}, and knarr needs {oldest} or later: upgrade it first"
            )
    return statuses


async def health(cluster: LocalCluster) -> tuple[bool, str]:
    """Return whether etcd is usable, and a message with its version or the error."""
    try:
        statuses = await member_statuses(cluster)
        async with client(cluster) as etcd:
            await etcd.range(b"health")  # as in etcdctl: only a cluster with a leader responds
    except LocalClusterError as err:
        return False, str(err)
    except errors.EtcdError as err:
        return False, str(to_user_error(cluster.settings, err))
    versions = sorted({status.version for status in statuses.values() if isinstance(status, pb.StatusResponse)})
    unreachable = [url for url, status in statuses.items() if isinstance(status, LocalClusterError)]
    return (
        True,
        f"etcd {' and '.join(versions)}{', no response from ' if unreachable else ''}{' and '.join(unreachable)}",
    )


async def reports_watch_progress(cluster: LocalCluster) -> bool:
    """Return whether all responding etcd members are new enough for kube-apiserver's watch progress requests.

    Raises LocalClusterError.
    """
    statuses = [status for status in (await member_statuses(cluster)).values() if isinstance(status, pb.StatusResponse)]
    versions = [tuple(map(int, re.findall(r"\d+", status.version)[:3])) for status in statuses]
    return all(version >= (3, 5, 13) or (3, 4, 31) <= version < (3, 5) for version in versions)


def version_of(text: str) -> tuple[int, ...]:
    """The major and minor version."""
    return tuple(int(part) for part in text.split(".")[:2] if part.isdecimal())


async def _status(url: str, tls: TLS | None) -> pb.StatusResponse | LocalClusterError:
    parts = urlsplit(url)
    try:
        context = tls.client_context() if tls is not None else None
        async with asyncio.timeout(TIMEOUT_S):  # a plain connection first, because its errors are more specific
            _, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
            writer.close()
        async with Client([url], tls, TIMEOUT_S) as member:
            return await member.status()
    except ssl.SSLCertVerificationError as err:
        return LocalClusterError(
            f"{url} has no certificate for this name that is signed by --store-ca: {err.verify_message}"
        )
    except ssl.SSLError as err:
        return LocalClusterError(
            f"{url} does not speak TLS as expected ({err.reason}): is it http://, or another program?"
        )
    except TimeoutError:
        return EtcdUnavailable(f"etcd does not respond at {url}: check the address, and that no firewall blocks it")
    except OSError as err:
        return EtcdUnavailable(f"etcd does not respond at {url}: {os.strerror(err.errno) if err.errno else err}")
    except errors.Unavailable as err:
        if tls is not None:
            return LocalClusterError(
                f"{url} refuses the certificate: specify --store-certificate and --store-key, signed by the CA that "
                f"etcd has as --trusted-ca-file ({err})"
            )
        return EtcdUnavailable(f"{url} does not respond like etcd: is it https://, or another program? ({err})")
    except errors.EtcdError as err:
        return LocalClusterError(f"{url} does not respond like etcd: {err}")


def to_user_error(settings: Settings, err: errors.EtcdError) -> LocalClusterError:
    """Convert a failed etcd request into an error for the user."""
    if isinstance(err, errors.Unavailable):
        return EtcdUnavailable(
            f"the etcd cluster at {settings.store} has no leader: more than half of its members must run and reach "
            f"each other ({err})"
        )
    return LocalClusterError(f"the etcd cluster at {settings.store} cannot be used: {err}")
