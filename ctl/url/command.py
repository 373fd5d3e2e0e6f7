"""``ctl url``: wait until an object is reachable from this shell, and print its URL."""

from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import container_urls, find_type, object_urls
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.rpc.blocking_client import run_blocking


@cli.command()
def url(
    context: Context,
    words: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="[TYPE/]NAME"),
    every: bool = cli.option("--all", help="Print the URLs of all listeners, hostnames, paths and ports."),
    https: bool = cli.option("--https", help="Print the HTTPS URL that 'ctl dev' has given the service NAME."),
    timeout: str = cli.option(
        "--timeout", default="15s", metavar="TIME", help="How long to wait until the URL works; default 15s."
    ),
) -> None:
    """Print a URL that works from this shell: 'ctl url httproute/shop', 'ctl url service/web', 'ctl url container/db'.

    TYPE is httproute, grpcroute, gateway, ingress, service or container; without one, NAME is a Service, or else an
    Ingress, or else a container. The command waits until the address accepts a connection and the backends have ready
    pods. If requests need a hostname or a header, it prints a complete curl command on stderr. It prefers an address
    on 127.0.0.1. Without root, and under Lima and WSL, it opens a port there for a ClusterIP Service, which stays open
    after the command exits.
    """
    timeout_s = parse_duration(timeout)
    if https:
        from knarr.ctl.url.dev_names import https_urls

        subject = "/".join(words)
        secure_urls = run_blocking(https_urls(context, subject, every, timeout_s))
        return cli.echo("\n".join(secure_urls))
    if len(words) == 1 and "/" not in words[0]:
        words = [run_blocking(find_type(context, words[0])), words[0]]
    kind, _, name = "/".join(words).partition("/")
    if kind in ("container", "containers") and name:
        urls = run_blocking(container_urls(context, name, every, timeout_s))
    else:
        urls = run_blocking(object_urls(context, words, every, timeout_s))
    for text in dict.fromkeys(map(str, urls)):
        cli.echo(text)
    for note in dict.fromkeys(note for item in urls for note in item.notes()):
        cli.echo(note, err=True)
    return None
