"""Components are forked from one server process, and behave like ordinary processes."""

import os
import select
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.waiting import until

from knarr.ctl.local.host.processes import command_line
from knarr.ctl.local.host.supervisor_client import MODULES, fork_server, loads_itself, part_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe, components
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.spec import ComponentSpec
from knarr.linux import compat

PROGRAM = """\
import gc, os, signal, sys, shared
print(sys.argv[1:], shared.PID != os.getpid(), gc.isenabled(), flush=True)
if "--end" in sys.argv:
    sys.exit(7)
signal.pause()
"""


@pytest.fixture
def module_dir(tmp_path: Path) -> Path:
    (tmp_path / "shared.py").write_text("import os\nPID = os.getpid()\n")
    (tmp_path / "program.py").write_text(PROGRAM)
    return tmp_path


@pytest.fixture
def part(module_dir: Path) -> Callable[..., ComponentSpec]:
    def make(*args: str, **env: str) -> ComponentSpec:
        component = Component("a", [sys.executable, "-P", "-m", "program", *args], "127.0.0.1:1", Probe.HTTP)
        layout = Layout(module_dir)
        layout.logs.mkdir(exist_ok=True)
        return ComponentSpec(part_of(component, layout, {"PYTHONPATH": str(module_dir), **env}))

    return make


@pytest.fixture
def server(module_dir: Path) -> Iterator[ForkServer]:
    argv = [sys.executable, "-P", "-m", "knarr.processes.forks", "shared", "." * 1000]
    path = os.pathsep.join((str(module_dir), str(Path(__file__).parents[4])))
    instance = ForkServer(argv, {"PYTHONPATH": path})
    assert instance.read_ready()
    instance.env = {"PYTHONPATH": str(module_dir)}
    yield instance
    instance.close()


def test_a_forked_program_is_a_process_of_its_own(server: ForkServer, part: Callable[..., ComponentSpec]) -> None:
    spec = part("--flag=ü", "")
    pid = server.start(spec)
    assert command_line(pid) == spec.argv[:-1]  # an empty last argument is indistinguishable from the padding
    assert os.getsid(pid) == pid
    assert until(Path(spec.log).read_text) == "['--flag=ü', ''] True True\n"
    pidfd = compat.pidfd_open(pid)
    os.kill(pid, 15)
    select.select([pidfd], [], [])
    os.close(pidfd)
    assert server.reap(pid) == 15
    status = server.reap(server.start(part("--end")))
    assert status is not None and os.waitstatus_to_exitcode(status) == 7


def test_a_program_that_ends_normally_skips_the_interpreters_shutdown_but_loses_no_output(
    server: ForkServer, part: Callable[..., ComponentSpec], module_dir: Path
) -> None:
    (module_dir / "program.py").write_text("import atexit\natexit.register(print, 'shutdown')\nprint('done')\n")
    spec = part()
    assert server.reap(server.start(spec)) == 0
    assert Path(spec.log).read_text() == "done\n"


def test_new_code_or_another_environment_needs_a_new_interpreter(
    server: ForkServer, part: Callable[..., ComponentSpec], module_dir: Path
) -> None:
    assert not server.start(part(LANG="C"))
    assert server.is_ready
    (module_dir / "shared.py").write_text("PID = 0\n")
    assert not server.start(part())
    assert not server.is_ready and server.reap(1) is None


def test_modules_that_are_loaded_later_are_shared_and_checked_for_changes(
    server: ForkServer, part: Callable[..., ComponentSpec], module_dir: Path
) -> None:
    (module_dir / "later.py").write_text("import os\nPID = os.getpid()\n")
    (module_dir / "program.py").write_text(PROGRAM.replace("shared", "later"))
    loaded = []
    spec = part("--end")
    server.load(["later"], lambda: loaded.append("later"))
    assert not loaded
    assert server.reap(server.start(spec)) == 7 << 8
    assert loaded == ["later"]
    assert Path(spec.log).read_text() == "['--end'] True True\n"
    (module_dir / "later.py").unlink()
    assert not server.start(spec)


def test_a_failed_load_leaves_no_caller_waiting(server: ForkServer, part: Callable[..., ComponentSpec]) -> None:
    done = []
    server.load(["nosuch"], lambda: done.append(1))
    server.load(["shared"], lambda: done.append(2))
    assert not server.start(part())
    assert done == [1, 2]


def test_a_server_that_cannot_import_its_modules_exits(module_dir: Path) -> None:
    server = ForkServer([sys.executable, "-P", "-m", "knarr.processes.forks", "nosuch", "."], {})
    assert not server.read_ready()
    server.close()


def test_each_component_has_its_modules_in_the_fork_server(tmp_path: Path) -> None:
    all_components = components(LocalCluster(Layout(tmp_path), Settings("node", "127.0.0.1", rest=True, hollow=1)))
    all_components += components(
        LocalCluster(Layout(tmp_path), Settings("node", "127.0.0.1", kubernetes_version="1.34.3"))
    )
    argv = fork_server(all_components)
    assert {module for modules in MODULES.values() for module in modules} <= set(argv)
    assert len(argv[-1]) >= max(len("\0".join(component.argv).encode()) for component in all_components)


@pytest.mark.parametrize(("nodes", "expected"), [(1, "cri_runtime registry store"), (2, "registry store")])
def test_modules_are_loaded_before_the_fork_if_they_are_shared_or_there_is_time(tmp_path, nodes, expected):
    starting = components(LocalCluster(Layout(tmp_path), Settings("node", "127.0.0.1", nodes=nodes)))
    assert sorted(item.name for item in starting if loads_itself(item, starting)) == expected.split()
