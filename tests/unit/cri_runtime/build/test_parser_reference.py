"""Compares the instructions and line numbers of our parser with those of PyPI's dockerfile-parse, if it is installed.

An empty line ends a continued instruction in dockerfile-parse, but not in Docker or knarr, so no case contains one.
"""

import io

import pytest

from knarr.cri_runtime.build.parser import parse

peer = pytest.importorskip("dockerfile_parse", reason="dockerfile-parse is not installed")

CORPUS = [
    "FROM a\nRUN b\n",
    "# comment\n\nFROM a AS b\n  # indented\n\tRUN c\n",
    "FROM a\nRUN b \\\n  c \\\n  d\nCMD e\n",
    "FROM a\nRUN b \\\n# within\n  && c\nLABEL d=e\n",
    'from a\nenv A=1 B="2 3"\ncopy --chown=1:2 x y /z/\nENTRYPOINT ["a", "b"]\n',
    "ARG V=1\nFROM a:$V\nONBUILD RUN b\nHEALTHCHECK --interval=5s CMD c\n",
    "# escape=`\nFROM a\nRUN b `\n  c\nUSER d\n",
    "FROM a\r\nRUN b \\\r\n c\r\nWORKDIR /d\r\n",
    "FROM a\nRUN b # no comment\nRUN 'c \\\\ d'\n",
]


@pytest.mark.parametrize("text", CORPUS)
def test_the_same_instructions_from_the_same_lines(text: str) -> None:
    reference = peer.DockerfileParser(fileobj=io.BytesIO(text.encode())).structure
    expected = [(e["instruction"], e["startline"] + 1) for e in reference if e["instruction"] != "COMMENT"]
    assert [(node.keyword, node.line) for node in parse(text.encode()).nodes] == expected
