"""``ctl url``: wait until an object is reachable from this shell, and print its URL."""

from collections.abc import Sequence
from contextlib import suppress

from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import container_urls, find_type, object_urls
from knarr.ctl.client.urls.model import Url
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.ctl.url.compose_services import compose_urls
lazy from knarr.ctl.url.dev_names import https_urls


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
    Ingress, or else a container. A service of a Compose project counts as a Service. The command waits until the
    address accepts a connection and the backends have ready pods. If requests need a hostname or a header, it prints a
    complete curl command on stderr. It prefers an address on 127.0.0.1. Without root, and under Lima and WSL, it opens
    a port there for a ClusterIP Service, which stays open after the command exits.
    """
    timeout_s = parse_duration(timeout)
    if https:
        subject = "/".join(words)
        secure_urls = run_blocking(https_urls(context, subject, every, timeout_s))
        return cli.echo("\n".join(secure_urls))
    urls = _compose_urls(context, words, every, timeout_s) or _other_urls(context, words, every, timeout_s)
    for text in dict.fromkeys(map(str, urls)):
        cli.echo(text)
    for note in dict.fromkeys(note for item in urls for note in item.notes()):
        cli.echo(note, err=True)
    return None


def _compose_urls(context: Context, words: Sequence[str], every: bool, timeout_s: float) -> list[Url]:
    kind, _, name = "/".join(words).rpartition("/")
    # Without this check for containers, the lookup would start an engine that is not in use.
    if kind not in ("", "service", "services", "svc") or not _has_containers(context):
        return []
    return run_blocking(compose_urls(context, name, every, timeout_s))


def _has_containers(context: Context) -> bool:
    with suppress(OSError):
        return any(context.layout.containers.iterdir())
    return False


def _other_urls(context: Context, words: Sequence[str], every: bool, timeout_s: float) -> list[Url]:
    if len(words) == 1 and "/" not in words[0]:
        words = [run_blocking(find_type(context, words[0])), words[0]]
    kind, _, name = "/".join(words).partition("/")
    if kind in ("container", "containers") and name:
        return run_blocking(container_urls(context, name, every, timeout_s))
    return run_blocking(object_urls(context, words, every, timeout_s))
