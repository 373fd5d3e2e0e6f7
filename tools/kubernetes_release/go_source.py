"""Read the type declarations of a Go package.

Regular expressions are enough for this, because gofmt gives all of Kubernetes' files the same layout.
"""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

TYPE = re.compile(r"type (\w+) (?:= )?(\S+)")
FIELD = re.compile(r"\t(?:(\w+)\s+)?(\S+)\s+`(.*?)`")
COMMENT_TAG = re.compile(r"\s*//\s*\+([\w:]+)(?:=(.*))?")
CONSTANT = re.compile(r'^(?:\t|const )(\w+)(?: +([\w.]+))? += (?:(\w+)\()?("[^"\n]*"|[\w.]+)', re.MULTILINE)
IMPORT = re.compile(r'^(?:\t|import )(?:(\w+) )?"k8s\.io/(\S+)"$', re.MULTILINE)


@dataclass
class Declaration:
    """A Go type, or a field of a struct.

    Attributes:
        type: the type as it is written, such as ``*int32`` or ``struct``.
        tags: the values of the comment tags above the declaration, such as ``+listType=map``.
        struct_tags: a field's struct tags, such as ``json:"name"``.
        fields: a struct's fields, by protobuf number.
    """

    type: str
    tags: dict[str, list[str]] = field(default_factory=dict)
    struct_tags: dict[str, str] = field(default_factory=dict)
    fields: dict[int, Declaration] = field(default_factory=dict)

    def tag(self, name: str) -> str:
        return ", ".join(self.tags.get(name, ()))


class Package:
    """The declarations in one directory.

    Attributes:
        constants: the values of the constants, by name. A value is a literal or the name of another constant.
        values: the same values, by the name of their type.
        imports: the paths of the imported packages below ``k8s.io``, by the name that the types use for them.
    """

    def __init__(self, directory: Path) -> None:
        self.name = directory.name
        self.types: dict[str, Declaration] = {}
        self.constants: dict[str, str] = {}
        self.values: dict[str, list[str]] = defaultdict(list)
        self.imports: dict[str, str] = {}
        for path in sorted(directory.glob("*.go")):
            if "generated" not in path.name and not path.name.endswith("_test.go"):
                self._read(path.read_text("utf-8"))

    def _read(self, text: str) -> None:
        self.imports |= {alias or Path(path).name: path for alias, path in IMPORT.findall(text)}
        for name, declared_type, conversion, value in CONSTANT.findall(text):
            self.constants[name] = value
            self.values[declared_type or conversion].append(value)
        tags = {}
        fields = {}
        for line in text.splitlines():
            if match := COMMENT_TAG.fullmatch(line.rstrip()):
                tags.setdefault(match[1], []).append(match[2] or "")
            if not line or line.lstrip().startswith("//"):
                continue
            if match := TYPE.match(line):
                fields = {}
                self.types[match[1]] = Declaration(match[2], tags, fields=fields)
            elif match := FIELD.match(line):
                struct_tags = dict(re.findall(r'(\w+):"(.*?)"', match[3]))
                if number := re.search(r",(\d+)", struct_tags.get("protobuf", "")):
                    fields[int(number[1])] = Declaration(match[2], tags, struct_tags)
            tags = {}
