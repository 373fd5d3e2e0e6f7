"""Ask an etcd cluster how it is, and say in a sentence why it cannot be used."""

import asyncio
import os
import ssl
from urllib.parse import urlsplit

from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings, store_of
from knarr.rpc.tls import TLS
from protos.etcd import rpc_pb2 as pb
from raftstore import errors
from raftstore.client import Client

OLDEST = (3, 4)
"""The first version whose watches tell how far they are, which the API server needs."""
ANSWER_S = 5.0
"""How long a member may take to answer, seconds."""


class NoAnswer(LabError):
    """Etcd cannot be used at the moment; it may be later."""


def client(layout: Layout, settings: Settings, timeout_s: float = ANSWER_S) -> Client:
    """A client that sees the keys of this cluster."""
    urls, tls = store_of(layout, settings)
    return Client(urls, tls, timeout_s, settings.store_prefix.encode())


async def answers(layout: Layout, settings: Settings) -> dict[str, pb.StatusResponse | LabError]:
    """The status of each member of etcd, or its error. Raises LabError if none can be used, or one never will."""
    urls, tls = store_of(layout, settings)
    statuses = dict(zip(urls, await asyncio.gather(*(_status(url, tls) for url in urls)), strict=True))
    failed = [each for each in statuses.values() if isinstance(each, LabError)]
    for each in failed:
        if len(failed) == len(urls) or not isinstance(each, NoAnswer):
            raise each
    for url, status in statuses.items():
        if isinstance(status, pb.StatusResponse) and version_of(status.version) < OLDEST:
            oldest = ".".join(map(str, OLDEST))
            raise LabError(f"{url} is etcd {status.version}, and knarr needs {oldest} or later: upgrade it first")
    return statuses


async def health(layout: Layout, settings: Settings) -> tuple[bool, str]:
    """Whether etcd can be used, and what there is to say about it."""
    try:
        statuses = await answers(layout, settings)
        async with client(layout, settings) as etcd:
            await etcd.range(b"health")  # as etcdctl asks: only a cluster with a leader answers
    except LabError as err:
        return False, str(err)
    except errors.EtcdError as err:
        return False, str(unusable(settings, err))
    versions = sorted({each.version for each in statuses.values() if isinstance(each, pb.StatusResponse)})
    silent = [url for url, each in statuses.items() if isinstance(each, LabError)]
    return True, f"etcd {' and '.join(versions)}{', no answer from ' if silent else ''}{' and '.join(silent)}"


def version_of(text: str) -> tuple[int, ...]:
    """The major and minor version. Pure."""
    return tuple(int(part) for part in text.split(".")[:2] if part.isdecimal())


async def _status(url: str, tls: TLS | None) -> pb.StatusResponse | LabError:
    place = urlsplit(url)
    try:
        context = tls.client_context() if tls is not None else None
        async with asyncio.timeout(ANSWER_S):  # a plain connection first, since its errors say more
            _, writer = await asyncio.open_connection(place.hostname, place.port, ssl=context)
            writer.close()
        async with Client([url], tls, ANSWER_S) as member:
            return await member.status()
    except ssl.SSLCertVerificationError as err:
        return LabError(f"{url} has no certificate of the --store-ca for this name: {err.verify_message}")
    except ssl.SSLError as err:
        return LabError(f"{url} does not speak TLS as expected ({err.reason}): is it http://, or another program's?")
    except TimeoutError:
        return NoAnswer(f"etcd does not answer at {url}: is the address right, and does a firewall let it through?")
    except OSError as err:
        return NoAnswer(f"etcd does not answer at {url}: {os.strerror(err.errno) if err.errno else err}")
    except errors.Unavailable as err:
        if tls is not None:
            return LabError(
                f"{url} refuses the certificate: give --store-certificate and --store-key, signed by the CA that etcd "
                f"has as --trusted-ca-file ({err})"
            )
        return NoAnswer(f"{url} does not answer as etcd does: is it https://, or another program's? ({err})")
    except errors.EtcdError as err:
        return LabError(f"{url} does not answer as etcd does: {err}")


def unusable(settings: Settings, err: errors.EtcdError) -> LabError:
    """The error for an etcd that answers, but does not do what it is asked."""
    if isinstance(err, errors.Unavailable):
        return NoAnswer(
            f"the etcd cluster at {settings.store} has no leader: more than half of its members must run and reach "
            f"each other ({err})"
        )
    return LabError(f"the etcd cluster at {settings.store} cannot be used: {err}")
