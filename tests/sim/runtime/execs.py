"""Commands in running containers, and attached clients. They have exit codes, but no input or output."""

import asyncio

from sim.runtime.pods import require_program
from sim.runtime.processes import KILLED, Kernel
from sim.runtime.programs import FOREVER

from knarr.cri_runtime.pod.errors import ExecTimeout, ShimFailed, StartFailed
from knarr.cri_runtime.pod.exec_output import Result
from knarr.cri_runtime.pod.execs import DEFAULT_OPTIONS, Execs
from knarr.cri_runtime.pod.sessions import AttachSession, Session
from knarr.cri_runtime.pod.state import Container, RuntimeState

NO_STREAMS = (None, None, None)


class Command(Session):
    """A command that runs in a container."""

    def __init__(self, pid: int) -> None:
        super().__init__(NO_STREAMS, -1)
        self.pid = pid
        self._exit = asyncio.get_running_loop().create_future()

    def exit(self, code: int) -> None:
        if not self._exit.done():
            self._exit.set_result(code)

    async def wait(self) -> int:
        return await asyncio.shield(self._exit)


class SimulatedExecs(Execs):
    """Runs the commands of ``programs.py`` in containers. A command is killed when its container exits."""

    def __init__(self, state: RuntimeState, kernel: Kernel) -> None:
        self._runtime = state
        self._kernel = kernel

    async def sync(self, name: str, command: list[str], timeout_s: float, options=DEFAULT_OPTIONS) -> Result:
        session = await self.open(name, command, options=options)
        try:
            async with asyncio.timeout(timeout_s or None):
                return Result(b"", b"", await session.wait())
        except TimeoutError:
            raise ExecTimeout(f"command {command[0]!r} timed out after {timeout_s:g} s and was killed") from None

    async def open(self, name: str, command: list[str], *, options=DEFAULT_OPTIONS, **streams: bool) -> Command:
        container, _ = self._require_running(name, command)
        command = command[options.env_words :]
        process = self._kernel.of_container(container.record.id)
        failure = f"cannot run {command[0]!r} in the container"
        if process is None:
            raise StartFailed(f"{failure}: the container is not running")
        try:
            program = require_program(self._kernel.observer.executing(process, command))
        except ShimFailed as err:
            raise StartFailed(f"{failure}: {err}", err.step, err.errno) from err
        session = Command(next(self._kernel.pids))
        process.on_exit.append(lambda: session.exit(KILLED))
        if program.runs_s != FOREVER:
            asyncio.get_running_loop().call_later(program.runs_s + self._kernel.delay(), session.exit, program.code)
        return session

    async def attach(self, name: str, **streams: bool) -> AttachSession:
        return self.attach_early(self.require_running(name))

    def attach_early(self, container: Container, **streams: bool) -> AttachSession:
        return AttachSession(container, NO_STREAMS, -1, False)
