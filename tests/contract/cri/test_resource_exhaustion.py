"""Containers that exhaust resources: other pods keep working, and the daemon neither blocks nor grows unboundedly."""

import asyncio
import re
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.cri_runtime.pod.metrics import FILES_MAX
from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

MIB = 1 << 20
GROWTH_MAX = 24 * MIB
"""The memory that the daemon may keep after a flood; an ExecSync response alone is up to 16 MiB, and allocators keep
some."""
FILES = ("/etc/hosts", "/etc/hostname", "/etc/resolv.conf")
LOG_LINE = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z std(out|err) [FP] x*")


def rss(pid: int) -> int:
    """Resident bytes of a process."""
    (line,) = (line for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("VmRSS"))
    return int(line.split()[1]) << 10


@pytest.fixture
def neighbor(runtime: Any) -> Iterator[str]:
    """A container in another pod, which works before and after."""
    container = runtime.run(runtime.run_sandbox())
    assert runtime.sh(container, "echo before") == "before"
    yield container
    assert runtime.sh(container, "echo after") == "after"


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A 256 KiB file system."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "small", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "-l", tmp_path], check=True)


# --- pids, memory, disk


def test_endless_forking_reaches_the_limit_and_can_be_stopped(runtime: Any, sandbox: Any, neighbor: str) -> None:
    def change(config: cri.ContainerConfig) -> None:
        config.linux.resources.unified["pids.max"] = "40"

    bomb = (
        "import os, signal\n"
        "signal.signal(signal.SIGTERM, signal.SIG_IGN)\n"
        "full = False\n"
        "while True:\n"
        "  try: os.fork()\n"
        "  except OSError as err:\n"
        "    if not full: print('errno', err.errno, flush=True)\n"
        "    full = True\n"
    )
    container = runtime.run(sandbox, "python3", "-c", bomb, change=change)
    until(lambda: "errno 11" in runtime.log_of(container), "the limit")
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=0))
    assert runtime.status(container).exit_code == 137


def test_memory_that_is_not_a_processes_own_counts_too(runtime: Any, sandbox: Any, neighbor: str) -> None:
    def change(config: cri.ContainerConfig) -> None:
        config.linux.resources.memory_limit_in_bytes = 32 * MIB

    fill = "dd if=/dev/zero of=/dev/shm/all bs=1M count=128; dd if=/dev/zero of=/dev/all bs=1M count=128"
    container = runtime.run(sandbox, "sh", "-c", fill, change=change)
    assert runtime.exited(container).reason in ("OOMKilled", "Error")
    shm = Path(runtime.base / "state" / "pods" / sandbox[0] / "shared" / "shm" / "all")
    assert not shm.exists() or shm.stat().st_size <= 64 * MIB


@pytest.mark.parametrize(("ipc", "places"), [(cri.POD, (*FILES, "/dev/shm/all", "/dev/all")), (cri.NODE, FILES)])
def test_file_systems_of_the_runtimes_own_making_are_small(runtime: Any, ipc: int, places: tuple[str, ...]) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.ipc = ipc
    container = runtime.run(runtime.run_sandbox(config))
    for place in places:
        result = runtime.exec(container, "dd", "if=/dev/zero", f"of={place}", "bs=1M", "count=100")
        assert result.exit_code != 0 and b"No space" in result.stderr, place
        runtime.exec(container, "sh", "-c", f": >{place}")


def test_a_full_log_disk_stops_no_container_and_tears_no_line(runtime: Any, small_disk: Path, neighbor: str) -> None:
    config = runtime.sandbox_config()
    config.log_directory = str(small_disk)
    sandbox = runtime.run_sandbox(config)
    container = runtime.run(sandbox, "python3", "-c", "print((('x' * 20) + '\\n') * 150000); raise SystemExit(3)")
    assert runtime.exited(container).exit_code == 3
    log = runtime.log_of(container)
    assert log.endswith("\n") and len(log) > 200_000
    assert all(LOG_LINE.fullmatch(line) for line in log.splitlines())
    assert runtime.sh(runtime.run(sandbox, name="second"), "echo well") == "well"


def test_output_without_a_newline_is_not_kept(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "sleep 0.1; head -c 60000000 /dev/zero; exec sleep 1000")
    supervisor = runtime.supervisor_of(sandbox[0])
    log = Path(runtime.status(container).log_path)
    until(lambda: log.stat().st_size > 60_000_000, "the output")
    assert rss(supervisor) < 32 * MIB


def test_trees_of_any_depth_are_removed(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    dig = "import os\nfor n in range(1500): os.mkdir('d'); os.chdir('d')"
    assert runtime.exec(container, "python3", "-c", dig).exit_code == 0
    runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    home = runtime.base / "root" / "containers" / container
    until(lambda: not home.exists(), "removal of the tree")


# --- the daemon: output of commands, clients that do not read, logs, watches


def test_the_output_of_a_process_that_writes_forever_is_bounded(runtime: Any, sandbox: Any, neighbor: str) -> None:
    container = runtime.run(sandbox)
    before = rss(runtime.process.pid)
    result = runtime.exec(container, "sh", "-c", "for n in 1 2 3 4; do cat /dev/zero & done; sleep 0.2")
    assert result.exit_code == 0 and len(result.stdout) <= 16 * MIB
    for _ in range(4):
        runtime.exec(container, "sh", "-c", "head -c 40000000 /dev/zero; head -c 40000000 /dev/zero >&2")
    assert rss(runtime.process.pid) - before < 96 * MIB  # a response and its in-flight copies; not 320 MiB


def test_the_end_of_a_container_whose_output_another_holds_is_noticed(
    runtime: Any, sandbox: Any, tmp_path: Path
) -> None:
    """A container passes its stdout to a process that is not killed with it and that writes forever."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(str(tmp_path / "s"))
    listener.listen()
    give = (
        "import socket, time\n"
        "s = socket.socket(socket.AF_UNIX); s.connect('/v/s'); socket.send_fds(s, [b'x'], [1]); s.recv(1)\n"
    )
    mount = cri.Mount(container_path="/v", host_path=str(tmp_path))
    container = runtime.run(sandbox, "python3", "-c", give, mounts=[mount])
    connection, _ = listener.accept()
    _, (output,), _, _ = socket.recv_fds(connection, 1, 1)
    over = threading.Event()
    writer = threading.Thread(target=_write_until, args=(output, over))
    writer.start()
    try:
        connection.close()  # the container exits
        assert runtime.exited(container).exit_code == 0
        runtime.remove(sandbox[0])
    finally:
        over.set()
        writer.join()
        listener.close()


def _write_until(fd: int, over: threading.Event) -> None:
    with open(fd, "wb", buffering=0) as file:
        try:
            while not over.is_set():
                file.write(b"x" * 4096 + b"\n")
        except BrokenPipeError:
            pass


def test_an_attached_client_that_does_not_read_blocks_no_other_client(
    runtime: Any, sandbox: Any, neighbor: str
) -> None:
    container = runtime.run(
        sandbox,
        "sh",
        "-c",
        "while [ ! -e /dev/shm/go ]; do echo tick; sleep 0.02; done; head -c 40000000 /dev/zero; exit 5",
    )
    url = runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True)).url
    before = rss(runtime.process.pid)

    async def attach_and_sleep() -> None:
        host, port = url.split("/")[2].split(":")
        reader, writer = await asyncio.open_connection(host, int(port), limit=1024)
        path = "/" + url.split("/", 3)[3]
        writer.write(
            f"GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            "Sec-WebSocket-Protocol: v4.channel.k8s.io\r\n\r\n".encode()
        )
        await writer.drain()
        await asyncio.wait_for(reader.readuntil(b"tick"), 60)  # attached; nothing is read from here on
        await asyncio.to_thread(runtime.sh, container, "touch /dev/shm/go")
        status = await asyncio.to_thread(runtime.exited, container)
        assert status.exit_code == 5
        writer.close()

    asyncio.run(attach_and_sleep())
    assert rss(runtime.process.pid) - before < GROWTH_MAX


def test_a_log_that_became_a_pipe_or_a_link_is_not_opened(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    container = runtime.run(sandbox, "sh", "-c", "while :; do echo tick; sleep 0.02; done")
    log = Path(runtime.status(container).log_path)
    log.rename(log.with_suffix(".1"))
    request = cri.ReopenContainerLogRequest(container_id=container)
    victim = tmp_path / "victim"
    victim.write_text("kept")
    for make in (lambda: subprocess.run(["mkfifo", log], check=True), lambda: log.symlink_to(victim)):
        make()
        with pytest.raises(grpc.RpcError) as caught:
            runtime.cri.ReopenContainerLog(request, timeout=60)
        assert caught.value.code() is not grpc.StatusCode.DEADLINE_EXCEEDED
        log.unlink()
    assert victim.read_text() == "kept"
    size = log.with_suffix(".1").stat().st_size
    until(lambda: log.with_suffix(".1").stat().st_size > size, "the old log to go on")
    runtime.cri.ReopenContainerLog(request)
    until(lambda: log.stat().st_size > 0, "the new log")


def test_files_without_number_are_not_counted_to_the_end(runtime: Any, sandbox: Any) -> None:
    """Metrics count open files. A thousand in each of a hundred processes would take seconds; millions, minutes."""
    script = (
        "import os, time\nfor _ in range(1000): os.dup(0)\n"
        "for _ in range(100): os.fork() or time.sleep(1000)\nprint('open', flush=True); time.sleep(1000)"
    )
    container = runtime.run(sandbox, "python3", "-c", script)
    until(lambda: "open" in runtime.log_of(container), "files")
    (pod,) = runtime.cri.ListPodSandboxMetrics(cri.ListPodSandboxMetricsRequest()).pod_metrics
    metrics = {metric.name: metric.value.value for metric in pod.container_metrics[0].metrics}
    assert (metrics["container_processes"], metrics["container_file_descriptors"]) == (101, FILES_MAX)


def test_the_runtime_watches_no_files(runtime: Any, sandbox: Any) -> None:
    """So no container can exhaust inotify instances or watches that the runtime needs."""
    container = runtime.run(sandbox)
    runtime.cri.ContainerStats(cri.ContainerStatsRequest(container_id=container))
    links = []
    for pid in runtime.pids():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
            for fd in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):  # it is closed
                    links.append(str(fd.readlink()))
    assert "anon_inode:[eventpoll]" in links
    assert "anon_inode:inotify" not in links
