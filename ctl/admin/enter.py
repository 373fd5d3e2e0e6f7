"""``ctl enter``: runs a command or a shell in the network of a cluster that runs without root or namespaces."""

import os
import signal
import subprocess
from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.state.isolation import current_isolation, user_environment


@cli.command(options_first=True)
@as_root("ctl enter", begins=True)
def enter(context: Context, words: Sequence[str] = cli.argument(nargs=-1, metavar="[-- COMMAND [ARG...]]")) -> int:
    """Run a command, or a shell, in the network of a rootless cluster: 'ctl enter curl 10.244.0.2:8080'.

    There you can reach the addresses of pods and services. If the cluster has namespaces, you are also root, and own
    the files of all containers. Exits with the command's exit code. For root with namespaces, this only runs the
    command.
    """
    command = [*words[1:]] if [*words[:1]] == ["--"] else [*words]
    command = command or [os.environ.get("SHELL") or "sh"]
    command = current_isolation().command_in_network(context.layout, command)
    environment = {**user_environment(), "KNARR_STATE_DIR": str(context.layout.state_dir.absolute())}
    for number in (signal.SIGINT, signal.SIGQUIT):  # the terminal sends them to the command, too
        signal.signal(number, lambda *_: None)
    try:
        code = subprocess.call(command, env=environment)
    except OSError as err:
        raise CtlError(f"cannot run {command[0]}: {err.strerror}") from err
    return code if code >= 0 else 128 - code
