"""``ctl logs``: its flags, and the log of one container. ``ctl.verbs.logs`` does all else."""

from __future__ import annotations

from ctl.connecting.access import has_more_servers
from ctl.console.writing import write_all
from ctl.parsing import cli
from ctl.quick.server import NotDone, in_general, server_of, uses_only

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ctl.connecting.context import Context

STDOUT = 1
FAST_OPTIONS = ("container", "follow", "previous", "timestamps", "tail", "limit_bytes")
"""The options that the fast path implements."""


@cli.command()
@cli.argument("words", nargs=-1, metavar="[POD|TYPE/NAME] [CONTAINER]")
@cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector of the pods.")
@cli.option("-c", "--container", default="", help="Container name; default the pod's default or first container.")
@cli.option("--all-containers", is_flag=True, help="Print the logs of all containers.")
@cli.option("-f", "--follow", is_flag=True, help="Follow the log.")
@cli.option("-p", "--previous", is_flag=True, help="Print the log of the previous instance.")
@cli.option("--timestamps", is_flag=True, help="Show the time of each line.")
@cli.option("--tail", type=int, default=-1, metavar="N", help="Only the last N lines.")
@cli.option("--since", default="", metavar="DURATION", help="Only lines newer than this duration, such as 5m.")
@cli.option("--since-time", default="", metavar="RFC3339", help="Only lines after this time (RFC 3339).")
@cli.option("--limit-bytes", type=int, default=0, metavar="N", help="Stop after N bytes.")
@cli.option("--prefix", is_flag=True, help="Prefix each line with pod and container.")
@cli.option("--all-pods", is_flag=True, help="Print the logs of all pods of TYPE/NAME, with --prefix.")
@cli.option("--ignore-errors", is_flag=True, help="Go on with the other containers if one has no log.")
@cli.option("--max-log-requests", "most", type=int, metavar="N", help="With -f: refuse to follow more containers.")
@cli.Ignored("--insecure-skip-tls-verify-backend", is_flag=True)
def logs(context: Context, **values: Any) -> None:
    """Print a container's log: 'ctl logs POD', 'ctl logs -f rc/kubia', 'ctl logs -l run=kubia --prefix'."""
    if not _print(context, values):
        in_general(context, "logs", values)


def _print(context: Context, values: dict[str, Any]) -> bool:
    """Print the log of a container of a pod. False if something else is named, or the server refuses."""
    words = values["words"]
    if len(words) not in ((1,) if values["container"] else (1, 2)) or not uses_only(FAST_OPTIONS, logs, values):
        return False
    if values["follow"] and has_more_servers(context):  # the general form goes on when this server is lost
        return False
    kind, slash, name = words[0].rpartition("/")
    if slash and kind not in ("pod", "pods", "po"):
        return False
    server = server_of(context, "stream")
    if server is None:
        return False
    pb = server.messages
    request = pb.LogRequest(
        target=pb.ContainerRef(
            namespace=server.namespace, pod=name, container=values["container"] or (words[1] if words[1:] else "")
        ),
        follow=values["follow"],
        previous=values["previous"],
        timestamps=values["timestamps"],
        tail_lines=values["tail"] if values["tail"] >= 0 else None,
        limit_bytes=values["limit_bytes"],
    )
    chunks = server.stream("Log", request, "LogChunk")
    try:
        if values["follow"]:
            for each in chunks:
                write_all(STDOUT, each.data)
        else:  # a slow reader, such as a pager, could otherwise exceed the server's timeout
            write_all(STDOUT, b"".join([each.data for each in chunks]))
    except NotDone:
        return False
    return True
