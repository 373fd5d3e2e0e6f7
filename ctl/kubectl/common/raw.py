"""``--raw``: sends a request to Kubernetes' HTTP API, and prints the unchanged response."""

import sys
from collections.abc import Sequence
from contextlib import aclosing

from knarr.control.client.http.blocking_transport import BlockingTransport
from knarr.control.client.http.login import Login
from knarr.control.client.http.messages import Call
from knarr.ctl.client.config import configured_target
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.text_files import read_stdin
from knarr.ctl.lib.errors import CtlError
from knarr.rpc.blocking_client import run_blocking
from knarr.storage.user_files import read_file


def send_raw(context: Context, method: str, path: str, files: Sequence[str]) -> None:
    """Send a request to ``path`` with an optional file as its body, and print the response."""
    if len(files) > 1 or any("://" in name for name in files):
        raise CtlError("--raw can only use a single local file or stdin")
    body = b"".join(read_stdin() if name == "-" else read_file(name) for name in files)
    print_raw(context, path, method, body)


def print_raw(context: Context, path: str, method: str = "GET", body: bytes = b"") -> None:
    """Print the response to a request for ``path``. Raises ApiError, and CtlError if there is no HTTP API."""
    if not path.startswith("/"):
        raise CtlError(f'--raw must be a valid URL path: "{path}" does not begin with /')
    call = Call(method, path, body=body, accept="*/*", metadata=context.target().act_as.headers())
    run_blocking(_print(BlockingTransport(http_login(context)), call))


async def _print(transport: BlockingTransport, call: Call) -> None:
    body = transport.stream(call, None)
    try:
        async with aclosing(body.chunks()) as chunks:
            async for chunk in chunks:  # a watch does not end
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()
    finally:
        body.cancel()


def http_login(context: Context) -> Login:
    """The address of the HTTP API, with the credentials that other commands use. Raises CtlError."""
    target = context.target()
    if target.login is not None:
        return target.login
    login = context.http_login()
    if login is None and context.is_own_cluster():
        raise CtlError("Kubernetes' HTTP API is not served: 'ctl down' and 'ctl up --rest' start it")
    if login is None or target.server not in (configured_target(context).server, login.server.removeprefix("https://")):
        raise CtlError(
            f"{target.server} is for gRPC: this needs the config of Kubernetes' HTTP API, the file kubeconfig"
        )
    return login
