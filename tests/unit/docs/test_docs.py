"""Everything that the documents name exists: files, functions, links, commands and their flags."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.ctl import main
from knarr.ctl.lib.parsing.cli import Command, Group

ROOT = Path(__file__).resolve().parents[3]
DIRECTORIES = (
    "control",
    "cri_runtime",
    "ctl",
    "docs",
    "examples",
    "knarr",
    "protos",
    "proxy",
    "raftstore",
    "tests",
    "tools",
)
FILES = {str(path.relative_to(ROOT)) for directory in DIRECTORIES for path in (ROOT / directory).rglob("*")}
DOCUMENTS = sorted(
    [
        ROOT / "README.md",
        ROOT / "SECURITY.md",
        *(path for directory in DIRECTORIES for path in (ROOT / directory).rglob("*.md")),
    ]
)

CODE_BLOCK = re.compile(r"^```\w*\n(.*?)^```", re.MULTILINE | re.DOTALL)
FULL_NAME = re.compile(rf"`((?:{'|'.join(DIRECTORIES)})/[\w./-]*)(?::\s(\w+))?`")
FILE_NAME = re.compile(r"`((?!\.)[\w./-]+\.(?:py|sh|S)|[\w/-]+/)`")
PLACEHOLDER = re.compile(r"[A-Z]{4}")  # as in control/api/groups/GROUP.py
LINK = re.compile(r"\]\((?!https?:)([^)\s#]*)#?([^)\s]*)\)")
COMMAND = re.compile(r"(?:\$ )?((?:ctl|make|pytest|python3? -m) [^|;&#]+)")

for_all_documents = pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))


@for_all_documents
def test_named_files_exist(document: Path) -> None:
    """Full paths are relative to the repository root; others to the document's directory or one named in full."""
    text = CODE_BLOCK.sub("", document.read_text())
    full = {path.rstrip("/") for path, _ in FULL_NAME.findall(text) if not PLACEHOLDER.search(path)}
    directories = {str(document.relative_to(ROOT).parent), *(name if name in FILES else "" for name in full)}
    directories |= {str(Path(name).parent) for name in full}
    short = {name.strip("./") for name in FILE_NAME.findall(text) if not PLACEHOLDER.search(name)} - full
    known = [f"/{path}" for path in FILES if path.startswith(tuple(directories - {"", "."}))]
    missing = {name for name in short if not any(path.endswith(f"/{name}") for path in known)}
    assert missing | {name for name in full if not (ROOT / name).exists()} == set()


@for_all_documents
def test_named_functions_exist(document: Path) -> None:
    for path, name in FULL_NAME.findall(document.read_text()):
        if name:
            defined = rf"^\s*(async )?(def|class) {name}\b|^{name}\b.* = "
            assert re.search(defined, (ROOT / path).read_text(), re.MULTILINE), f"{path}: {name}"


@for_all_documents
def test_link_targets_exist(document: Path) -> None:
    for name, heading in LINK.findall(CODE_BLOCK.sub("", document.read_text())):
        target = document.parent / name if name else document
        assert target.exists(), name
        assert not heading or heading in anchors(target), f"{name}#{heading}"


def anchors(document: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings."""
    headings = re.findall(r"^#+ (.*)$", document.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@for_all_documents
def test_documented_commands_exist(document: Path) -> None:
    checks = {"ctl": unknown_to_ctl, "make": unknown_to_make}
    assert [
        f"{' '.join(words)}: {unknown}"
        for words in commands(document.read_text())
        for unknown in checks.get(words[0], missing_modules)(words)
    ] == []


def commands(text: str) -> Iterator[list[str]]:
    """The commands in a document: lines of code blocks, also indented ones, and code in sentences."""
    lines = [line for block in CODE_BLOCK.findall(text) for line in block.splitlines()]
    lines += re.findall(r"^    (\S.*)$", text, re.MULTILINE)
    lines += [" ".join(code.split()) for code in re.findall(r"`([^`]+)`", CODE_BLOCK.sub("", text))]
    for line in lines:
        if match := COMMAND.match(re.sub(r"\$\([^)]*\)", "VALUE", line)):
            yield match[1].split()


def unknown_to_ctl(words: list[str]) -> Iterator[str]:
    """Commands and long flags that ctl does not have. Flags after the first argument may be another program's."""
    command: Command | Group = main.ROOT
    flags = {"--help", "--version", *long_flags(command)}
    remaining = iter(words[1:])
    for word in remaining:
        if word == "--":
            return
        if word.startswith("--"):
            if word.partition("=")[0] not in flags:
                yield word
            elif isinstance(command, Group) and any(word in p.names and not p.is_flag for p in command.parameters):
                next(remaining, None)  # the option's value is not a subcommand
        elif isinstance(command, Group) and not word.startswith("-"):
            child = command.find(word)
            if child is None and word.isalpha() and word.islower():
                yield word
            command = child or command
            flags |= long_flags(command)
        elif not word.startswith("-") and getattr(command, "options_first", False):
            return


def long_flags(command: Command | Group) -> set[str]:
    names = [name for parameter in command.parameters for text in parameter.names for name in text.split("/")]
    return {name for name in names if name.startswith("--")}


def unknown_to_make(words: list[str]) -> set[str]:
    if any(word.startswith("ENVTEST=") for word in words):  # the Makefile of an operator, not ours
        return set()
    return {word for word in words[1:] if "=" not in word} - targets()


def targets() -> set[str]:
    phony = re.search(r"^\.PHONY: (.*)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert phony is not None
    return set(phony[1].split())


def missing_modules(words: list[str]) -> Iterator[str]:
    """The module of ``python -m``, and the files given to pytest."""
    if words[0] != "pytest" and words[2] != "pytest":
        module = words[2].replace(".", "/")
        if not any((ROOT / file).exists() for file in (f"{module}.py", f"{module}/__main__.py")):  # through the links
            yield words[2]
    for word in words:
        if word.startswith("tests/") and not PLACEHOLDER.search(word) and word.partition("::")[0] not in FILES:
            yield word


def test_the_request_walkthrough_names_files() -> None:
    assert len(FULL_NAME.findall((ROOT / "docs/internals/request.md").read_text())) > 30


def test_make_help_lists_every_target() -> None:
    output = subprocess.run(["make", "-C", ROOT, "help"], capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r"^make ([\w-]+) ", output, re.MULTILINE)) == targets() - {"help"}
