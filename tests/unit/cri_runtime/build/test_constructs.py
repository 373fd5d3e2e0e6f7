"""The constructs in the Dockerfiles of official images and popular projects, and their meaning."""

from typing import Any

import pytest

from knarr.cri_runtime.build.instructions import From, read
from knarr.cri_runtime.build.parser import parse
from knarr.cri_runtime.build.plan import plan_build
from knarr.cri_runtime.build.state import Action, CopyFiles, RunCommand, StageState, apply, begin
from knarr.cri_runtime.images.oci.manifest import ImageConfig, Platform

BASE = ImageConfig(env=("PATH=/usr/bin", "HOME=/root"), cmd=("sh",), architecture="amd64")


def last_stage(text: str, **arguments: str) -> tuple[StageState, list[Action]]:
    """Return the last stage's state and actions."""
    file = parse(text.encode())
    plan = plan_build(read(file), arguments, platform=Platform("linux", "arm64"), escape=file.escape)
    state = begin(StageState(BASE, arguments, plan.global_args, file.escape))
    actions = []
    for instruction in plan.stages[-1].instructions:
        state, action = apply(state, instruction)
        actions += [action] if action else []
    return state, actions


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("ENV PATH $PATH:/usr/local/go/bin", "env", ("PATH=/usr/bin:/usr/local/go/bin", "HOME=/root")),
        ("ENV LANG C.UTF-8\nENV GPG_KEYS A B  C", "env", (*BASE.env, "LANG=C.UTF-8", "GPG_KEYS=A B  C")),
        ("ENV A=1\nENV A=2 B=$A", "env", (*BASE.env, "A=2", "B=1")),
        ("ENV V=1.22.3\nENV S=${V%.*} M=${V%%.*} U=${U:-x}", "env", (*BASE.env, "V=1.22.3", "S=1.22", "M=1", "U=x")),
        ("ENV A='$x' B=\"a b\" C=a\\ b D=\\$x", "env", (*BASE.env, "A=$x", "B=a b", "C=a b", "D=$x")),
        ("ENV A=1 \\\n    # why\n\n    B=2", "env", (*BASE.env, "A=1", "B=2")),
        ("ARG V=1\nENV V=$V", "env", (*BASE.env, "V=1")),
        ("ENV V=1\nARG V=2\nLABEL v=$V", "labels", {"v": "2"}),
        ("ARG A=1 B=$A\nLABEL v=$B", "labels", {"v": "1"}),
        ("ARG TARGETARCH\nLABEL v=$TARGETARCH", "labels", {"v": "arm64"}),
        ("ARG TARGETARCH=amd64\nLABEL v=$TARGETARCH", "labels", {"v": "amd64"}),
        ("ARG TARGETSTAGE\nLABEL v=$TARGETSTAGE", "labels", {"v": "default"}),
        (
            'LABEL "org.x.title"="a b" \\\n      org.x.url=https://x/?a=b',
            "labels",
            {"org.x.title": "a b", "org.x.url": "https://x/?a=b"},
        ),
        ('ENTRYPOINT ["docker-entrypoint.sh"]\nCMD ["postgres"]', "cmd", ("postgres",)),
        ('ENTRYPOINT ["docker-entrypoint.sh"]', "cmd", None),
        ("CMD exec java $JAVA_OPTS -jar /app.jar", "cmd", ("/bin/sh", "-c", "exec java $JAVA_OPTS -jar /app.jar")),
        (
            'SHELL ["/bin/bash", "-o", "pipefail", "-c"]\nCMD a | b',
            "cmd",
            ("/bin/bash", "-o", "pipefail", "-c", "a | b"),
        ),
        ("ENTRYPOINT []", "entrypoint", ()),
        ("STOPSIGNAL SIGQUIT", "stop_signal", "SIGQUIT"),
        (
            "ARG PORT=9000\nEXPOSE 80 443/TCP 53/udp $PORT 8080:81",
            "exposed_ports",
            ("443/tcp", "53/udp", "80/tcp", "81/tcp", "9000/tcp"),
        ),
        ('VOLUME ["/data"]\nVOLUME /a /b', "volumes", ("/a", "/b", "/data")),
        ("ENV H=/app\nWORKDIR $H\nWORKDIR ../srv/./x", "working_dir", "/srv/x"),
        ("USER ${UID:-1000}:${GID:-1000}", "user", "1000:1000"),
        (
            "HEALTHCHECK --interval=1m30s --timeout=0 --retries=3 CMD curl -f http://x/ || exit 1",
            "healthcheck",
            {"Test": ["CMD-SHELL", "curl -f http://x/ || exit 1"], "Interval": 90 * 10**9, "Retries": 3},
        ),
        (
            "ONBUILD COPY --chown=1 . /usr/src/app\nONBUILD RUN npm ci",
            "on_build",
            ("COPY --chown=1 . /usr/src/app", "RUN npm ci"),
        ),
        ("maintainer NGINX Docker Maintainers <x@y>", "author", "NGINX Docker Maintainers <x@y>"),
    ],
)
def test_instructions_set_the_fields_of_the_config(text: str, field: str, value: Any) -> None:
    assert getattr(last_stage(f"FROM x\n{text}")[0].config, field) == value


def test_commands_with_comments_and_blank_lines_between() -> None:
    text = (
        "FROM x\nRUN set -eux; \\\n\t\\\n# first\n\tapt-get update; \\\n\n\t  # then\n\trm -rf /var/lib/apt/lists/*\n"
    )
    _, [run] = last_stage(text)
    assert isinstance(run, RunCommand)
    assert run.argv == ("/bin/sh", "-c", "set -eux; \t\tapt-get update; \trm -rf /var/lib/apt/lists/*")


def test_mounts_of_package_managers() -> None:
    flags = (
        "--mount=type=cache,target=/root/.npm,sharing=locked --mount=type=bind,source=package.json,target=package.json"
    )
    _, [_, run] = last_stage(f"FROM x\nWORKDIR /usr/src\nRUN {flags} \\\n    npm ci --omit=dev")
    assert isinstance(run, RunCommand) and run.argv[-1] == "npm ci --omit=dev"
    assert [(m.kind, m.target, m.source) for m in run.mounts] == [
        ("cache", "/root/.npm", "/"),
        ("bind", "/usr/src/package.json", "package.json"),
    ]


def test_copies_of_many_kinds() -> None:
    text = """ARG GO=1.22
FROM --platform=$BUILDPLATFORM golang:${GO}-alpine as Build
from x
workdir /app
copy package.json yarn.lock* ./
COPY --from=build --chown=node:node /out/ .
COPY --link --chmod=0755 <<-'EOF' /usr/local/bin/start
\texec "$@"
\tEOF
"""
    stages = plan_build(read(parse(text.encode())), {}).stages
    assert [stage.base for stage in stages] == ["golang:1.22-alpine", "x"]
    copies = [action for action in last_stage(text)[1] if isinstance(action, CopyFiles)]
    assert [(c.sources, c.target, c.from_, c.owner) for c in copies] == [
        (("package.json", "yarn.lock*"), "/app/", "", ""),
        (("/out/",), "/app/", "build", "node:node"),
        ((), "/usr/local/bin/start", "", ""),
    ]
    assert copies[2].documents[0].content == 'exec "$@"\n' and not copies[2].linked


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.encode("utf-8-sig"),
        lambda text: text.replace("\n", "\r\n").encode("utf-16"),  # as PowerShell's > does
        lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
        lambda text: b"# gr\xfc\xdfe aus Latin-1\n" + text.encode(),
    ],
)
def test_a_dockerfile_means_the_same_however_it_is_saved(save: Any) -> None:
    text = "FROM x\nRUN a \\\n  b\nCOPY <<E /e\nü\nE\n"
    [start, run, copy] = read(parse(save(text)))
    assert isinstance(start, From)
    assert (start.image, run.text, copy.documents[0].content) == ("x", "RUN a   b", "ü\n")  # type: ignore[attr-defined]
