"""Realistic Dockerfiles that check themselves: a RUN fails if its assertion does not hold. Needs root."""

import io
import os
import tarfile
from typing import Any

import pytest

from knarr.cri_runtime.images.host.pack import from_host
from knarr.cri_runtime.pod.state import RuntimeState

pytestmark = pytest.mark.root


def owned_directory(name: str, mode: int, uid: int) -> bytes:
    """An archive with only a directory in it."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.type = tarfile.DIRTYPE
        entry.mode = mode
        entry.uid = uid
        entry.gid = uid
        tar.addfile(entry)
    return buffer.getvalue()


FILES: dict[str, str | bytes] = {
    "app/": "",
    "app/storage/": "",
    "a.css": "a{}",
    "overlay.tar": owned_directory("data", 0o770, 1000),
}
DOCKERFILES = {
    "an application may write into a directory that it brings": """FROM tools
RUN mkdir -p /app/storage
COPY --chown=1000:1000 app/ /app/
RUN test "$(stat -c '%u:%g' /app/storage)" = 1000:1000
USER 1000
RUN touch /app/storage/log
""",
    "made directories can be packed as ZIP, whose times begin in 1980": """FROM tools
COPY a.css /site/static/css/a.css
WORKDIR /site/made
RUN times=$(stat -c %Y /site /site/made /site/static /site/static/css /site/static/css/a.css) && \\
    for time in $times; do test $time -ge 315532800 || exit 1; done
""",
    "a copied directory can be entered": """FROM tools AS build
RUN mkdir -m 700 /out && echo ok > /out/app
FROM tools
COPY --from=build /out /srv/app
USER 1000
RUN cat /srv/app/app
""",
    "hard links stay": """FROM tools AS build
RUN mkdir /x && dd if=/dev/zero of=/x/a bs=1M count=20 && ln /x/a /x/b && ln /x/a /x/c
FROM tools
COPY --from=build /x /x
RUN test "$(stat -c %h /x/a)" = 3 && test "$(du -sm /x | cut -f1)" -le 21
""",
    "a stage has the arguments of the one that it begins from": """FROM tools AS base
ARG NAME=joe
FROM base
RUN test "$NAME" = joe
""",
    "of ENV and ARG the later one counts": """FROM tools
ENV TOOL_VERSION=1
ARG TOOL_VERSION=2
RUN test "$TOOL_VERSION" = 2
FROM tools
ARG TOOL_VERSION=2
ENV TOOL_VERSION=1
RUN test "$TOOL_VERSION" = 1
""",
    "what is mounted has its own owners and modes": """FROM tools
RUN mkdir -m 700 /there
RUN --mount=type=secret,id=s --mount=type=cache,target=/new/c --mount=type=cache,target=/there,uid=5,gid=6,mode=0750 \\
    set -- $(stat -c '%a %u:%g' /run/secrets/s /new/c /there) && test "$*" = '400 0:0 755 0:0 750 5:6'
RUN test ! -e /new && test "$(stat -c '%a %u:%g' /there)" = '700 0:0'
""",
    "an archive says what a directory of the image becomes": """FROM tools
RUN mkdir /data
ADD overlay.tar /
RUN test "$(stat -c '%u:%g %a' /data)" = '1000:1000 770'
""",
}


async def test_the_behaviors_that_dockerfiles_rely_on_hold(build: Any, world: RuntimeState) -> None:
    path = os.environ["PATH"]
    programs = ("sh", "mkdir", "ln", "touch", "cat", "stat", "test", "dd", "du", "cut")
    await from_host(world.images, programs, "tools", search=path)
    for description, text in DOCKERFILES.items():
        assert await build(text, FILES, secrets={"s": b"hidden"}), description


async def test_proxy_arguments_reach_commands_but_not_the_cache_key(build: Any) -> None:
    lines: list[str] = []
    text = "FROM base\nRUN echo $http_proxy $HTTP_PROXY $NO_PROXY"
    first = await build(text, lines=lines, build_args={"HTTP_PROXY": "http://one", "no_proxy": "x"})
    again = await build(text, lines=lines, build_args={"HTTP_PROXY": "http://other"})
    assert lines == ["http://one http://one x", "cached"] and first.id == again.id
    await build(
        "FROM base\nARG HTTP_PROXY\nRUN echo $HTTP_PROXY", lines=lines, build_args={"HTTP_PROXY": "http://other"}
    )
    assert lines[2:] == ["http://other"]
