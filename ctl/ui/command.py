"""``ctl ui``: opens the cluster's page in the browser, signed in as the user of this command."""

import os
from collections.abc import Mapping
from urllib.parse import quote, urlsplit

from control.client import Client
from ctl.command import all_namespaces, cluster_command, run_in_loop
from ctl.connecting.context import Context
from ctl.outside.start import is_forwarded
from ctl.parsing import cli
from knarr.process import boot_id


@cluster_command()
@cli.option("--text", is_flag=True, help="Draw the picture in the terminal instead, until Ctrl-C.")
@cli.option("--no-browser", is_flag=True, help="Only print the address.")
@all_namespaces
async def ui(context: Context, client: Client, text: bool, no_browser: bool, all_namespaces: bool) -> None:
    """Open the cluster's page in the browser: machines and their pods, services, logs, terminals, and why a pod waits.

    You are signed in as yourself, and the page can do what you may do. It shows all namespaces unless -n names one.
    """
    namespace = "" if all_namespaces else context.namespace or ""
    if text:
        from ctl.ui.live import show

        return run_in_loop(context, lambda client: show(client, namespace))
    opens = not no_browser and has_desktop(os.environ, os.geteuid())
    answer = await client.open_page(os.geteuid() if opens else None)
    is_here, place = answer.boot_id == boot_id(), urlsplit(answer.address).netloc
    if opens and not is_here:
        answer = await client.open_page()  # our number is somebody else's there
    if is_here and context.layout.rootless.exists() and is_forwarded(context.layout.logs, place) and opens:
        answer = await client.open_page(0)  # in a cluster without root, its user has this number
    address = answer.address + "#" + answer.secret + (f"&namespace={quote(namespace)}" if namespace else "")
    port = urlsplit(answer.address).port
    if not is_here:
        cli.echo(
            f"The page is on another machine. First run: ssh -L {port}:127.0.0.1:{port} {answer.machine}", err=True
        )
    cli.echo(address)
    if is_here and opens and _open(address):
        cli.echo("It is open in your browser. The address works once; for another browser, run this command again.")
    else:
        cli.echo("Open it within a minute. It works once.")
    if is_here and "SSH_CONNECTION" in os.environ:
        cli.echo(f"From another machine, first run there: ssh -L {port}:127.0.0.1:{port} {answer.machine}")
    return None


def has_desktop(environment: Mapping[str, str], user: int) -> bool:
    """Whether a browser can open a window. Browsers refuse to run as root. Pure."""
    return user != 0 and any(name in environment for name in ("DISPLAY", "WAYLAND_DISPLAY", "WSL_DISTRO_NAME"))


def _open(address: str) -> bool:
    import webbrowser

    try:
        return webbrowser.open(address)
    except (webbrowser.Error, OSError):
        return False
