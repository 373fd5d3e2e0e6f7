"""``--raw``: sends a request to Kubernetes' HTTP API, and prints the unchanged response."""

import sys
from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

from control.client.config import read_target
from control.client.http.blocking_transport import BlockingTransport
from control.client.http.login import Login
from control.client.http.messages import Call
from ctl.client.config import configured_target
from ctl.client.context import Context
from ctl.lib.console.text_files import read_stdin
from ctl.lib.errors import CtlError
from knarr.rpc.blocking_client import run_blocking
from knarr.user_files import read_file

if TYPE_CHECKING:
    from control.client.config import Target


def send_raw(context: Context, method: str, path: str, files: Sequence[str]) -> None:
    """Send a file (``-`` is stdin), if there is one, to ``path``, and print the response. Raises as ``print_raw``."""
    if len(files) > 1 or any("://" in name for name in files):
        raise CtlError("--raw can only use a single local file or stdin")
    body = b"".join(read_stdin() if name == "-" else read_file(name) for name in files)
    print_raw(context, path, method, body)


def print_raw(context: Context, path: str, method: str = "GET", body: bytes = b"") -> None:
    """Print the response to a request for ``path``. Raises ApiError, and CtlError if there is no HTTP API."""
    if not path.startswith("/"):
        raise CtlError(f'--raw must be a valid URL path: "{path}" does not begin with /')
    call = Call(method, path, body=body, accept="*/*", metadata=context.target().act_as.headers())
    run_blocking(_print(BlockingTransport(_login(context)), call))


async def _print(transport: BlockingTransport, call: Call) -> None:
    body = transport.stream(call, None)
    try:
        async with aclosing(body.chunks()) as chunks:
            async for chunk in chunks:  # a watch does not end
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()
    finally:
        body.cancel()


def _login(context: Context) -> Login:
    """The address of the HTTP API, from kubectl's config, and the credentials for it. Raises CtlError."""
    path = context.config or context.layout.kubeconfig
    with suppress(OSError, ValueError):  # the cluster's own config has only the gRPC address
        if login := _http_login(configured_target(context)):
            return login
    try:
        login = _http_login(read_target(path, context.context_name))
    except FileNotFoundError:
        raise CtlError("Kubernetes' HTTP API is not served: 'ctl down' and 'ctl up --rest' start it") from None
    if login is None:
        raise CtlError(f"{path} is for gRPC: --raw needs the config of Kubernetes' HTTP API, the file kubeconfig")
    return login


def _http_login(target: "Target") -> Login | None:
    if target.http and target.tls:
        return Login(target.http, ca=target.tls.ca, cert=target.tls.cert, key=target.tls.key)
    return target.login
