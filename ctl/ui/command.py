"""``ctl ui``: opens the cluster's web UI in the browser, signed in as the user of this command."""

import os
from collections.abc import Mapping
from urllib.parse import urlencode, urlsplit
lazy import asyncio
lazy import subprocess
lazy import webbrowser

from knarr.containers.engine_access import key_file, proof_of
from knarr.control.client import Client
from knarr.ctl.client.advice import pinned_flags
from knarr.ctl.client.command import all_namespaces, cluster_command, run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.local_cluster import local_state_dir
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.port_forwarder.start import forwarded_ports, is_forwarded
from knarr.ctl.local.state.layout import Layout
from knarr.installation.portable import LINUX, boot_id
from knarr.linux.host_access import is_localhost_exported
from knarr.protos.knarr.cluster_pb2 import OpenPageResponse
lazy from knarr.ctl.ui.live import show
lazy from knarr.ctl.ui.relay import serving

POWERSHELL_S = 20


@cluster_command()
@all_namespaces
async def ui(
    context: Context,
    client: Client,
    all_namespaces: bool,
    text: bool = cli.option("--text", help="Show the cluster in the terminal instead, until you press q."),
    no_browser: bool = cli.option("--no-browser", help="Only print the address."),
) -> None:
    """Open the cluster's web UI in the browser: nodes and their pods, services, logs, terminals, and why a pod waits.

    You are signed in as yourself, and the web UI has your permissions. It shows all namespaces unless -n names one.
    If you may open the Docker engine's socket, it also shows containers and Compose projects.
    Kubernetes' own API server has no web UI, so there this command serves it until Ctrl-C.
    """
    namespace = "" if all_namespaces else context.namespace or ""
    layout = Layout(state_dir) if (state_dir := local_state_dir(context)) else None
    if text:
        return run_in_loop(context, lambda client: show(client, namespace, lambda: _published_addresses(layout)))
    flags, host_flags = pinned_flags(context)
    settings = {"namespace": namespace, "flags": flags, "hostFlags": host_flags}
    opens = LINUX and not no_browser and has_desktop(os.environ, os.geteuid())
    if client.is_http:
        return run_in_loop(context, lambda _: _serve(context, layout, settings, opens))
    response = await client.open_page()
    own_response = None
    if response.boot_id == boot_id():
        endpoint = urlsplit(response.address).netloc
        is_rootless = context.layout.rootless.exists() and is_forwarded(context.layout.logs, endpoint)
        if opens:  # inside a rootless cluster, the user who started it has the UID 0
            own_response = await client.open_page(0 if is_rootless else os.geteuid())
    return _show_link(context, response, own_response, layout, settings)


async def _serve(context: Context, layout: Layout | None, settings: Mapping[str, str], opens: bool) -> None:
    async with serving(context, layout) as invite:

        async def open_page(owner: int | None) -> OpenPageResponse:
            address, secret = await invite(owner)
            return OpenPageResponse(address=address, secret=secret, boot_id=boot_id(), machine=os.uname().nodename)

        response = await open_page(None)
        own_response = await open_page(os.geteuid()) if opens else None
        await asyncio.to_thread(_show_link, context, response, own_response, layout, settings)  # a browser may block
        print("This command serves the web UI until you press Ctrl-C.", flush=True)
        await asyncio.Event().wait()


def _show_link(
    context: Context,
    response: OpenPageResponse,
    own_response: OpenPageResponse | None,
    layout: Layout | None,
    settings: Mapping[str, str],
) -> None:
    """Print the link that signs a browser in to the web UI. If ``own_response`` is given, also open a browser.

    Other users can see the command line of the opened browser, so it gets the link from ``own_response``, which works
    only for the current user. The printed link comes from ``response`` and works for any user, because a browser
    outside a virtual machine connects as a different user. Under WSL, the printed link is also the one that is opened.
    """
    is_local = response.boot_id == boot_id()
    is_own_session = is_local and not context.target().act_as.name  # a link for --as may be meant for someone else

    def link_of(page: OpenPageResponse) -> str:
        proof = engine_proof(layout, page.secret) if layout and is_own_session else ""
        options = urlencode({name: value for name, value in {"engine": proof, **settings}.items() if value})
        return f"{page.address}#{page.secret}{options and f'&{options}'}"

    port = urlsplit(response.address).port
    tunnel = f"ssh -L {port}:127.0.0.1:{port} {response.machine}"
    if not is_local:
        cli.echo(f"The web UI is on another host. Unless its ports are forwarded here, first run: {tunnel}", err=True)
    link = link_of(response)
    cli.echo(link)
    if own_response and (_open_in_windows(link) if "WSL_DISTRO_NAME" in os.environ else _open(link_of(own_response))):
        cli.inform("Opened in your browser. For another browser, run this command again.")
    else:
        cli.inform("Open the link within a minute; it works only once.")
    # Lima's shell uses SSH too, but needs no tunnel.
    if is_local and "SSH_CONNECTION" in os.environ and not is_localhost_exported():
        cli.inform(f"From another host, first run there: {tunnel}")


def engine_proof(layout: Layout, secret: str) -> str:
    """Return a token that proves to the web UI that this user may access the Docker engine, or "" without access."""
    try:
        return proof_of(key_file(layout.engine_socket).read_bytes(), secret)
    except OSError:
        return ""


def _published_addresses(layout: Layout | None) -> dict[str, str]:
    """Map each forwarded ``ADDRESS:PORT`` of a rootless cluster to its address on the host."""
    ports = forwarded_ports(layout.logs) if layout and forwarder_report_dir(layout.state_dir) else []
    ports.sort(key=lambda port: not port["machine"].startswith("127.0.0.1:"))  # load balancers compete for localhost
    return {port["cluster"]: port["machine"] for port in ports if not port["problem"]}


def has_desktop(environment: Mapping[str, str], user: int) -> bool:
    """Return whether a browser can open a window. This is false for root, because browsers refuse to run as root."""
    return user != 0 and any(name in environment for name in ("DISPLAY", "WAYLAND_DISPLAY", "WSL_DISTRO_NAME"))


def _open_in_windows(address: str) -> bool:
    """From WSL, open ``address`` in the default Windows browser, and return whether that succeeded.

    The address is passed to PowerShell on standard input, because other users could see a command line.
    """
    command = ["powershell.exe", "-NoProfile", "-NonInteractive", "-Command", "Start-Process ([Console]::ReadLine())"]
    try:
        subprocess.run(command, input=f"{address}\n".encode(), capture_output=True, timeout=POWERSHELL_S, check=True)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def _open(address: str) -> bool:
    try:
        return webbrowser.open(address)
    except webbrowser.Error, OSError:
        return False
