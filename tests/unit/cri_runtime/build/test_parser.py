"""Dockerfile text to nodes and instructions: scenarios, and errors with their line."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.instructions import (
    Arg,
    Command,
    Copy,
    Env,
    Expose,
    From,
    Healthcheck,
    Instruction,
    Label,
    OnBuild,
    Run,
    Shell,
    Volume,
    read,
)
from knarr.cri_runtime.build.parser import parse


def only(text: str) -> Instruction:
    """The one instruction after a FROM."""
    return read(parse(f"FROM scratch\n{text}".encode()))[1]


def lines(text: str) -> list[tuple[str, str, int]]:
    """Keyword, arguments and line of each node."""
    return [(n.keyword, n.text, n.line) for n in parse(text.encode()).nodes]


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("from a", [("FROM", "a", 1)]),
        ("\ufeffFROM a", [("FROM", "a", 1)]),
        ("FROM a\r\nCMD b\r\n", [("FROM", "a", 1), ("CMD", "b", 2)]),
        ("# c\n\nFROM a # not a comment", [("FROM", "a # not a comment", 3)]),
        ("FROM a\nRUN x \\\n  y", [("FROM", "a", 1), ("RUN", "x   y", 2)]),
        (
            "FROM a\nRUN x \\\n# comment\n\n  y \\  \n  z\nCMD q",
            [("FROM", "a", 1), ("RUN", "x   y   z", 2), ("CMD", "q", 7)],
        ),
        ("# escape=`\nFROM a\nRUN c:\\ `\n d", [("FROM", "a", 2), ("RUN", "c:\\  d", 3)]),
        ("# syntax=docker/dockerfile:1\n# escape=\\\nFROM a", [("FROM", "a", 3)]),
        (
            "# syntax = mirror.example/docker/dockerfile:1.7-labs\n# check=skip=all;error=true\nFROM a",
            [("FROM", "a", 3)],
        ),
        ("# hello\n# escape=`\nFROM a", [("FROM", "a", 3)]),
        ("FROM a\nRUN x\\", [("FROM", "a", 1), ("RUN", "x", 2)]),
        ("FROM a\nRUN x\\\\\nCMD y", [("FROM", "a", 1), ("RUN", "x\\\\", 2), ("CMD", "y", 3)]),  # an escaped backslash
        ("FROM a\nWORK\\\nDIR /x", [("FROM", "a", 1), ("WORKDIR", "/x", 2)]),
    ],
)
def test_lines_become_nodes(text: str, nodes: list[tuple[str, str, int]]) -> None:
    assert lines(text) == nodes


def test_heredocs() -> None:
    copy = only("COPY --chmod=0755 <<EOF <<-'RAW' /x/\na $b\nEOF\n\tc $d\nRAW")
    assert isinstance(copy, Copy)
    assert [(d.name, d.content, d.expand) for d in copy.documents] == [
        ("EOF", "a $b\n", True),
        ("RAW", "c $d\n", False),
    ]
    assert (copy.sources, copy.target, copy.chmod) == ((), "/x/", "0755")
    with pytest.raises(DockerfileError, match=r"Dockerfile:2: .*not terminated"):
        only("RUN <<EOF\necho")


@pytest.mark.parametrize("text", ['python -c "print((1) <<N)"', "echo 'as in <<EOF'", "cat <<<EOF"])
def test_text_that_only_looks_like_a_heredoc_is_not_parsed_as_one(text: str) -> None:
    assert only(f"RUN {text}") == Run(2, f"RUN {text}", text)


def test_flags_may_be_quoted() -> None:
    copy = only("""COPY --from="builder" --chown='app:staff' --exclude="a b" x y""")
    assert isinstance(copy, Copy)
    assert (copy.from_, copy.chown, copy.exclude, copy.sources) == ("builder", "app:staff", ("a b",), ("x",))


@pytest.mark.parametrize(
    ("text", "line", "says"),
    [
        ("FROM a\nCOPPY a b", 2, "unknown instruction COPPY; did you mean COPY?"),
        ("FROM a\n\n\nXYZZY", 4, "unknown instruction XYZZY; valid instructions are ADD, ARG"),
        ("FROM", 1, "FROM requires an argument"),
        ("FROM a b", 1, "must be FROM image or FROM image AS name"),
        ("FROM a AS 1x", 1, "invalid stage name"),
        ("RUN x\nFROM a", 1, "only ARG is allowed before the first FROM"),
        ("ARG x", 1, "there is no FROM"),
        ("FROM a\nCOPY x", 2, "at least one source and a destination"),
        ("FROM a\nCOPY --chwon=1 x y", 2, "does not support the flag --chwon"),
        ("FROM a\nCOPY --from=a --from=b x y", 2, "takes --from only once"),
        ("FROM a\nADD --from=a x y", 2, "does not support the flag --from"),
        ("FROM a\nENV x", 2, "needs a value"),
        ("FROM a\nENV a=b c", 2, "takes name=value pairs"),
        ("FROM a\nARG A =2", 2, "needs a name"),
        ("FROM a\nSHELL sh -c", 2, "JSON form"),
        ("FROM a\nHEALTHCHECK x", 2, "HEALTHCHECK NONE or"),
        ("FROM a\nHEALTHCHECK --interval=5 CMD x", 2, "a duration such as 30s"),
        ("FROM a\nONBUILD FROM b", 2, "cannot trigger FROM"),
        ("# escape=x\nFROM a", 1, "escape character"),
        ("# syntax=example/buildpack:1\nFROM a", 1, 'frontend "example/buildpack:1"'),
        ("FROM a\nCOPY --from=$B x y", 2, "define a stage with FROM $B AS name"),
        ("FROM a\nCMD [1]", 2, "only strings in its JSON form"),
        ("# escape=`\n# escape=`\nFROM a", 2, "specified twice"),
    ],
)
def test_errors_are_reported_with_their_line(text: str, line: int, says: str) -> None:
    with pytest.raises(DockerfileError) as caught:
        read(parse(text.encode()))
    assert caught.value.line == line
    assert says in str(caught.value)
    assert str(caught.value).startswith(f"Dockerfile:{line}: ")


@pytest.mark.parametrize("data", [b"", b"\n\n# only comments\n"])
def test_an_empty_file_is_refused(data: bytes) -> None:
    with pytest.raises(DockerfileError, match="empty"):
        parse(data)


def test_invalid_utf8_is_refused_with_its_line() -> None:
    with pytest.raises(DockerfileError, match=r"Dockerfile:2: .*UTF-8"):
        parse(b"FROM a\nRUN \xff")


@given(st.text(alphabet="FROM RUN\\\n\t#=<EOF`'\"$[]{}-", max_size=60))
def test_the_parser_raises_only_dockerfile_errors(text: str) -> None:
    try:
        read(parse(text.encode()))
    except DockerfileError as err:
        assert str(err)


def test_forms() -> None:
    assert only('CMD ["a", "b c"]') == Command(2, 'CMD ["a", "b c"]', "CMD", ("a", "b c"))
    assert only("ENTRYPOINT a b") == Command(2, "ENTRYPOINT a b", "ENTRYPOINT", "a b")
    assert only("CMD [not json") == Command(2, "CMD [not json", "CMD", "[not json")
    assert only("RUN a && b") == Run(2, "RUN a && b", "a && b")
    assert only('SHELL ["/bin/bash", "-c"]') == Shell(2, 'SHELL ["/bin/bash", "-c"]', ("/bin/bash", "-c"))
    assert only("ENV a b c") == Env(2, "ENV a b c", (("a", "b c"),))
    assert only('ENV a=b c="d e"') == Env(2, 'ENV a=b c="d e"', (("a", "b"), ("c", '"d e"')))
    assert only('LABEL "x y"=z') == Label(2, 'LABEL "x y"=z', (('"x y"', "z"),))
    assert only("ARG a b=c") == Arg(2, "ARG a b=c", (("a", None), ("b", "c")))
    assert only("EXPOSE 80 90/udp") == Expose(2, "EXPOSE 80 90/udp", ("80", "90/udp"))
    assert only('VOLUME ["/a b"]') == Volume(2, 'VOLUME ["/a b"]', ("/a b",))
    assert only("ONBUILD COPY --from=x a b") == OnBuild(2, "ONBUILD COPY --from=x a b", "COPY --from=x a b")
    assert only("HEALTHCHECK --interval=1m30s --retries=2 CMD x y") == Healthcheck(
        2,
        "HEALTHCHECK --interval=1m30s --retries=2 CMD x y",
        {"Test": ["CMD-SHELL", "x y"], "Interval": 90_000_000_000, "Retries": 2},
    )
    copy = only('COPY ["a b", "c", "d/"]')
    assert isinstance(copy, Copy)
    assert (copy.sources, copy.target) == (("a b", "c"), "d/")
    begin = read(parse(b"FROM --platform=linux/arm64 a AS Build"))[0]
    assert isinstance(begin, From)
    assert (begin.name, begin.platform) == ("build", "linux/arm64")
