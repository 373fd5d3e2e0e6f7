"""The CRI container lifecycle."""

import re
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

LINE = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?(Z|[+-]\d\d:\d\d) (stdout|stderr) [FP] ")


def test_a_container_is_created_started_and_exits(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    script = "echo out; echo err >&2; until [ -e /told/go ]; do sleep 0.01; done; exit 3"
    config = runtime.container_config("sh", "-c", script, labels={"l": "1"})
    config.mounts.add(container_path="/told", host_path=str(tmp_path))
    container = runtime.create(sandbox, config)
    status = runtime.status(container)
    assert status.state == cri.CONTAINER_CREATED and status.started_at == 0 and status.created_at > 0
    assert status.image.image.endswith("contract:1") and status.image_ref
    runtime.start_container(container)
    (tmp_path / "go").touch()
    status = runtime.exited(container)
    assert (status.exit_code, status.reason) == (3, "Error")
    assert 0 < status.created_at < status.started_at <= status.finished_at
    runtime.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: runtime.start_container(container))
    lines = runtime.log_of(container).splitlines()
    assert all(LINE.match(line) for line in lines)
    assert {line.split(" ", 1)[1] for line in lines} == {"stdout F out", "stderr F err"}
    (item,) = runtime.cri.ListContainers(cri.ListContainersRequest(filter={"label_selector": {"l": "1"}})).containers
    assert item.id == container and item.state == cri.CONTAINER_EXITED and item.pod_sandbox_id == sandbox[0]
    runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.status(container))
    assert Path(status.log_path).exists()


def test_stop_and_remove_in_every_state(runtime: Any, sandbox: Any) -> None:
    created = runtime.create(sandbox, runtime.container_config("sleep", "1000", name="created"))
    running = runtime.run(sandbox, name="running")
    exited = runtime.run(sandbox, "true", name="exited")
    runtime.exited(exited)
    for container in (created, exited, exited):
        runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=1))
    for container in (created, running, exited, exited, "0" * 64):
        runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    assert not runtime.cri.ListContainers(cri.ListContainersRequest()).containers


def test_stopping_a_missing_container_succeeds(runtime: Any) -> None:
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id="0" * 64, timeout=1))


def trapping(runtime: Any, sandbox: Any, name: str, trap: str, **fields: Any) -> str:
    """A container that has set this trap."""
    script = f"trap {trap}; echo ready; while :; do sleep 0.05; done"
    container: str = runtime.run(sandbox, "sh", "-c", script, name=name, **fields)
    until(lambda: "ready" in runtime.log_of(container), "the trap")
    return container


def test_stop_sends_a_signal_and_then_kills(runtime: Any, sandbox: Any) -> None:
    polite = trapping(runtime, sandbox, "polite", "'exit 7' TERM")
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=polite, timeout=20))
    assert runtime.status(polite).exit_code == 7
    stubborn = trapping(runtime, sandbox, "stubborn", "'' TERM")
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=stubborn, timeout=1))
    assert runtime.status(stubborn).exit_code == 137


def test_the_containers_stop_signal_is_used(runtime: Any, sandbox: Any) -> None:
    def by_usr1(config: cri.ContainerConfig) -> None:
        config.stop_signal = cri.SIGNAL_SIGUSR1

    container = trapping(runtime, sandbox, "usr1", "'exit 8' USR1", change=by_usr1)
    assert runtime.status(container).stop_signal == cri.SIGNAL_SIGUSR1
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=20))
    assert runtime.status(container).exit_code == 8


def test_a_missing_executable(runtime: Any, sandbox: Any) -> None:
    container = runtime.create(sandbox, runtime.container_config("no-such-program"))
    with pytest.raises(grpc.RpcError) as caught:
        runtime.start_container(container)
    assert "no-such-program" in caught.value.details()
    status = runtime.status(container)
    assert (status.state, status.exit_code, status.reason) == (cri.CONTAINER_EXITED, 128, "StartError")
    assert "no-such-program" in status.message


def test_a_missing_image_a_missing_sandbox_a_taken_name(runtime: Any, sandbox: Any) -> None:
    config = runtime.container_config("true")
    config.image.image = "no-such-image:1"
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.create(sandbox, config))
    fine = runtime.container_config("true")
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.create(("0" * 64, sandbox[1]), fine))
    runtime.create(sandbox, fine)
    runtime.assert_fails(grpc.StatusCode.ALREADY_EXISTS, lambda: runtime.create(sandbox, fine))
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.start_container("0" * 64))


def assert_rejected_without_leaks(runtime: Any, sandbox: Any, bad: cri.ContainerConfig) -> str:
    """Assert that ``bad`` is rejected as invalid, leaks nothing and does not reserve its name. Return the message."""
    before = runtime.traces()
    message = runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda: runtime.create(sandbox, bad))
    runtime.assert_nothing_new(before)
    assert not runtime.cri.ListContainers(cri.ListContainersRequest()).containers
    runtime.create(sandbox, runtime.container_config("true"))
    return message


def test_a_rejected_container_leaks_nothing(runtime: Any, sandbox: Any) -> None:
    config = runtime.container_config("true")
    config.linux.security_context.run_as_group.value = 99  # a group without a name
    assert_rejected_without_leaks(runtime, sandbox, config)


def test_a_container_whose_limits_the_kernel_rejects_leaks_nothing(runtime: Any, sandbox: Any) -> None:
    config = runtime.container_config("true")
    config.linux.resources.cpuset_cpus = "4000"
    assert "config.linux.resources.cpuset_cpus" in assert_rejected_without_leaks(runtime, sandbox, config)


def test_unique_id_prefixes_are_accepted_as_ids(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    assert runtime.status(container[:13]).id == container


def test_long_log_lines_are_split_and_unfinished_ones_marked_partial(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "python3", "-c", "print('x' * 40000); print('end', end='')")
    runtime.exited(container)
    entries = [line.split(" ", 3)[2:] for line in runtime.log_of(container).splitlines()]
    assert [(tag, len(text)) for tag, text in entries] == [("P", 16384), ("P", 16384), ("F", 7232), ("P", 3)]


def test_a_log_stays_in_the_pods_directory_regardless_of_its_path_prefix(runtime: Any, sandbox: Any) -> None:
    def change(config: cri.ContainerConfig) -> None:
        config.log_path = "/it.log"

    container = runtime.run(sandbox, "echo", "here", change=change)
    runtime.exited(container)
    assert runtime.status(container).log_path == f"{sandbox[1].log_directory}/it.log"
    assert "here" in runtime.log_of(container)


def test_log_reopen(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "while :; do echo tick; sleep 0.02; done")
    path = Path(runtime.status(container).log_path)
    old = path.with_suffix(".old")
    path.rename(old)
    runtime.cri.ReopenContainerLog(cri.ReopenContainerLogRequest(container_id=container))
    size = old.stat().st_size
    assert path.exists()
    until(lambda: path.stat().st_size, "output in the new log")
    assert path.read_text().startswith("2") and old.stat().st_size == size
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=0))
    path.unlink()
    request = cri.ReopenContainerLogRequest(container_id=container)
    runtime.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: runtime.cri.ReopenContainerLog(request))
    assert not path.exists()


# --- exec


def test_exec_sync_separates_streams_and_returns_the_exit_code(runtime: Any, sandbox: Any) -> None:
    def with_env(config: cri.ContainerConfig) -> None:
        config.envs.add(key="GREETING", value="hello wörld".encode())
        config.working_dir = "/tmp/deep/er"

    container = runtime.run(sandbox, change=with_env)
    result = runtime.exec(container, "sh", "-c", 'echo "$GREETING"; pwd >&2; exit 5')
    assert (result.stdout.decode(), result.stderr, result.exit_code) == ("hello wörld\n", b"/tmp/deep/er\n", 5)
    assert runtime.exec(container, "sh", "-c", "kill -9 $$").exit_code == 137


def test_an_environment_may_hold_any_bytes(runtime: Any, sandbox: Any) -> None:
    def with_env(config: cri.ContainerConfig) -> None:
        config.envs.add(key="BYTES", value=b"\xff\xfe")

    container = runtime.run(sandbox, change=with_env)
    assert runtime.exec(container, "sh", "-c", 'echo "$BYTES"').stdout == b"\xff\xfe\n"


def test_exec_sync_times_out_and_kills(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    call = lambda: runtime.exec(container, "sleep", "12345", timeout=1)  # noqa: E731
    runtime.assert_fails(grpc.StatusCode.DEADLINE_EXCEEDED, call)
    until(lambda: "12345" not in runtime.command_lines(container), "end of the command")


def test_exec_sync_that_times_out_kills_children_too(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    call = lambda: runtime.exec(container, "sh", "-c", "sleep 12345; true", timeout=1)  # noqa: E731
    runtime.assert_fails(grpc.StatusCode.DEADLINE_EXCEEDED, call)
    until(lambda: "12345" not in runtime.command_lines(container), "the child to exit")


def test_exec_sync_needs_a_running_container(runtime: Any, sandbox: Any) -> None:
    container = runtime.create(sandbox, runtime.container_config("true"))
    runtime.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: runtime.exec(container, "true"))
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.exec("0" * 64, "true"))
    running = runtime.run(sandbox, name="running")
    runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda: runtime.exec(running))
    runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: runtime.exec(running, "no-such"))


def test_exec_sync_output_is_capped_and_background_children_do_not_block_it(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    result = runtime.exec(container, "sh", "-c", "head -c 20000000 /dev/zero; echo done >&2", timeout=60)
    assert 16_000_000 < len(result.stdout) < 16 << 20 and result.stderr == b"done\n"
    assert runtime.exec(container, "sh", "-c", "sleep 1000 & echo started").stdout == b"started\n"


def test_streaming_urls(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    url = runtime.cri.Exec(cri.ExecRequest(container_id=container, cmd=["true"], stdout=True)).url
    assert url.startswith("http://127.0.0.1:")
    bad = (
        cri.ExecRequest(container_id=container, cmd=["true"]),
        cri.ExecRequest(cmd=["true"], stdout=True),
        cri.ExecRequest(container_id=container, cmd=["true"], stdout=True, stderr=True, tty=True),
    )
    for request in bad:
        runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda r=request: runtime.cri.Exec(r))
    assert runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True)).url
    assert runtime.cri.PortForward(cri.PortForwardRequest(pod_sandbox_id=sandbox[0])).url


# --- resources and stats


def test_limits_are_set_reported_and_updated(runtime: Any, sandbox: Any) -> None:
    def limited(config: cri.ContainerConfig) -> None:
        config.linux.resources.memory_limit_in_bytes = 64 << 20
        config.linux.resources.cpu_quota = 50_000
        config.linux.resources.cpu_period = 100_000
        config.linux.resources.cpu_shares = 512

    container = runtime.run(sandbox, change=limited)
    reported = runtime.status(container).resources.linux
    assert (reported.memory_limit_in_bytes, reported.cpu_quota, reported.cpu_shares) == (64 << 20, 50_000, 512)
    change = cri.LinuxContainerResources(memory_limit_in_bytes=96 << 20)
    request = cri.UpdateContainerResourcesRequest(container_id=container, linux=change)
    runtime.cri.UpdateContainerResources(request)
    reported = runtime.status(container).resources.linux
    assert (reported.memory_limit_in_bytes, reported.cpu_quota) == (96 << 20, 50_000)
    files = "/sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max"
    assert runtime.sh(container, f"cat {files} 2>/dev/null || true") == str(96 << 20)
    swap = "/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes /sys/fs/cgroup/memory.swap.max"
    beyond = {str(96 << 20), "0", ""}  # with memory; alone; not counted by this kernel
    assert runtime.sh(container, f"cat {swap} 2>/dev/null || true") in beyond


@pytest.mark.parametrize("started", [True, False], ids=["running", "created"])
def test_a_container_created_without_a_cpuset_can_be_given_one(runtime: Any, sandbox: Any, started: bool) -> None:
    """As with the kubelet's static CPU policy, the update applies to running processes and to later ones."""
    allowed = "grep Cpus_allowed_list /proc/self/status"
    config = runtime.container_config("sh", "-c", f"while :; do {allowed}; sleep 0.1; done")
    container = runtime.create(sandbox, config)
    if started:
        runtime.start_container(container)
        runtime.sh(container, allowed)
    change = cri.LinuxContainerResources(cpuset_cpus="1")
    runtime.cri.UpdateContainerResources(cri.UpdateContainerResourcesRequest(container_id=container, linux=change))
    if not started:
        runtime.start_container(container)
    assert runtime.sh(container, allowed).split()[-1] == "1"
    before = len(runtime.log_of(container))
    until(lambda: runtime.log_of(container)[before:].count("\n") > 1, "a line by who ran before")
    assert runtime.log_of(container).split()[-1] == "1"


def test_oom_score(runtime: Any, sandbox: Any) -> None:
    """The score is raised as requested. It is lowered if the host permits; otherwise it is kept, with a warning."""

    def score(value: int) -> Any:
        def change(config: cri.ContainerConfig) -> None:
            config.linux.resources.oom_score_adj = value

        return change

    script = 'echo "pid $$"; while :; do sleep 1; done'
    raised = runtime.run(sandbox, "sh", "-c", script, name="raised", change=score(500))
    until(lambda: "pid " in runtime.log_of(raised), "output")
    first = runtime.log_of(raised).split()[-1]
    assert runtime.sh(raised, f"cat /proc/{first}/oom_score_adj /proc/self/oom_score_adj") == "500\n500"
    lowered = runtime.run(sandbox, name="lowered", change=score(-900))
    assert runtime.status(lowered).state == cri.CONTAINER_RUNNING


def test_the_oom_score_of_a_running_container_is_changed(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    request = cri.UpdateContainerResourcesRequest(container_id=container, linux={"oom_score_adj": 700})
    runtime.cri.UpdateContainerResources(request)
    assert runtime.status(container).resources.linux.oom_score_adj == 700
    assert runtime.sh(container, "cat /proc/2/oom_score_adj") == "700"


def test_out_of_memory_is_reported(runtime: Any, sandbox: Any) -> None:
    def limited(config: cri.ContainerConfig) -> None:
        config.linux.resources.memory_limit_in_bytes = 24 << 20
        config.linux.resources.memory_swap_limit_in_bytes = 24 << 20

    container = runtime.run(sandbox, "dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1", change=limited)
    status = runtime.exited(container)
    assert (status.exit_code, status.reason) == (137, "OOMKilled")


def test_stats(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "head -c 300000 /dev/zero > /big; sleep 1000")
    runtime.sh(container, "while [ $(stat -c %s /big) -lt 300000 ]; do sleep 0.01; done")

    def measured() -> Any:
        stats = runtime.cri.ContainerStats(cri.ContainerStatsRequest(container_id=container)).stats
        return stats if stats.writable_layer.used_bytes.value >= 300_000 else None

    stats = until(measured, "a size of the writable layer")  # which may be measured only periodically
    assert stats.attributes.id == container and stats.cpu.timestamp > 0 and stats.memory.timestamp > 0
    assert stats.cpu.usage_core_nano_seconds.value > 0 and stats.memory.working_set_bytes.value > 0
    assert stats.writable_layer.inodes_used.value >= 1
    listed = runtime.cri.ListContainerStats(cri.ListContainerStatsRequest(filter={"pod_sandbox_id": sandbox[0]})).stats
    assert [row.attributes.id for row in listed] == [container]
    pod = runtime.cri.PodSandboxStats(cri.PodSandboxStatsRequest(pod_sandbox_id=sandbox[0])).stats
    assert pod.linux.cpu.usage_core_nano_seconds.value > 0 and pod.linux.process.process_count.value >= 2
    assert pod.linux.network.default_interface.name == "eth0"
    assert len(runtime.cri.ListPodSandboxStats(cri.ListPodSandboxStatsRequest()).stats) == 1
    request = cri.ContainerStatsRequest(container_id="0" * 64)
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.cri.ContainerStats(request))


def test_a_pods_cpu_time_never_decreases(runtime: Any, sandbox: Any) -> None:
    def used() -> int:
        stats = runtime.cri.PodSandboxStats(cri.PodSandboxStatsRequest(pod_sandbox_id=sandbox[0])).stats
        return int(stats.linux.cpu.usage_core_nano_seconds.value)

    container = runtime.run(sandbox)
    runtime.sh(container, "head -c 100000000 /dev/zero > /dev/null")
    seen = [used()]
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=0))
    seen.append(used())
    runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    seen.append(used())
    assert 0 < seen[0] <= seen[1] <= seen[2]


# --- mounts


def test_mounts(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "file").write_text("content")
    (tmp_path / "link").symlink_to(tmp_path / "data")

    def mounted(config: cri.ContainerConfig) -> None:
        config.mounts.add(container_path="/rw", host_path=str(tmp_path / "data"))
        config.mounts.add(container_path="/ro", host_path=str(tmp_path / "link"), readonly=True)
        config.mounts.add(container_path="/one/file", host_path=str(tmp_path / "data" / "file"))

    container = runtime.run(sandbox, change=mounted)
    assert runtime.sh(container, "cat /ro/file /one/file; echo more > /rw/new") == "contentcontent"
    assert (tmp_path / "data" / "new").read_text() == "more\n"
    assert runtime.exec(container, "touch", "/ro/x").exit_code != 0
    reported = {(m.container_path, m.host_path, m.readonly) for m in runtime.status(container).mounts}
    assert ("/ro", str(tmp_path / "link"), True) in reported


def test_mount_targets_stay_inside_the_root(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """Symlinks in a mount's target path resolve within the container, never on the host."""
    trap = tmp_path / "trap"
    data = tmp_path / "data"
    data.mkdir()
    trap.mkdir()
    (trap / "out").symlink_to("/../../.." + str(tmp_path / "victim"))

    def mounted(config: cri.ContainerConfig) -> None:
        config.mounts.add(container_path="/trap", host_path=str(trap))
        config.mounts.add(container_path="/trap/out/x", host_path=str(data))

    container = runtime.run(sandbox, change=mounted)
    assert not (tmp_path / "victim").exists()
    assert runtime.sh(container, f"ls -d {tmp_path}/victim/x") == f"{tmp_path}/victim/x"


@pytest.mark.parametrize(
    ("source", "target", "cause"),
    [("file", "/bin", "a file cannot be mounted on a directory"), (".", "/bin/sh", "a directory cannot be mounted on")],
)
def test_a_mount_on_another_type_of_file_is_explained(runtime, runtime_name, sandbox, tmp_path, source, target, cause):
    (tmp_path / "file").touch()
    mount = cri.Mount(container_path=target, host_path=str(tmp_path / source))
    with pytest.raises(grpc.RpcError, match=cause if runtime_name == "knarr" else "not a directory"):
        runtime.run(sandbox, change=lambda config: config.mounts.append(mount))


def test_invalid_mounts_are_rejected(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    bad = (
        cri.Mount(container_path="/x", host_path=str(tmp_path / "missing")),
        cri.Mount(container_path="/x", host_path=str(tmp_path), recursive_read_only=True),
        cri.Mount(
            container_path="/x",
            host_path=str(tmp_path),
            recursive_read_only=True,
            readonly=True,
            propagation=cri.PROPAGATION_HOST_TO_CONTAINER,
        ),
    )
    for mount in bad:
        config = runtime.container_config("true", mounts=[mount])
        runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda c=config: runtime.create(sandbox, c))
