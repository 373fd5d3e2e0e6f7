"""Generates builds, valid and invalid, from a seed. Pure."""

import random
import re
from dataclasses import dataclass, replace

from support.builds.files import MARKED_FILES, MTIME, TEXT_FILES, File, archive, generate_context
from support.builds.grammar import LAYER_RULES, RULES

STAMP = "tmp/stamp"
"""A file with random content. If it is the same after a second build, its step came from the cache."""
_RARE_WEIGHT = 0.04
_SYMBOLS = str.maketrans({"¶": "\n", "→": "\t", "∅": ""})


@dataclass(frozen=True)
class Build:
    """One call of ``docker build``."""

    dockerfile: str
    files: dict[str, File]
    options: tuple[str, ...] = ()


@dataclass(frozen=True)
class Case:
    """Builds that run one after the other in the same directory."""

    name: str
    builds: tuple[Build, ...]
    script: str = ""
    """What a container of the image runs before it is committed."""


def generate(seed: int, count: int) -> list[Case]:
    return [_Generator(f"{seed}-{number}").case() for number in range(count)]


def generate_layers(name: str) -> Case:
    """Generate a valid build that only changes files and their owners."""
    return _Generator(name, LAYER_RULES).layer_case()


def case_of(name: str, dockerfile: str) -> Case:
    """Create a case with the given Dockerfile and a generated context."""
    return Case(name, (Build(dockerfile, generate_context(random.Random(name), name) | MARKED_FILES),))


class _Generator:
    def __init__(self, name: str, rules: dict[str, str] = RULES) -> None:
        self._name = name
        self._rng = random.Random(name)
        self._rules = {**rules, "case": name, "stage": "base"}
        # One error hides all other results. So most cases are long and valid, and the unusual lines are in short ones.
        self._is_short = self._chance(0.35)

    def case(self) -> Case:
        files = generate_context(self._rng, self._name)
        if self._chance(0.2):
            files[self._rng.choice((".dockerignore",) * 4 + ("Dockerfile.dockerignore",))] = self._ignore_file()
        options = [self._text("build option") for _ in range(self._rng.randrange(3))]
        stages = 1 if self._is_short else self._rng.choice((1, 1, 1, 2, 2, 3))
        lines = [self._text("header")]
        names = []
        for number in range(stages):
            lines += self._stage(number, names)
        if names and self._chance(0.1):
            options.append(f"--target={self._rng.choice([*names, *names, '0', 'missing'])}")
        is_rebuilt = not self._is_short and self._chance(0.25)
        if is_rebuilt:
            lines.append(f"RUN cat /proc/sys/kernel/random/uuid >/{STAMP} # {self._name}")
        text = "\ufeff" * self._chance(0.03) + "\n".join(lines) + self._rng.choice(("\n", "\n", ""))
        if self._chance(0.03):
            text = text.replace("\n", "\r\n")
        first = Build(text, files, tuple(options))
        return Case(self._name, (first, self._change(first)) if is_rebuilt else (first,))

    def layer_case(self) -> Case:
        files = {**generate_context(self._rng, self._name), **MARKED_FILES, "marked.tar": File(archive(MARKED_FILES))}
        return Case(
            self._name, (Build(self._text("dockerfile"), files, ("--network=none",)),), self._text("container's script")
        )

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _text(self, rule: str, rare_weight: float = _RARE_WEIGHT) -> str:
        groups = zip(re.split(r"\s+\|\| ", self._rules[rule]), (1, rare_weight), strict=False)
        weighted = [(text, weight) for group, weight in groups for text in re.split(r"\s+\| ", group)]
        (choice,) = self._rng.choices(*zip(*weighted, strict=True))
        return re.sub("«(.*?)»", lambda match: self._text(match[1], rare_weight), choice).translate(_SYMBOLS)

    def _ignore_file(self) -> File:
        patterns = [self._text("filter") for _ in range(self._rng.randint(1, 3))]
        separator = self._rng.choice(("\n", "\r\n", " \n# comment\n\n "))
        return File(separator.join(patterns).encode(), mtime=MTIME + self._rng.randrange(10**6))

    def _stage(self, number: int, names: list[str]) -> list[str]:
        """Generate the lines of a stage, and add its name to ``names``."""
        base = self._rng.choice(names).lower() if names and self._chance(0.5) else self._text("image")
        name = self._rng.choice(("", f"stage{number}", f"Build-{number}", "repeated"))
        lines = [f"FROM {self._text('platform')}{base}" + (f" {self._rng.choice(('AS', 'as'))} {name}" if name else "")]
        if self._chance(0.4):
            lines.append(self._rng.choice(("ARG A B", "ENV A=a/b/c.tar.gz B=foofoo", "ARG VERSION=1.2.3 EMPTY=")))
        count = 1 if self._is_short else self._rng.randint(2, 5)
        lines += [
            self._make_sloppy(self._text("instruction", 1 if self._is_short else _RARE_WEIGHT)) for _ in range(count)
        ]
        if name:
            names.append(name)
            self._rules["stage"] += f" | {name} | {name.upper()}"
        return [*lines, f"COPY --from={number - 1} /tmp /previous"] if number and self._chance(0.3) else lines

    def _make_sloppy(self, instruction: str) -> str:
        """Sometimes change the case of the keyword and the white space, or add a typing error."""
        line, newline, documents = instruction.partition("\n")
        may_mistype = self._is_short and not re.search("from=|://|RUN", line)  # no other host or command may result
        if may_mistype and self._chance(0.3):
            at = self._rng.randrange(len(line))
            line = line[:at] + self._rng.choice(("", *" \"'\\$=#/*,")) + line[at + self._rng.randrange(2) :]
        if self._chance(0.1):
            line = re.sub(r"^\w+", lambda match: "  " + match[0].lower(), line)
        if self._chance(0.15):
            line = re.sub(" ", lambda _: self._text("blank") if self._chance(0.5) else " ", line)
        return line + " " * self._chance(0.05) + newline + documents

    def _change(self, build: Build) -> Build:
        """Change the context, the options or the Dockerfile, as a user does between two builds."""
        files = dict(build.files)
        kind = self._rng.choice(("content", "content", "mode", "time", "owner", "remove", "add", "other", "other"))
        for path in self._rng.sample([path for path in TEXT_FILES if path != "src/main.py"], 5):
            match kind:
                case "content":
                    files[path] = replace(files[path], content=files[path].content.upper(), mtime=MTIME + 100)
                case "mode":
                    files[path] = replace(files[path], mode=0o640)
                case "time":
                    files[path] = replace(files[path], mtime=MTIME + 100)
                case "owner":
                    files[path] = replace(files[path], owner=99)
                case "remove":
                    del files[path]
                case "add":
                    files[f"{path}.txt"] = File(self._name.encode())
        if kind != "other":
            return replace(build, files=files)
        head, separator, tail = build.dockerfile.rpartition("RUN cat /proc")
        changes = (
            replace(build, files={**files, ".dockerignore": self._ignore_file()}),
            replace(build, options=(*build.options, "--build-arg=A=changed")),
            replace(build, dockerfile=f"{head}{self._text('setting')}\n{separator}{tail}"),
        )
        return self._rng.choice(changes)
