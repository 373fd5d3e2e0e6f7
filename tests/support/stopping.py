"""Lets a test run remove its clusters after SIGINT or SIGTERM.

By itself, pytest dies of SIGTERM, Ctrl-C aborts a fixture's setup or teardown, and pytest-xdist kills its workers ten
seconds later. With this plugin:

| the signal arrives | effect |
| --- | --- |
| before the first test | pytest exits |
| in a test | the test gets KeyboardInterrupt and counts as skipped, and all fixtures are torn down |
| in a fixture | the fixture completes, and no further test starts |
| at the controller of pytest-xdist | it signals its workers, and waits for them |
| again | none, because make and timeout(1) repeat a signal; SIGQUIT exits at once |

A worker has its own process group, so that Ctrl-C does not reach the programs that its fixtures run.
"""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

REASON = "the run was interrupted"
DEFAULT_HANDLERS = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}


class GracefulStop:
    """The plugin."""

    def __init__(self) -> None:
        self._is_stopping = False
        self._is_in_test = False
        self._workers: list[subprocess.Popen] = []

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        self._session = session
        os.register_at_fork(after_in_child=self._restore_handlers)
        if hasattr(session.config, "workerinput"):
            os.setpgid(0, 0)
            self._install_handlers()

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodeready(self, node: Any) -> None:
        self._workers.append(node.gateway._io.popen)
        self._install_handlers()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        self._install_handlers()  # the code under test may have replaced them
        if self._is_stopping:
            pytest.skip(REASON)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self) -> Iterator[None]:
        try:
            self._is_in_test = True
            if self._is_stopping:
                pytest.skip(REASON)
            return (yield)
        except KeyboardInterrupt:
            if not self._is_stopping:
                raise
            pytest.skip(REASON)
        finally:
            self._is_in_test = False

    def _install_handlers(self) -> None:
        for number in DEFAULT_HANDLERS:
            signal.signal(number, self._stop)

    def _restore_handlers(self) -> None:
        for number, handler in DEFAULT_HANDLERS.items():
            if signal.getsignal(number) == self._stop:
                signal.signal(number, handler)

    def _stop(self, *_: object) -> None:
        if self._is_stopping:
            return
        self._is_stopping = True
        self._session.shouldstop = REASON
        if controller := self._session.config.pluginmanager.get_plugin("dsession"):
            controller.shouldstop = REASON
            for worker in self._workers:
                worker.send_signal(signal.SIGINT)
            os.write(2, b"\nWaiting for the tests to remove their clusters.\n")
        if self._is_in_test:
            raise KeyboardInterrupt


def interrupt_on_signals() -> None:
    """Raise KeyboardInterrupt at the first SIGINT or SIGTERM, and ignore later ones. For programs that run pytest."""

    def interrupt(*_: object) -> None:
        for number in DEFAULT_HANDLERS:
            signal.signal(number, lambda *_: None)
        raise KeyboardInterrupt

    for number in DEFAULT_HANDLERS:
        signal.signal(number, interrupt)


def call(command: Sequence[str], **options: Any) -> int:
    """Like ``subprocess.call``, which would kill the command after KeyboardInterrupt. This lets it clean up."""
    process = subprocess.Popen(command, **options)
    try:
        return process.wait()
    except KeyboardInterrupt:
        process.send_signal(signal.SIGINT)
        process.wait()
        raise
    finally:
        process.kill()
