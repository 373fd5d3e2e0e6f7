"""RUN in real containers: what commands change becomes a layer, and nothing is left behind. Needs root."""

import asyncio
import tarfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.pod_runner import PodRunner
from knarr.cri_runtime.cgroups import Limits
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.pod.state import RuntimeState

pytestmark = pytest.mark.root
Build = Callable[..., Awaitable[Image]]


async def names_in(store: Any, image: Image) -> list[list[str]]:
    """The names in each layer above the base, lowest first."""
    layers = []
    for layer in image.layers[1:]:
        with store.blobs.open(layer.descriptor.digest) as blob, tarfile.open(fileobj=blob) as tar:
            layers.append(tar.getnames())
    return layers


async def test_the_layer_holds_the_changes_of_a_command(build: Build, world: RuntimeState) -> None:
    text = """FROM base
COPY a /d/a
COPY b /d/b
RUN echo new > /d/new && rm /d/a && chmod 0700 /d/b && ln /d/new /d/hard && ln -s new /d/soft
RUN rm -r /d && mkdir /d && echo again > /d/again
RUN true
RUN id -u > /who
"""
    image = await build(text, {"a": "A", "b": "B"})
    assert await names_in(world.images, image) == [
        ["d", "d/a"],
        ["d", "d/b"],
        ["d", "d/.wh.a", "d/b", "d/hard", "d/new", "d/soft"],
        ["d", "d/.wh..wh..opq", "d/again"],
        ["who"],
    ]
    assert [entry.empty_layer for entry in image.config.history[-4:]] == [False, False, True, False]
    again = await build("FROM scratch\nCOPY --from=base / /\n", tags=["copy"])
    assert again.layers


async def test_deeply_nested_directories_are_rejected_and_cleaned_up(build: Build) -> None:
    text = "FROM base\nRUN mkdir -p {}\n"
    assert await build(text.format("/d" * 200))
    with pytest.raises(ImageInputError, match=r'Dockerfile:2: .*"/d/d/d/d/..." has directories nested more than 256'):
        await build(text.format("/d" * 1500))


async def test_environment_user_directory_and_shells(build: Build) -> None:
    lines: list[str] = []
    text = """FROM base
ENV A=env
ARG B=arg
WORKDIR /work
RUN echo $A $B $PWD $HOME
RUN ["sh", "-c", "echo $0 exec", "form"]
RUN echo more:x:77:nobody >> /etc/group
USER nobody
RUN id -un; cat /proc/sys/kernel/hostname; id -G
USER nobody:5
RUN id -G
SHELL ["/bin/sh", "-e", "-c"]
RUN false; echo not here
"""
    with pytest.raises(StepFailed, match='Dockerfile:13: "false; echo not here" exited with code 1'):
        await build(text, lines=lines)
    assert lines == ["env arg /work /root", "form exec", "nobody", "buildkitsandbox", "65534 77", "5"]


async def test_here_documents(build: Build) -> None:
    lines: list[str] = []
    text = """FROM base
RUN <<EOF
echo one
echo $((1+1))
EOF
RUN cat <<A && cat <<B
a
A
b
B
RUN tr a b <<'EOF'
aaa
EOF
"""
    await build(text, lines=lines)
    assert lines == ["one", "2", "a", "b", "bbb"]


async def test_a_heredoc_may_have_a_shebang(build: Build, world: RuntimeState) -> None:
    lines: list[str] = []
    image = await build("FROM base\nUSER nobody\nRUN <<EOF\n#!/bin/cat\nhello\nEOF\n", lines=lines)
    assert lines == ["#!/bin/cat", "hello"]
    assert await names_in(world.images, image) == []


async def test_mounts_of_every_kind(build: Build, world: RuntimeState) -> None:
    lines: list[str] = []
    text = """FROM base AS made
RUN mkdir /out && echo made > /out/file && rm /etc/group
FROM base
ARG WHERE=/in/context
RUN --mount=target=$WHERE,source=dir --mount=from=made,source=/out,target=/in/made,rw \\
    cat /in/context/a /in/made/file && echo thrown away > /in/made/new
RUN --mount=from=made,target=/whole ls /whole/etc
RUN --mount=type=tmpfs,target=/t,size=1m echo x > /t/x && cat /t/x && grep -c ' /t tmpfs .*size=1024k' /proc/mounts
RUN --mount=type=secret,id=s,env=SECRET,target=/run/s --mount=type=secret,id=none cat /run/s && echo $SECRET
RUN --mount=type=cache,target=/c,mode=0700 ls /c && echo kept > /c/kept
RUN --mount=type=cache,id=/c,target=/other cat /other/kept
RUN --mount=target=/in/context ! touch /in/context/no
"""
    image = await build(text, {"dir/a": "context\n"}, lines, secrets={"s": b"hidden"})
    assert lines == [
        *("context", "made", "nsswitch.conf", "passwd", "x", "1", "hiddenhidden", "kept"),
        "touch: cannot touch '/in/context/no': Read-only file system",
    ]
    assert await names_in(world.images, image) == []  # no trace, not even of mount points
    assert not any(b"hidden" in path.read_bytes() for path in world.root.rglob("*") if path.is_file())


async def test_a_cache_mount_is_seeded_from_a_stage(build: Build) -> None:
    lines: list[str] = []
    text = """FROM base AS begin
RUN mkdir /d && echo old > /d/old && echo gone > /d/gone
FROM base
RUN --mount=type=cache,from=begin,source=/d,target=/c cat /c/old && rm /c/gone && echo new > /c/new
RUN --mount=type=cache,from=begin,source=/d,target=/c ls /c
"""
    await build(text, lines=lines)
    assert lines == ["old", "new", "old"]


async def test_a_mount_from_a_stage_is_cached_by_the_content_that_it_shows(build: Build) -> None:
    lines: list[str] = []
    text = "FROM scratch AS project\nCOPY . /\nFROM base\nRUN --mount=from=project,source=lock,target=/lock cat /lock"
    for lock, source in (("1", "a"), ("1", "b"), ("2", "b")):
        await build(text, {"lock": f"{lock}\n", "source": source}, lines)
    assert lines == ["1", "cached", "2"]


async def test_the_cache_key_includes_the_content_of_mounts(build: Build) -> None:
    lines: list[str] = []
    text = "FROM base\nRUN --mount=target=/c,source=a --mount=type=secret,id=s cat /c"
    await build(text, {"a": "1\n"}, lines, secrets={"s": b"1"})
    await build(text, {"a": "1\n"}, lines, secrets={"s": b"2"})
    await build(text, {"a": "2\n"}, lines)
    assert lines == ["1", "cached", "2"]


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--mount=source=none,target=/x", '"none" is not in the build context'),
        ("--mount=type=secret,id=s,required", 'the secret "s" is required'),
        ("--network=host", "only for builds with --network host"),
    ],
)
async def test_a_missing_mount_source_or_secret_is_named(build: Build, flag: str, message: str) -> None:
    with pytest.raises(StepFailed, match=message) as caught:
        await build(f"FROM base\nRUN {flag} true")
    assert caught.value.line == 2


async def test_networks(build: Build, world: RuntimeState) -> None:
    lines: list[str] = []
    text = (
        "FROM base\nRUN --network=none grep -c : /proc/net/dev\nRUN --network=host ls -i /proc/self/ns/net >/dev/null"
    )
    await build(text, lines=lines, network="host")
    assert lines == ["1"]
    assert world.network.attached == set()  # type: ignore[attr-defined]


async def test_a_failed_network_detach_does_not_prevent_cleanup(
    build: Build, world: RuntimeState, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(sandbox_id: str, netns: Path | None = None) -> None:
        await detach(sandbox_id, netns)
        raise NetworkError("the plugin is gone")

    detach = world.network.detach
    monkeypatch.setattr(world.network, "detach", refuse)
    image = await build("FROM base\nRUN touch /x")
    assert (await names_in(world.images, image)) == [["x"]]


async def test_a_locked_cache_mount_is_used_by_one_step_at_a_time(build: Build) -> None:
    lines: list[str] = []
    run = "RUN --mount=type=cache,target=/c,sharing=locked [ ! -e /c/x ] && echo > /c/x && sleep 0.2 && rm /c/x"
    await build(
        f"FROM base AS a\n{run}\nFROM base AS b\nENV B=1\n{run}\nFROM base\nCOPY --from=a / /\nCOPY --from=b / /",
        lines=lines,
    )


async def test_a_failed_command_reports_its_line_exit_code_and_last_output(build: Build, world: RuntimeState) -> None:
    with pytest.raises(StepFailed) as caught:
        await build("FROM base\n\nRUN echo out; echo err >&2; exit 42", tags=["x"])
    assert caught.value.line == 3
    assert str(caught.value) == (
        'Dockerfile:3: "echo out; echo err >&2; exit 42" exited with code 42; last output:\n    out\n    err'
    )
    with pytest.raises(StepFailed, match=r'Dockerfile:2: cannot run "/no/such": .*no such program'):
        await build('FROM base\nRUN ["/no/such"]')
    with pytest.raises(StepFailed, match="no user"):
        await build("FROM base\nUSER ghost\nRUN true")
    with pytest.raises(StepFailed, match="nothing to run"):
        await build("FROM scratch\nRUN true")


async def test_run_steps_are_cached(build: Build) -> None:
    lines: list[str] = []
    first = await build("FROM base\nRUN echo x; echo y > /y\nRUN true", lines=lines)
    again = await build("FROM base\nRUN echo x; echo y > /y\nRUN true", lines=lines)
    assert again.id == first.id
    assert lines == ["x", "cached", "cached"]
    await build("FROM base\nENV CHANGED=1\nRUN echo x; echo y > /y", lines=lines)
    assert lines[3:] == ["x"]


async def test_a_fixed_epoch_makes_commands_reproducible(build: Build) -> None:
    text = "FROM base\nRUN echo x > /x && mkdir -p /a/b"
    options: dict[str, Any] = {"build_args": {"SOURCE_DATE_EPOCH": "1000"}, "use_cache": False}
    first = await build(text, **options)
    assert (await build(text, **options)).id == first.id


async def test_commands_are_isolated(build: Build) -> None:
    lines: list[str] = []
    status = "/proc/self/status"
    text = f"FROM base\nRUN echo pid $$; grep CapEff {status}; grep Seccomp: {status}; ls -d /proc/[0-9]*"
    await build(text, lines=lines)
    assert lines[0] == "pid 1"
    assert lines[1].split() == ["CapEff:", "00000000a80425fb"]  # docker's and containerd's default set
    assert lines[2].split() == ["Seccomp:", "2"]
    assert lines[3:] == ["/proc/1"]  # no other process is visible


async def test_a_cancelled_build_leaves_nothing(build: Build, world: RuntimeState) -> None:
    lines: list[str] = []
    task = asyncio.create_task(build("FROM base\nRUN echo started; sleep 1000", lines=lines))
    while not lines:
        assert not task.done(), task.result()
        await asyncio.sleep(0.01)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_large_output_arrives_complete(build: Build) -> None:
    lines: list[str] = []
    await build(
        "FROM base\nRUN i=0; while [ $i -lt 20000 ]; do echo line $i; i=$((i+1)); done; echo -n last", lines=lines
    )
    assert lines == [*(f"line {n}" for n in range(20000)), "last"]


async def test_the_leftovers_of_a_killed_daemons_build_are_removed(world: RuntimeState) -> None:
    runner = PodRunner(world)
    world.cgroups.create(f"{runner.cgroup}/left", Limits())
    PodRunner.after_recovery(world)
    assert not world.cgroups.children(runner.cgroup)
