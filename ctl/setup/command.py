"""``ctl setup``: the one step after which scripts that call docker, kubectl, kind or minikube run unchanged."""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.cluster_hints import HELM_HINT
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.lib.real_programs import NAMES, find_real
from knarr.ctl.local.host import sandbox_proxy
from knarr.ctl.local.host.runtime import ensure_runtime
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.setup import clients, programs
from knarr.ctl.setup.record import Entry, Record, locked_record


@cli.command()
def setup(
    context: Context,
    directory: Path | None = cli.option(
        "--dir", type=cli.PATH, metavar="DIR", help="Where to put the commands; default: the directory of ctl."
    ),
    share_proxy: bool | None = cli.option(
        "--share-proxy/--no-share-proxy",
        default=None,
        help="Give builds, containers and pods this shell's proxy and CA; default: if it has any.",
    ),
    undo: bool = cli.option("--undo", help="Remove what 'ctl setup' has added. Images and volumes stay."),
) -> None:
    """Provide the commands docker, docker-compose, kubectl, kind and minikube, and start the engine.

    Programs that are already installed are kept, and one that you install later takes over. If Docker's daemon is not
    installed, Docker's own client and its libraries find knarr's engine too. You can repeat this command.
    """
    layout = context.layout
    directory = directory.absolute() if directory else programs.default_directory()
    if undo:
        refuse_with("--undo", {"--share-proxy": share_proxy is not None})
    with locked_record() as record:
        for sentence in _undo(record, layout, directory) if undo else _install(record, layout, directory, share_proxy):
            cli.inform(sentence)
    programs.refresh_shims(directory)


def _install(record: Record, layout: Layout, directory: Path, share_proxy: bool | None) -> Iterator[str]:
    socket = str(layout.engine_socket.absolute())
    rival = clients.other_engine(record, socket)
    for entry in reversed([entry for entry in record.entries if entry.kind not in ("script", "directory")]):
        if rival or entry.socket not in ("", socket):  # the host has changed since the last time
            yield from _remove(record, entry)
    # A docker-compose of knarr would not see the containers of a docker that uses another engine.
    has_docker = bool(rival and find_real("docker"))
    names = [name for name in NAMES if not (has_docker and name == "docker-compose")]
    yield from programs.provide(record, names, directory, None if layout.is_default else layout.state_dir)
    if rival:
        yield f"Docker's own client and its libraries are not pointed at knarr, because {rival}."
    else:
        yield from clients.point(record, socket)
    yield from sandbox_proxy.configure(layout, share_proxy)
    if not shutil.which("helm"):
        yield f"knarr does not include helm. If you need it, {HELM_HINT}."
    if not rival:  # unlike the docker command, a library cannot start the engine
        try:
            ensure_runtime(layout)
        except (CtlError, Failure) as err:
            cause = "" if isinstance(err, Failure) else f": {err}"  # another process has printed it
            raise CtlError(f"the commands are in place, but the engine does not start{cause}") from err
    yield "To remove all this, run: ctl setup --undo"


def _undo(record: Record, layout: Layout, directory: Path) -> Iterator[str]:
    for name in NAMES:  # the scripts prove who wrote them, even if the record has stayed in another home directory
        if programs.is_own_script(directory / name):
            record.add(Entry("script", str(directory / name)))
    sentences = [sentence for entry in record.entries[::-1] for sentence in _remove(record, entry)]
    yield from [*sentences, *sandbox_proxy.forget(layout)] or ["There is nothing to undo."]


def _remove(record: Record, entry: Entry) -> Iterator[str]:
    path = Path(entry.path)
    if entry.kind == "directory":
        with suppress(OSError):  # it holds other files by now
            path.rmdir()
    elif entry.kind == "script":
        if programs.is_own_script(path):
            path.unlink()
            yield f"Removed {path}."
    elif sentence := clients.withdraw(entry):
        yield sentence
    record.drop(entry)
