"""``ctl logs``: its flags, and the fast path for the log of one container. See ``kubectl.containers.logs``."""

from knarr.ctl.client.fast_config import has_more_servers
from knarr.ctl.kubectl.fastpath.client import FallbackNeeded, fallback, server_of, uses_only
from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context

STDOUT = 1
FAST_OPTIONS = ("container", "follow", "previous", "timestamps", "tail", "limit_bytes")
"""The options that the fast path implements."""


@cli.command()
@cli.argument("words", nargs=-1, metavar="[POD|TYPE/NAME] [CONTAINER]")
@cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector of the pods.")
@cli.option("-c", "--container", default="", help="Container name. Defaults to the pod's default or first container.")
@cli.option("--all-containers", is_flag=True, help="Print the logs of all containers.")
@cli.option("-f", "--follow", is_flag=True, help="Follow the log.")
@cli.option("-p", "--previous", is_flag=True, help="Print the log of the previous instance.")
@cli.option("--timestamps", is_flag=True, help="Show the time of each line.")
@cli.option(
    "--tail",
    type=int,
    default=cli.DefaultInt(-1),
    metavar="N",
    help="Show only the last N lines, or all lines for -1. With -l, the default is 10.",
)
@cli.option("--since", default="", metavar="DURATION", help="Show only lines newer than this duration, such as 5m.")
@cli.option("--since-time", default="", metavar="RFC3339", help="Show only lines after this time (RFC 3339).")
@cli.option("--limit-bytes", type=int, default=0, metavar="N", help="Stop after N bytes.")
@cli.option("--prefix", is_flag=True, help="Prefix each line with pod and container.")
@cli.option("--all-pods", is_flag=True, help="Print the logs of all pods of TYPE/NAME, with --prefix.")
@cli.option("--ignore-errors", is_flag=True, help="Continue with the other containers if one has no log.")
@cli.option("--max-log-requests", "limit", type=int, metavar="N", help="With -f: maximum number of logs to follow.")
@cli.Ignored("--insecure-skip-tls-verify-backend", is_flag=True)
def logs(context: Context, **values: Any) -> None:
    """Print a container's log: 'ctl logs POD', 'ctl logs -f rc/kubia', 'ctl logs -l run=kubia --prefix'."""
    if not _try_fast_path(context, values):
        fallback(context, "knarr.ctl.kubectl.containers.logs", values)


def _try_fast_path(context: Context, values: dict[str, Any]) -> bool:
    """Print a pod's log using the minimal client. Return False if the full client is needed."""
    words = values["words"]
    if len(words) not in ((1,) if values["container"] else (1, 2)) or not uses_only(FAST_OPTIONS, logs, values):
        return False
    if values["follow"] and has_more_servers(context):  # the full path fails over if this server goes down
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
            for chunk in chunks:
                write_all(STDOUT, chunk.data)
        else:  # a slow reader, such as a pager, could otherwise exceed the server's timeout
            write_all(STDOUT, b"".join([chunk.data for chunk in chunks]))
    except FallbackNeeded:
        return False
    return True
