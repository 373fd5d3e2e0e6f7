"""``ctl ui``: opens the cluster's web UI in the browser, signed in as the user of this command."""

import os
from collections.abc import Mapping
from urllib.parse import urlencode, urlsplit

from knarr.containers.engine_access import key_file, proof_of
from knarr.control.client import Client
from knarr.ctl.client.command import all_namespaces, cluster_command, run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import local_state_dir
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.port_forwarder.start import forwarded_ports, is_forwarded
from knarr.ctl.local.state.layout import Layout
from knarr.installation.portable import LINUX, boot_id
from knarr.protos.knarr.cluster_pb2 import OpenPageResponse


@cluster_command()
@all_namespaces
async def ui(
    context: Context,
    client: Client,
    all_namespaces: bool,
    text: bool = cli.option("--text", help="Show the cluster in the terminal instead, until Ctrl-C."),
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
        from knarr.ctl.ui.live import show

        return run_in_loop(context, lambda client: show(client, namespace, lambda: _published_addresses(layout)))
    # A link on a browser's command line is valid only for this user, whom only Linux's socket table identifies.
    opens = LINUX and not no_browser and has_desktop(os.environ, os.geteuid())
    if client.is_http:
        return run_in_loop(context, lambda _: _serve(context, layout, namespace, opens))
    response = await client.open_page(os.geteuid() if opens else None)
    is_local = response.boot_id == boot_id()
    endpoint = urlsplit(response.address).netloc
    if opens and not is_local:
        response = await client.open_page()  # our UID belongs to another user there
    if is_local and context.layout.rootless.exists() and is_forwarded(context.layout.logs, endpoint) and opens:
        response = await client.open_page(0)  # in a rootless cluster, its user has this UID
    return _show_link(context, response, layout, namespace, opens)


async def _serve(context: Context, layout: Layout | None, namespace: str, opens: bool) -> None:
    import asyncio

    from knarr.ctl.ui.relay import serving

    async with serving(context, layout) as invite:
        address, secret = await invite(os.geteuid() if opens else None)
        response = OpenPageResponse(address=address, secret=secret, boot_id=boot_id(), machine=os.uname().nodename)
        await asyncio.to_thread(_show_link, context, response, layout, namespace, opens)  # a browser may block
        print("This command serves the web UI until you press Ctrl-C.", flush=True)
        await asyncio.Event().wait()


def _show_link(
    context: Context, response: OpenPageResponse, layout: Layout | None, namespace: str, opens: bool
) -> None:
    """Print the link that signs a browser in. With ``opens``, also open it."""
    is_local = response.boot_id == boot_id()
    is_own_session = is_local and not context.target().act_as.name  # a link for --as may be meant for someone else
    proof = engine_proof(layout, response.secret) if layout and is_own_session else ""
    options = urlencode({name: value for name, value in {"engine": proof, "namespace": namespace}.items() if value})
    address = f"{response.address}#{response.secret}{options and f'&{options}'}"
    port = urlsplit(response.address).port
    if not is_local:
        cli.echo(
            f"The web UI is on another host. First run: ssh -L {port}:127.0.0.1:{port} {response.machine}", err=True
        )
    cli.echo(address)
    if is_local and opens and _open(address):
        cli.echo("Opened in your browser. The link works only once; for another browser, run this command again.")
    else:
        cli.echo("Open the link within a minute; it works only once.")
    if is_local and "SSH_CONNECTION" in os.environ:
        cli.echo(f"From another host, first run there: ssh -L {port}:127.0.0.1:{port} {response.machine}")


def engine_proof(layout: Layout, secret: str) -> str:
    """Return a token that proves to the web UI that this user may access the Docker engine, or "" without access."""
    try:
        return proof_of(key_file(layout.engine_socket).read_bytes(), secret)
    except OSError:
        return ""


def _published_addresses(layout: Layout | None) -> dict[str, str]:
    """Map each forwarded ``ADDRESS:PORT`` of a rootless cluster to its address on the host."""
    ports = forwarded_ports(layout.logs) if layout and os.geteuid() != 0 else []
    ports.sort(key=lambda port: not port["machine"].startswith("127.0.0.1:"))  # load balancers compete for localhost
    return {port["cluster"]: port["machine"] for port in ports if not port["problem"]}


def has_desktop(environment: Mapping[str, str], user: int) -> bool:
    """Whether a browser can open a window. Browsers refuse to run as root."""
    return user != 0 and any(name in environment for name in ("DISPLAY", "WAYLAND_DISPLAY", "WSL_DISTRO_NAME"))


def _open(address: str) -> bool:
    import webbrowser

    try:
        return webbrowser.open(address)
    except (webbrowser.Error, OSError):
        return False
