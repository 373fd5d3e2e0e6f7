"""``ctl store snapshot``: saves, checks and restores snapshots of the store."""

import asyncio
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.backup.scratch import NEW, content_of, partial_directory, recover, scratch_for
from knarr.storage import full_disk
from knarr.storage.files import sync_directory
lazy from knarr.raftstore.client import Client, errors
lazy from knarr.raftstore.config import Config, split_urls
lazy from knarr.raftstore.errors import StorageError
lazy from knarr.raftstore.snapshot import restore as restore_snapshot
lazy from knarr.raftstore.snapshot import status as read_status

if TYPE_CHECKING:
    from knarr.rpc.tls import TLS


@cli.command()
@survive_hangup()
def save(context: Context, file: Path = cli.argument(type=cli.PATH)) -> None:
    """Write a snapshot of the running store to FILE."""
    with partial_file(file, file) as partial:
        size = asyncio.run(save_to(*context.store(), partial))
    cli.inform(f"saved {size} bytes to {file}")


@contextmanager
def partial_file(file: Path, name: Path) -> Iterator[Path]:
    """Yield a temporary path that is renamed to ``file`` if the block succeeds.

    Raises CtlError. Error messages show the path ``name`` instead of ``file``.
    """
    if file.exists() and not file.is_file():  # do not replace /dev/null and the like
        raise CtlError(f"cannot write {name}: it is not a regular file")
    try:
        with full_disk.writing_to(file), scratch_for(file) as scratch:
            yield scratch / NEW
            (scratch / NEW).rename(file)
        sync_directory(file.parent)
    except OSError as err:
        raise CtlError(f"cannot write {name}: {err.strerror or err}") from err


async def save_to(endpoints: Sequence[str], tls: TLS | None, file: Path) -> int:
    """Write a snapshot of the running store, and return its size. Raises CtlError, OSError."""
    try:
        async with Client(endpoints, tls=tls) as client:
            with file.open("wb") as target:
                os.chmod(target.fileno(), 0o600)  # it contains all secrets  # noqa: PTH101
                async with aclosing(client.snapshot()) as pieces:
                    async for piece in pieces:
                        target.write(piece)
                target.flush()
                os.fsync(target.fileno())
                return target.tell()
    except errors.EtcdError as err:
        raise CtlError(str(err)) from err


@cli.command()
def status(context: Context, file: Path = cli.argument(type=cli.PATH)) -> None:
    """Check FILE and show what is in it."""
    try:
        with tempfile.TemporaryDirectory(dir=file.absolute().parent) as scratch:
            summary = read_status(file, Path(scratch))
    except (StorageError, OSError) as err:
        raise CtlError(str(err)) from err
    row = (f"{summary.hash:08x}", str(summary.revision), str(summary.keys), f"{summary.size_bytes / (1 << 20):.1f}Mi")
    cli.echo(render(("HASH", "REVISION", "VERSIONS", "SIZE"), [row]), nl=False)


@cli.command()
@survive_hangup()
def restore(
    context: Context,
    file: Path = cli.argument(type=cli.PATH),
    data_dir: Path = cli.option("--data-dir", type=cli.PATH, required=True, help="The new member's directory."),
    name: str = cli.option("--name", default="default", show_default=True, help="The new member's name."),
    initial_cluster: str = cli.option(
        "--initial-cluster", default="", help="NAME=PEER_URL of every member of the new cluster."
    ),
    initial_cluster_token: str = cli.option(
        "--initial-cluster-token",
        default="etcd-cluster",
        show_default=True,
        help="Distinguishes this cluster from others.",
    ),
    initial_advertise_peer_urls: str = cli.option(
        "--initial-advertise-peer-urls",
        default="http://127.0.0.1:2380",
        show_default=True,
        help="The member's peer URLs.",
    ),
    bump_revision: int = cli.option(
        "--bump-revision",
        type=cli.at_least(0),
        default=1_000_000_000,
        show_default=True,
        metavar="N",
        help="Advance the revision by N and mark all earlier revisions as compacted, so that clients discard their "
        "cached data. 0 leaves the revisions unchanged.",
    ),
    skip_hash_check: bool = cli.option(
        "--skip-hash-check", help="Accept a FILE without a checksum, such as a plain copy of a database."
    ),
) -> None:
    """Create a new store from FILE. Give every member of a new cluster the same FILE and flags."""
    peer_urls = split_urls(initial_advertise_peer_urls)
    config = Config(
        data_dir=data_dir,
        name=name,
        initial_cluster=initial_cluster,
        initial_cluster_token=initial_cluster_token,
        initial_advertise_peer_urls=peer_urls,
        listen_peer_urls=peer_urls,
    )
    try:
        recover(data_dir)
        if content_of(data_dir):
            raise CtlError(f"{data_dir} is not empty: restore into a new directory")
        with partial_directory(data_dir) as partial:
            revision = restore_snapshot(file, replace(config, data_dir=partial), bump_revision, not skip_hash_check)
    except (ValueError, StorageError, OSError) as err:
        raise CtlError(str(err)) from err
    cli.inform(f"restored to {data_dir}, at revision {revision}")


snapshot = cli.Group(
    "Save and restore the contents of the store.", {command.name: command for command in (save, status, restore)}
)
