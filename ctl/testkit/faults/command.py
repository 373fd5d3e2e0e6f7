"""``ctl test-fault``: runs a program behind the fault proxy, and restarts it after each injected crash."""

import asyncio
import os
import signal
from collections.abc import Sequence

from knarr.concurrency.tasks import in_thread
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.testkit.faults.modes import GRACE_S, MODES, NO_FAULT, PREFIX
from knarr.ctl.testkit.faults.proxy import FaultProxy
from knarr.ctl.testkit.faults.writes import Write
from knarr.processes.child import ChildGroup

POLL_S = 0.05
BYPASSING_VARIABLES = ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT")
"""The variables to hide from the program, because a client may prefer them to $KUBECONFIG and bypass the proxy."""


@cli.command("test-fault")
def test_fault(
    context: Context,
    fault: str = cli.argument(type=cli.choice(*MODES), metavar="refuse|lose|crash"),
    words: Sequence[str] = cli.argument(nargs=-1, metavar="-- COMMAND [ARG...]"),
) -> int:
    """Run an operator, and make the first attempt of each write fail.

    'refuse' responds with status 500 without applying the write. 'lose' applies it and drops the response. 'crash'
    applies it, and then kills and restarts the command. Each fault is printed on stderr.

    The command gets a KUBECONFIG that leads to the selected cluster through a proxy. Stop it with SIGTERM or Ctrl-C.
    If the command fails before that, its exit code is returned. Otherwise, it is an error if no fault was injected.

    \b
        ctl test-fault lose -- ./manager
    """
    if not words:
        raise CtlError(f"specify the command to run, as in 'ctl test-fault {fault} -- ./manager'")
    return asyncio.run(_Runner(fault).run(context, words))


class _Runner:
    """Runs the fault-injecting proxy and the program under test, and restarts the program after injected crashes."""

    def __init__(self, mode: str) -> None:
        self._mode = mode
        self._faults = 0
        self._has_crashed = False
        self._stopping = asyncio.Event()

    async def run(self, context: Context, command: Sequence[str]) -> int:
        """Run ``command`` until it exits by itself or a signal arrives, and return the exit code for ctl."""
        target = context.target()
        login = target.login or context.http_login()
        if login is None or login.proxy:
            raise CtlError("faults need a direct connection to Kubernetes' HTTP API, as 'ctl test-cluster' provides")
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, self._stopping.set)
        async with FaultProxy(login, target.act_as, self._mode, self._on_fault).serving(target.namespace) as kubeconfig:
            if original := context.config or os.environ.get("KUBECONFIG"):
                command = [_replace_value(word, str(original), str(kubeconfig)) for word in command]
            env = {name: value for name, value in os.environ.items() if name not in BYPASSING_VARIABLES}
            env["KUBECONFIG"] = str(kubeconfig)
            code = None
            while code is None and not self._stopping.is_set():
                code = await self._run_once(command, env)
        if code:
            return code if code > 0 else 128 - code
        if not self._faults:
            raise CtlError(NO_FAULT)
        return 0

    async def _run_once(self, command: Sequence[str], env: dict[str, str]) -> int | None:
        """Run the program and return its exit code, or None if ``ctl`` itself terminated the program."""
        self._has_crashed = False
        try:
            self._program = ChildGroup(command, env=env)
        except OSError as err:
            raise CtlError(f"cannot run {command[0]}: {err.strerror}") from err
        try:
            while self._program.leader.alive() and not self._stopping.is_set():  # noqa: ASYNC110 - macOS has no pidfd
                await asyncio.sleep(POLL_S)
            return None if self._has_crashed else self._program.leader.returncode
        finally:
            await in_thread(self._program.close, GRACE_S)  # the program may need the proxy while it shuts down

    def _on_fault(self, write: Write) -> None:
        self._faults += 1
        cli.echo(f"{PREFIX}{self._faults}: {MODES[self._mode].format(write=write)}", err=True)
        if self._mode == "crash":
            self._has_crashed = True
            self._program.send_signal(signal.SIGKILL)


def _replace_value(word: str, old: str, new: str) -> str:
    """Replace ``old`` if it is the whole argument ``word``, or the value in ``--flag=value``."""
    return word.removesuffix(old) + new if word == old or word.endswith(f"={old}") else word
