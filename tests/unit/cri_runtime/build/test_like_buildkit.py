"""Unusual Dockerfiles give the results that BuildKit gives.

tests/contract/engine/test_generated_builds.py compares the same kinds of input with the real program.
"""

import lzma

import pytest
from support.builds.files import File, archive
from support.builds.generator import generate

from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.inputs import BuildInputs
from knarr.cri_runtime.build.instructions import read
from knarr.cri_runtime.build.parser import parse
from knarr.cri_runtime.build.plan import plan_build

pytestmark = pytest.mark.root
CONTEXT = {"a": "A", "b": "B", "b c": "C", "src/one": "1", "src/lib/two": "2", "src/lib/deep/three": "3", "l": "-> no"}


def warnings_of(result):
    return [text for _, status, text in result.steps if status == "warning"]


@pytest.mark.parametrize(
    ("lines", "files"),
    [
        ("COPY src/** /o/", {"o/one": "1", "o/two": "2", "o/deep/three": "3"}),
        ("COPY **/*e /o/", {"o/one": "1"}),
        ("COPY [!a] /o/", {"o/a": "A"}),
        ("WORKDIR /o\nCOPY a b /o", {"o/a": "A", "o/b": "B"}),
        ("COPY src/lib/deep a /o", {"o/three": "3", "o/a": "A"}),
        ("COPY --exclude=lib --exclude=!lib/deep src /", {"one": "1", "lib/deep/three": "3"}),
        ("ARG V=a # it's a comment\nCOPY $V /", {"a": "A"}),
        ("COPY <<EOF /o\na\\nb \\\\\nEOF", {"o": "anb \\\n"}),
        ("FROM scratch AS s\nCOPY a /\nFROM s AS s\nCOPY b /\nFROM s", {"a": "A", "b": "B"}),
    ],
)
async def test_files_are_copied_without_a_warning(build, lines, files):
    result = await build(f"FROM scratch\n{lines}", CONTEXT)
    assert {path: text for path, text in (await result.files()).items() if text} == files
    assert warnings_of(result) == []


async def test_only_the_last_of_several_files_remains_in_a_file(build):
    result = await build("FROM scratch\nCOPY [ab] /o", CONTEXT)
    assert await result.files() == {"o": "B"}
    assert "write /o/ to copy them into a directory" in warnings_of(result)[0]


async def test_an_unknown_owner_is_root(build):
    result = await build("FROM scratch\nCOPY a /\nCOPY --chown=clerk b /", CONTEXT)
    assert warnings_of(result) == [
        'Dockerfile:3: the image has no user "clerk" in /etc/passwd, so the files belong to 0:0'
    ]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('COPY "b c" /', "use the JSON form"),
        ("COPY missing/* /", 'the directory of "missing/*"'),
        ("COPY l* /", 'the broken link "l"'),
        ("COPY [b-a] /", "not a valid pattern"),
        ("COPY [ /", "not a valid pattern"),
        ("COPY --parents a /", "--parents needs"),
        ("COPY --chown a /", "--chown needs a value"),
        ("COPY --link --chown=app a /", "--link cannot look up"),
        ("HEALTHCHECK --interval=1us CMD a", "less than 1ms"),
        ("EXPOSE web:80", '"web:80" is invalid'),
        ("\\", "no instruction follows"),
        ("FROM First", "in lower case"),
        ("ONBUILD RUN cat <<EOF>/o\nEOF", "never ends"),
        ("ONBUILD RUN echo $((1 << 2))", "never ends"),
    ],
)
async def test_what_only_docker_refuses_is_built_with_a_warning(build, line, reason):
    warning = warnings_of(await build(f"FROM scratch AS first\n{line}", CONTEXT))[0]
    assert warning.startswith("Dockerfile:2: this build will fail with Docker, because ")
    assert reason in warning


def test_a_space_may_precede_the_name_of_a_here_document():
    (node,) = parse(b"RUN cat << 'EOF' >/o\n$A\nEOF").nodes
    assert [(document.content, document.expand) for document in node.heredocs] == [("$A\n", False)]


async def test_the_history_has_the_values_of_variables_but_no_credentials(build):
    text = 'FROM scratch\nARG F NPM_TOKEN DB_PASS\nARG COPY=$NPM_TOKEN\nCOPY $F /\nCMD ["a", "b"]'
    result = await build(text, CONTEXT, build_args={"F": "a", "NPM_TOKEN": "hunter2", "DB_PASS": "pw"})
    assert [entry.created_by for entry in result.image.config.history] == [
        "ARG F=a NPM_TOKEN=xxxxx DB_PASS=xxxxx",
        "ARG COPY=xxxxx",
        "COPY a / # buildkit",
        'CMD ["a" "b"]',
    ]


def test_a_generated_dockerfile_is_planned_or_refused_with_its_line():
    errors = []
    for case in generate(3, 300):
        try:
            dockerfile = parse(case.builds[0].dockerfile.encode())
            BuildInputs().add(plan_build(read(dockerfile), {}, escape=dockerfile.escape), {}, {}, dockerfile.escape)
        except BuildError as err:
            errors.append(err)
    assert 0 < len(errors) < 150
    assert [str(err) for err in errors if not err.line] == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ADD cut.xz /", "ADD cut.xz /: the archive is damaged"),
        ("ADD cut.xz /a", '"/a" is not a directory'),
        ('COPY ["a\\u0000", "/"]', "NUL character"),
        ("COPY <<.. /o/\n..", "is not a file name"),
        ("STOPSIGNAL ²", "takes a signal"),
    ],
)
async def test_bad_input_is_refused_with_its_line(build, line, message):
    packed = lzma.compress(archive({"large": File(bytes(8 << 20))}), preset=0)
    with pytest.raises(BuildError, match=f"^Dockerfile:3: .*{message}"):
        await build(f"FROM scratch\nCOPY a /\n{line}", {"a": "A", "cut.xz": packed[:-100]})


async def test_a_file_that_only_looks_compressed_is_copied(build):
    assert await (await build("FROM scratch\nADD a /", {"a": "BZhello"})).files() == {"a": "BZhello"}
