"""Builds from text to image: files, owners, config, cache. Needs root: layers are unpacked."""

import asyncio
import io
import os
import stat
import tarfile
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.build.errors import BuildError, DockerfileError, StepFailed
from knarr.cri_runtime.build.execute import Builder, BuildRequest, login_for
from knarr.cri_runtime.build.runner import RunResult
from knarr.cri_runtime.images.client.hosts import Auth
from knarr.cri_runtime.images.content import cleanup
from knarr.cri_runtime.images.errors import InvalidReference, UnsafeLayer
from knarr.cri_runtime.images.oci.manifest import Index, Manifest, Platform, parse_config, parse_document
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.linux.directories import remove_tree

pytestmark = pytest.mark.root(privileged=False)
Build = Callable[..., Any]
PASSWD = "root:x:0:0::/:\napp:x:1000:1000::/:\ngames:x:5:60::/:\n"
FILES = {"etc/passwd": PASSWD, "etc/group": "staff:x:50:\n"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instruction", "files"),
    [
        ("COPY a /x", {"x": "A"}),
        ("COPY a x", {"x": "A"}),
        ("COPY a /x/", {"x": None, "x/a": "A"}),
        ("COPY a d/e /x/", {"x": None, "x/a": "A", "x/e": "E"}),
        ("COPY d /x", {"x": None, "x/e": "E", "x/f": None, "x/f/g": "G", "x/l": "-> e"}),
        ("COPY d/ /x/", {"x": None, "x/e": "E", "x/f": None, "x/f/g": "G", "x/l": "-> e"}),
        ("COPY ./d/../a /x", {"x": "A"}),
        ("COPY ../a /x", {"x": "A"}),
        ("COPY /a /x", {"x": "A"}),
        ("COPY d/l /x", {"x": "E"}),
        ("COPY d/* /x/", {"x": None, "x/e": "E", "x/l": "E", "x/g": "G"}),
        ("COPY a* /x", {"x": "A"}),
        ("COPY [a-b] /x/", {"x": None, "x/a": "A"}),
        ('COPY ["b c", "/x y"]', {"x y": "BC"}),
        ("COPY --exclude=f --exclude=d/l d /x", {"x": None, "x/e": "E", "x/l": "-> e"}),
        ("COPY --exclude=f/** d /x", {"x": None, "x/e": "E", "x/f": None, "x/l": "-> e"}),
        ("COPY --exclude=a [av] /x/", {"x": None, "x/a": "A", "x/v": "V"}),
        ("COPY a yarn.lock* /x/", {"x": None, "x/a": "A"}),
        ("WORKDIR /x\nCOPY [av] /x", {"x": None, "x/a": "A", "x/v": "V"}),
        ("COPY <<EOF /x\n$V \\$V\nEOF", {"x": "v $V\n"}),
        ("COPY <<'EOF' /x\n$V\nEOF", {"x": "$V\n"}),
        ("WORKDIR /w/x\nCOPY a .", {"w": None, "w/x": None, "w/x/a": "A"}),
        ("WORKDIR w\nWORKDIR x\nCOPY a b", {"w": None, "w/x": None, "w/x/b": "A"}),
        ("COPY $V /$V", {"v": "V"}),
    ],
)
async def test_copy_puts_files_at_the_expected_paths(build: Build, instruction: str, files: dict[str, Any]) -> None:
    context = {"a": "A", "b c": "BC", "v": "V", "d/": None, "d/e": "E", "d/f/": None, "d/f/g": "G", "d/l": "-> e"}
    result = await build(f"FROM scratch\nENV V=v\n{instruction}", context)
    assert await result.files() == files


async def test_owners_and_modes(build: Build) -> None:
    result = await build(
        "FROM scratch\nCOPY . /\nCOPY a /root\nCOPY --chown=app a /named\nCOPY --chown=app:staff a /d/group\n"
        "COPY --chown=5:6 --chmod=0750 a /numbers\nCOPY --chown=games a /primary\nUSER app\nWORKDIR /home/app",
        {"a": "A", **FILES},
    )
    assert await result.stat("root") == (0o644, 0, 0)
    assert await result.stat("named") == (0o644, 1000, 1000)
    assert await result.stat("d/group") == (0o644, 1000, 50)
    assert await result.stat("d") == (0o755, 1000, 50)
    assert await result.stat("numbers") == (0o750, 5, 6)
    assert await result.stat("primary") == (0o644, 5, 60)
    assert await result.stat("home/app") == (0o755, 1000, 1000)
    assert await result.stat("home") == (0o755, 1000, 1000)


async def test_chmod_takes_symbolic_modes(build: Build) -> None:
    text = "FROM scratch\nARG M=+x\nCOPY --chmod=u=rwX,go=rX d /d/\nCOPY --chmod=$M a /a\nCOPY --chmod=go= <<E /e\nE"
    result = await build(text, {"a": "A", "d/": None, "d/f": "F", "d/g/": None})
    assert [(await result.stat(path))[0] for path in ("a", "d/f", "d/g", "e")] == [0o755, 0o644, 0o755, 0o600]


async def test_a_copy_through_a_link_of_the_image_stays_inside(build: Build) -> None:
    result = await build(
        "FROM scratch\nCOPY d /\nCOPY a /door/x",
        {"a": "A", "d/": None, "d/door": "-> /../etc/real", "d/l": "-> /etc/passwd"},
    )
    assert await result.files() == {
        "door": "-> /../etc/real",
        "l": "-> /etc/passwd",
        "etc": None,
        "etc/real": None,
        "etc/real/x": "A",
    }
    with pytest.raises(StepFailed, match="not in the build context"):
        await build("FROM scratch\nCOPY d/l /x", {"d/": None, "d/l": "-> /etc/passwd"})


LONG = "ENV A=0123456789\n" + f"ENV A={'$A' * 10}\n" * 5
"""A variable of a million characters."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instruction", "says"),
    [
        ("COPY nosuch /x", '"nosuch" is not in the build context'),
        ("COPY nosuch* /x", None),
        ("COPY ../../etc/passwd /x", "paths outside the context"),
        ("COPY a d /x", 'both a file and a directory for "/x"'),
        ("COPY d /x\nCOPY a /x/e/y", "is not a directory in the image"),
        ("COPY a /x\nCOPY d /x", "is not a directory in the image"),
        ("COPY d /x\nCOPY a /x", None),
        ('ENV a="b', 'a " is missing'),
        ("COPY --chmod=rwx a /x", "octal mode"),
        ("RUN true", "only serves images"),
        ("EXPOSE 99999", "EXPOSE takes ports"),
        ("ARG S=FOO\nSTOPSIGNAL SIG$S", 'SIGTERM or 15, not "SIGFOO"'),
        ("STOPSIGNAL SIGRTMIN+3", None),
        ("COPY --from=nosuch a b", "no such local image"),
        (f"ADD --checksum=sha256:{'0' * 64} a /x", "--checksum is for URLs and git repositories"),
        ("COPY ${X:?needed} /", "X: needed"),
        (f"{LONG}ENV A={'$A' * 10}", "the expanded text is longer than"),
        (f"ENV B={'0' * 10_000}\nENV B=${{B//0/{'x' * 1000}}}", "the expanded text is longer than"),
        (f"{LONG}ENV A=${{A%0*}}", "cannot be matched with a pattern"),
        (f"{LONG}ENV B=$A C=$A D=$A E=$A", "variables and labels are larger than"),
    ],
)
async def test_failures_name_line_and_cause(
    build: Build, store: ImageStore, instruction: str, says: str | None
) -> None:
    text = f"FROM scratch\n{instruction}"
    files = {"a": "A", "b": "B", "d/": None, "d/e": "E"}
    if says is None:
        await build(text, files)
        return
    with pytest.raises(BuildError) as caught:
        await build(text, files, tags=["x"])
    assert says in str(caught.value)
    assert caught.value.line == 1 + len(instruction.split("\n"))
    assert store.images() == []


async def test_the_config_matches_docker(build: Build) -> None:
    text = """FROM scratch
COPY etc /etc
ARG VERSION=1
LABEL version=$VERSION "a b"='c d'
ENV A=1 B="two words" PATH=/bin
ENV C=$A-$B
EXPOSE 80 53/udp 7000-7001
VOLUME /data
USER app:staff
WORKDIR /srv
STOPSIGNAL SIGINT
HEALTHCHECK CMD ["true"]
SHELL ["/bin/bash", "-c"]
CMD a b
ENTRYPOINT ["x"]
MAINTAINER me
ONBUILD COPY . /
"""
    result = await build(text, FILES, build_args={"VERSION": "2"}, labels={"extra": "y"})
    config = result.image.config
    assert config.labels == {"version": "2", "a b": "c d", "extra": "y"}
    assert config.environment == {"A": "1", "B": "two words", "PATH": "/bin", "C": "1-two words"}
    assert config.exposed_ports == ("53/udp", "7000/tcp", "7001/tcp", "80/tcp")
    assert (config.volumes, config.user, config.working_dir) == (("/data",), "app:staff", "/srv")
    assert (config.stop_signal, config.healthcheck) == ("SIGINT", {"Test": ["CMD", "true"]})
    assert (config.cmd, config.entrypoint) == (("/bin/bash", "-c", "a b"), ("x",))
    assert (config.author, config.on_build) == ("me", ("COPY . /",))
    assert [h.empty_layer for h in config.history].count(False) == len(config.diff_ids)


async def test_a_new_entrypoint_resets_the_bases_command(build: Build) -> None:
    await build("FROM scratch\nCMD old", tags=["base"])
    assert (await build('FROM base\nENTRYPOINT ["x"]')).image.config.cmd is None
    assert (await build('FROM base\nCMD new\nENTRYPOINT ["x"]')).image.config.cmd == ("/bin/sh", "-c", "new")
    assert (await build("FROM base")).image.config.cmd == ("/bin/sh", "-c", "old")


async def test_arguments(build: Build) -> None:
    text = """ARG G=global
FROM scratch
ARG G
ARG N=default
ARG E=x
ENV E=env
LABEL g=$G n=$N e=$E u=$UNKNOWN a=$TARGETOS
ARG TARGETOS
LABEL b=$TARGETOS
"""
    labels = (await build(text, build_args={"N": "given"})).image.config.labels
    assert labels == {"g": "global", "n": "given", "e": "env", "u": "", "a": "", "b": "linux"}


async def test_stages(build: Build) -> None:
    text = """FROM scratch AS one
COPY --chown=7:8 a /out/a
FROM scratch AS unneeded
COPY nosuch /
FROM one AS two
COPY b /out/b
FROM scratch
COPY --from=two /out /got
COPY --from=0 /out/a /zero
"""
    result = await build(text, {"a": "A", "b": "B"})
    assert await result.files() == {"got": None, "got/a": "A", "got/b": "B", "zero": "A"}
    assert await result.stat("got/a") == (0o644, 7, 8)
    assert len(result.image.layers) == 2


async def test_triggers_of_the_base_run_first(build: Build) -> None:
    await build("FROM scratch\nONBUILD COPY a /from-trigger\nONBUILD LABEL x=y", tags=["base"])
    result = await build("FROM base\nCOPY a /b", {"a": "A"})
    assert await result.files() == {"from-trigger": "A", "b": "A"}
    assert result.image.config.labels == {"x": "y"}
    assert result.image.config.on_build == ()


async def test_a_trigger_can_copy_from_a_stage(build: Build) -> None:
    text = "FROM scratch AS src\nCOPY a /\nFROM scratch AS base\nONBUILD COPY --from=src /a /b\nFROM base"
    assert await (await build(text, {"a": "A"})).files() == {"b": "A"}


async def test_a_trigger_keeps_its_heredocs(build: Build) -> None:
    base = await build(
        "FROM scratch\nONBUILD COPY <<EOF <<-RAW /d/\n$X\nEOF\n\tr\n\tRAW\nONBUILD ENV A=b", tags=["base"]
    )
    assert base.image.config.on_build == ("COPY <<EOF <<-RAW /d/\n$X\nEOF\n\tr\nRAW", "ENV A=b")
    result = await build("FROM base")
    assert await result.files() == {"d": None, "d/EOF": "\n", "d/RAW": "r\n"}
    assert result.image.config.environment["A"] == "b"


def archive(mode: str) -> bytes:
    """Return a tar with one file owned by UID 9, compressed according to ``mode``."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=f"w:{mode}") as tar:
        info = tarfile.TarInfo("inside/f")
        info.size = 1
        info.uid = 9
        tar.addfile(info, io.BytesIO(b"F"))
    return buffer.getvalue()


@pytest.mark.parametrize("mode", ["", "gz", "bz2", "xz"])
async def test_add_unpacks_local_archives(build: Build, mode: str) -> None:
    files = {"x.tar": archive(mode), "plain": "not an archive"}
    result = await build("FROM scratch\nADD x.tar plain /d/\nCOPY x.tar /kept", {**files})
    st = await result.stat("d/inside/f")
    assert st == (0o644, 9, 0)
    assert (await result.stat("kept"))[1] == 0


@pytest.mark.root
async def test_devices_of_an_archive_are_in_the_image(build: Build) -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, kind in (("dev/null", tarfile.CHRTYPE), ("pipe", tarfile.FIFOTYPE)):
            info = tarfile.TarInfo(name)
            info.type = kind
            info.mode = 0o666
            info.devmajor = 1
            info.devminor = 3
            tar.addfile(info)
    result = await build(
        "FROM scratch AS base\nADD x.tar /\nFROM scratch\nCOPY --from=base / /\n", {"x.tar": buffer.getvalue()}
    )
    (top, *_) = await result.store.lower_dirs(result.image.id)
    null = (top / "dev/null").stat()
    assert (null.st_mode, null.st_rdev) == (stat.S_IFCHR | 0o666, os.makedev(1, 3))
    assert (top / "pipe").is_fifo()


async def test_add_does_not_unpack_with_unpack_false(build: Build) -> None:
    result = await build("FROM scratch\nADD --unpack=false x.tar /d/", {"x.tar": archive("")})
    assert (await result.stat("d/x.tar"))[1] == 0


async def test_a_hostile_archive_is_refused(build: Build) -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("../evil"))
    with pytest.raises(StepFailed, match="escapes the destination"):
        await build("FROM scratch\nADD x.tar /", {"x.tar": buffer.getvalue()})


async def test_a_hostile_context_is_refused(builder: Builder, tmp_path: Any) -> None:
    with tarfile.open(tmp_path / "c.tar", "w") as tar:
        tar.addfile(tarfile.TarInfo("../evil"))
    with pytest.raises(UnsafeLayer):
        await builder.build(BuildRequest(b"FROM scratch", tmp_path / "c.tar"))
    assert not list((tmp_path / "store/ingest").iterdir())


async def test_a_build_returns_before_its_context_is_removed(build: Build, monkeypatch: pytest.MonkeyPatch) -> None:
    reported = threading.Event()
    removed = threading.Event()

    def remove(path: Path) -> None:
        assert threading.current_thread().daemon  # or the runtime could not exit before the removal ends
        assert reported.wait(30)
        remove_tree(path)
        assert not path.exists()
        removed.set()

    monkeypatch.setattr(cleanup, "remove_tree", remove)
    await build("FROM scratch\nCOPY a /a", {"a": "A"})
    reported.set()
    assert await asyncio.to_thread(removed.wait, 60)


async def test_a_repeated_build_is_the_same_image(build: Build) -> None:
    text = "FROM scratch\nCOPY a /a\nCMD x"
    first = await build(text, {"a": "A"}, tags=["one"])
    again = await build(text, {"a": "A"}, tags=["one"])
    assert again.image.id == first.image.id
    assert (first.cached, again.cached) == (0, 1)
    changed = await build(text, {"a": "B"})
    assert (changed.cached, changed.image.id == first.image.id) == (0, False)
    other = await build(text + "\nLABEL a=b", {"a": "A"})
    assert other.cached == 1
    uncached = await build(text, {"a": "A"}, use_cache=False)
    assert uncached.cached == 0
    assert uncached.image.layers == first.image.layers


async def test_a_fixed_epoch_gives_one_digest_everywhere(build: Build, store: ImageStore, tmp_path: Any) -> None:
    text = "FROM scratch\nCOPY a /a\nCMD x"
    first = await build(text, {"a": "A"}, build_args={"SOURCE_DATE_EPOCH": "1"}, use_cache=False)
    other = Builder(ImageStore(tmp_path / "other"), builder_fetch)
    image = await other.build(
        BuildRequest(text.encode(), tmp_path / "context0.tar", build_args={"SOURCE_DATE_EPOCH": "1"})
    )
    assert image.id == first.image.id
    assert image.config.created == "1970-01-01T00:00:01Z"


async def builder_fetch(reference: str, platform: Any, auth: Any, report: Any) -> Any:
    """Fail on any attempt to pull."""
    raise AssertionError(reference)


async def test_the_cache_survives_a_restart_and_the_loss_of_its_layer(
    build: Build, store: ImageStore, builder: Builder
) -> None:
    text = "FROM scratch\nCOPY a /a"
    first = await build(text, {"a": "A"}, tags=["one"])
    await store.remove("one")
    assert first.image.layers[0].descriptor.digest in store.blobs  # the cache holds it
    assert (await build(text, {"a": "A"})).cached == 1
    builder.cache.clear()
    await store.prune(unused=True)
    assert store.usage().used_bytes == 0


async def test_invalid_requests_are_reported(build: Build, builder: Builder, tmp_path: Any) -> None:
    with pytest.raises(InvalidReference):
        await build("FROM scratch", tags=["Bad Tag"])
    with pytest.raises(BuildError, match="Dockerfile:1: nosuch: no such local image, and nosuch: not in registry"):
        await build("FROM nosuch")
    with pytest.raises(BuildError, match="create it with 'ctl image from-host PROGRAM --tag python:host'"):
        await build("FROM python:host")
    with pytest.raises(BuildError, match='no "Dockerfile" in the build context'):
        await builder.build(BuildRequest(None, None))
    with pytest.raises(DockerfileError, match="Dockerfile:2: unknown instruction RNU; did you mean RUN"):
        await build("FROM scratch\nRNU x")
    for epoch in ("noon", "9" * 17):
        with pytest.raises(BuildError, match=f'must be a number of seconds since 1970, not "{epoch}"'):
            await build("FROM scratch", build_args={"SOURCE_DATE_EPOCH": epoch})


async def test_the_epoch_has_a_default_in_a_global_argument_and_may_be_unset(build: Build) -> None:
    text = "ARG SOURCE_DATE_EPOCH=1704067200\nFROM scratch AS source\nFROM scratch\nLABEL a=b"
    assert (await build(text)).image.config.created == "2024-01-01T00:00:00Z"
    assert (await build(text, build_args={"SOURCE_DATE_EPOCH": "0"})).image.config.created == "1970-01-01T00:00:00Z"
    for unset in ("", "context", "source"):
        arguments = {"SOURCE_DATE_EPOCH": unset}
        assert (await build(text, build_args=arguments)).image.config.created > "2025"
        shown = await build(f"{text}\nARG SOURCE_DATE_EPOCH\nLABEL a=$SOURCE_DATE_EPOCH", build_args=arguments)
        assert shown.image.config.labels == {"a": ""}


async def test_concurrent_builds_of_one_tag(build: Build, store: ImageStore) -> None:
    results = await asyncio.gather(*(build("FROM scratch\nCOPY a /a", {"a": "A"}, tags=["t"]) for _ in range(4)))
    assert len({result.image.layers for result in results}) == 1
    assert store.get("t").id in {result.image.id for result in results}


async def test_a_new_directory_is_0755_regardless_of_the_context_mode(build: Build) -> None:
    result = await build("FROM scratch\nCOPY . /all\nCOPY . /b/\nCOPY d /like", {"d/": None, "d/f": "F"})
    assert [(await result.stat(path))[0] for path in ("all", "b", "like")] == [0o755, 0o755, 0o755]


async def test_copy_with_parents(build: Build) -> None:
    tree = {"x/a/one.txt": "1", "x/b/two.txt": "2", "x/b/no.md": "3", "x/link": "-> b"}
    result = await build("FROM scratch\nCOPY --parents x/a/one.txt ./x/b /p\n", tree)
    assert await result.files() == {
        **dict.fromkeys(("p", "p/x", "p/x/a", "p/x/b")),
        "p/x/a/one.txt": "1",
        "p/x/b/two.txt": "2",
        "p/x/b/no.md": "3",
    }
    result = await build("FROM scratch\nCOPY --parents ./x/./*/*.txt /p/\n", tree)
    files = {name: content for name, content in (await result.files()).items() if content is not None}
    assert files == {"p/a/one.txt": "1", "p/b/two.txt": "2"}
    result = await build("FROM scratch\nCOPY --parents **/*.txt /\n", tree)
    files = {name: content for name, content in (await result.files()).items() if content is not None}
    assert files == {"x/a/one.txt": "1", "x/b/two.txt": "2"}
    result = await build("FROM scratch\nCOPY --parents x/nosuch* /p/\n", tree)
    assert await result.files() == {"p": None}
    result = await build("FROM scratch\nCOPY --parents=false x/a/one.txt /p/\n", tree)
    assert await result.files() == {"p": None, "p/one.txt": "1"}


async def test_parents_keep_their_mode(build: Build) -> None:
    tree = {"x/": None, "x/y/f": "1"}
    result = await build("FROM scratch\nCOPY --parents x/y/f /p/\n", tree)
    assert await result.stat("p/x") == (0o755, 0, 0)
    result = await build("FROM scratch\nCOPY --parents --chown=5:6 --exclude=*/b x /p/\n", {"x/a": "", "x/b": ""})
    assert sorted(await result.files()) == ["p", "p/x", "p/x/a"] and await result.stat("p/x/a") == (0o644, 5, 6)


async def test_a_base_image_for_another_platform_is_reported(build: Any) -> None:
    await build("FROM scratch", tags=("base",))
    result = await build("FROM --platform=linux/riscv64 base\nENV A=1")
    [warning] = [text for _, status, text in result.steps if status == "warning"]
    assert warning == f"the local image base is for {Platform.host()}, and no registry has it for linux/riscv64"


@pytest.mark.parametrize(
    ("text", "requested", "expected"),
    [
        ("FROM --platform=$BUILDPLATFORM base", "linux/riscv64", "linux/riscv64"),
        ("FROM --platform=$BUILDPLATFORM base AS first\nFROM first", "linux/arm/v6", "linux/arm/v6"),
        ("FROM --platform=linux/arm/v6 small", "linux/riscv64", "linux/riscv64"),
        ("FROM --platform=$BUILDPLATFORM base", "linux/aarch64", "linux/arm64"),
        ("FROM small AS first\nFROM first", "linux/riscv64", "linux/arm/v6"),
        ("FROM --platform=linux/arm/v6 small", "", "linux/arm/v6"),
    ],
)
async def test_the_image_has_the_requested_platform(build: Build, text: str, requested: str, expected: str) -> None:
    """The expected values are BuildKit's. Where it fails for lack of a base, they are the classic builder's."""
    await build("FROM scratch", tags=["base"])
    await build("FROM scratch", tags=["small"], platform="linux/arm/v6")
    result = await build(f"{text}\nCOPY a /a", {"a": "A"}, platform=requested)
    assert str(result.image.config.platform) == expected


async def test_several_platforms_become_an_index(build: Build, store: ImageStore) -> None:
    await build("FROM scratch", tags=["base"])
    text = "FROM --platform=$BUILDPLATFORM base\nARG TARGETARCH\nCOPY bin/$TARGETARCH /bin/app\n"
    files = {"bin/amd64": "x86", "bin/arm64": "arm"}
    result = await build(text, files, platform="linux/amd64,linux/arm64", tags=["app"])
    assert await result.files() == {"bin": None, "bin/app": "arm" if Platform.host().architecture == "arm64" else "x86"}
    target = store.target(normalize("app"))
    assert target is not None
    await store.sweep()
    index = parse_document(store.blobs.read(target.digest), target.media_type)
    assert isinstance(index, Index) and [str(m.platform) for m in index.manifests] == ["linux/amd64", "linux/arm64"]
    for manifest in index.manifests:
        document = parse_document(store.blobs.read(manifest.digest), manifest.media_type)
        assert isinstance(document, Manifest)
        config = parse_config(store.blobs.read(document.config.digest))
        assert config.platform == manifest.platform
        assert all(layer.digest in store.blobs for layer in document.layers)


async def test_a_linked_layer_is_safe_from_sweeps_on_another_stage(
    build: Build, store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ensure(layer: Any, diff_id: Any, chain: Any) -> Any:
        held.append(chain[-1] in store._held)
        return await unpack(layer, diff_id, chain)

    held: list[bool] = []
    unpack = store.snapshots.ensure
    await build("FROM scratch\nCOPY a /a\nCOPY --link b /b", {"a": "A", "b": "B"})
    monkeypatch.setattr(store.snapshots, "ensure", ensure)
    again = await build("FROM scratch\nCOPY b /b", {"b": "B"})
    assert again.cached == 1 and held == [True]


async def test_an_index_has_no_programs_for_another_platform(build: Build, store: ImageStore) -> None:
    await build("FROM scratch\nCOPY a /a", {"a": "A"}, tags=["base"])
    with pytest.raises(BuildError, match=r"base: no such local image for linux/riscv64, and .* not in registry"):
        await build("FROM base", platform=f"{Platform.host()},linux/riscv64", tags=["app"])
    assert [image.repo_tags for image in store.images()] == [("docker.io/library/base:latest",)]


async def test_a_failed_pull_does_not_deny_that_the_base_image_exists(build: Build) -> None:
    await build("FROM scratch\nCOPY a /a", {"a": "A"}, tags=["base"])
    for text in ("FROM base", "FROM scratch\nCOPY --from=base /a /a"):
        with pytest.raises(BuildError, match="base: the build's pull option rules out the local image, and base: not"):
            await build(text, pull=True)


@pytest.mark.parametrize("pull", [False, True])
async def test_the_base_image_matches_the_platform(
    build: Build, store: ImageStore, builder: Builder, pull: bool
) -> None:
    native = await build("FROM scratch\nCOPY a /a", {"a": "ours"}, tags=["base"])
    other = await build("FROM scratch\nCOPY a /a", {"a": "other"}, platform="linux/riscv64")

    async def fetch(reference: str, platform: Platform, auth: Any, report: Any) -> Any:
        assert (reference, str(platform)) == ("base", "linux/riscv64")
        await store.name(other.image.id, {str(normalize("base")): other.image.manifest})
        return other.image

    builder._fetch = fetch
    assert await (await build("FROM base", platform="linux/riscv64", pull=pull)).files() == {"a": "other"}
    assert store.get("base").id == native.image.id


def test_credentials_for_a_path_take_precedence_over_those_for_the_registry() -> None:
    registry = Auth("whole")
    team = Auth("team")
    logins = {"quay.io": registry, "quay.io/team": team, "docker.io": Auth("hub")}
    chosen = [login_for(normalize(name), logins) for name in ("quay.io/team/a:1", "quay.io/teams/a", "ghcr.io/team/a")]
    assert chosen == [team, registry, None]


async def test_a_command_runs_again_with_a_different_network_or_secret(
    build: Build, builder: Builder, tmp_path: Path
) -> None:
    networks: list[str] = []

    class FakeRunner:
        @asynccontextmanager
        async def run(self, action: Any, *_: Any) -> AsyncIterator[RunResult]:
            networks.append(action.network)
            (upper := tmp_path / f"upper{len(networks)}").mkdir()
            yield RunResult(0, upper)

    builder.runner = FakeRunner()
    secrets = "--mount=type=secret,id={},env=A --mount=type=secret,id=b,env=B"
    for flags in (
        "",
        "--network=none",
        "--network=default",
        secrets.format("a"),
        secrets.format("c"),
        "--network=none",
    ):
        await build(f"FROM scratch\nCOPY a /a\nRUN {flags} /a", {"a": "A"}, secrets={"a": b"1", "b": b"2", "c": b"3"})
    assert networks == ["default", "none", "default", "default"]


async def test_commands_for_another_architecture_are_refused_with_a_remedy(build: Build, builder: Builder) -> None:
    builder.runner = object()  # type: ignore[assignment]  # never called
    with pytest.raises(StepFailed, match="cannot run programs for riscv64: move RUN to a stage FROM --platform="):
        await build("FROM scratch\nCOPY a /a\nRUN /a", {"a": "A"}, platform="linux/riscv64")
