"""Generates a Compose project from a seed, with the flags and the environment with which to read it.

The keys and their values come from values.txt. A project may have an override file, ``extends``, ``include``, anchors
and env files. About one project in three has a sloppy or wrong value on purpose.
"""

import json
import re
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

VARIABLES = {"WORD": "word", "NUMBER": "2", "YES": "true", "EMPTY": "", "SPACES": "a  b", "DOLLAR": "a$b"}
WRONG_TYPES = ("null", "[]", "{}", "1", "true", "word", '""', "[a]", "[1]", "[null]", "[[a]]", "{a: b}", "[{a: b}]")
TEXT_PARTS = (
    *("a", "b c", "/", "=", ":", "é", "#", "'", "}", "{a}", "$$", "$$WORD", "$${WORD}", "$1", "$ ", "$(a)", "\n"),
    *("$WORD", "${WORD}", "$UNSET", "${SPACES}", "$DOLLAR", "${A}", "${B:-b}", "${COMPOSE_PROJECT_NAME}"),
)
COMMAND_PARTS = (
    *("run", "--flag=1", "-c", "a", "'a b'", '"a b"', "a\\ b", "''", '""', '"a && b"', "'a;b'", "$$HOME", "${SPACES}"),
    *('"a\\"b"', "'a\\b'", '"a\\nb"', "a\\tb", "*", "#a", "é", "\n", "\\\n", "\t", "`a b`", "$$(a b)", '"$$(a)"', "2"),
    *("&&", "&", "|", ";", ">", "2>&1", "< a", ">>a", "{a,b}", '"(a)"'),
)
ENV_VALUES = (
    *("a", "a b ", "", "a#b", "a # b", " # b", "'a $WORD'", '"a $WORD"', '"a\\nb\\$c\\"d"', "'a\\'b\\n'", "a\\nb"),
    *('"a\nb"', '"a" # b', "${A}", "${UNSET:-b}", "$$a", "a=b", '{"a": 1}', "é", "`a`", '"\\0101\\d"', "a'b", "a\t#b"),
)
SCALARS = (
    *("1", "1.0", "1.50", "true", "True", "yes", "null", '""', "0755", "0x1F", "1e3", "1_000", "22:22", "-1", "089"),
    *("12345678901234567890123", "0.00001", "1234567.5"),
)
EXTENSIONS = (
    *("{volumes: [{path: /a}], ports: [{a: [b]}]}", "[a, a]", "{a: <text>, b: null, c: false, d: []}", "a"),
    *("{command: [a], secrets: [{a: b}], config: [{a: 1}, {a: 2}]}", "{ports: [1-65535], devices: [[a]]}"),
)
CHOICES = {
    "flag": ("true", "false", "true", "false", '"true"', '"False"', "yes", "off", '"${YES}"', '"${UNSET:-false}"'),
    "integer": ("0", "1", "1", "3", '"1"', '"${NUMBER}"'),
    "size": ("64m", "1G", "1.5gb", "512MiB", "1 GB", "1024", '"2048"', "0", '"${NUMBER}k"', "100b"),
    "duration": ("5s", "90s", "1m30s", "1.5h", "500ms", "0s", '"${NUMBER}m"', "1d", "1w2d3h"),
    "path": (".", "./a", "a/b/", "../a", "/a/b", "/a/../b/", "~/a", '"${WORD}"', "./a//b/."),
    "extension": EXTENSIONS,
}
SOURCES = {
    "secrets": ("file: <path>", "environment: WORD", "external: true"),
    "configs": ("file: <path>", "environment: WORD", "external: true", "content: <text>"),
}
RESOURCE_NAMES = {"networks": "back", "volumes": "data", "secrets": "key", "configs": "site"}


@dataclass
class Case:
    """The files of a project by their paths, the command line after ``compose``, and the environment."""

    files: dict[str, str] = field(default_factory=dict)
    arguments: list[str] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=lambda: dict(VARIABLES))

    def write(self, directory: Path) -> None:
        for name, text in self.files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text)


def read_values() -> dict[str, list[tuple[list[str], list[str], list[str]]]]:
    """Return the lines of values.txt for each section, as their paths, usual values and sloppy values."""
    sections = {}
    for line in Path(__file__).with_name("values.txt").read_text().splitlines():
        if line.startswith("["):
            rows = sections[line.strip("[]")] = []
        elif line and not line.startswith("#"):
            paths, _, values = line.partition("  ")
            usual, _, sloppy = values.partition(" || ")
            rows.append((paths.split(","), usual.split(" | "), sloppy.split(" | ") if sloppy else []))
    return sections


VALUES = read_values()


def quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def text(rng: Random, depth: int = 0) -> str:
    """Return a string with variables, whose defaults may contain further variables."""
    choices = [part for part in TEXT_PARTS if not depth or part != "\n"]
    parts = rng.choices(choices, k=rng.randint(1, 3))
    if depth < 2 and rng.random() < 0.4:
        operator = rng.choice((":-", ":-", "-", ":+", "+", "?", ":?"))
        name = "WORD" if "?" in operator else rng.choice(("WORD", "EMPTY", "UNSET"))
        parts.insert(rng.randrange(len(parts)), f"${{{name}{operator}{text(rng, depth + 1)}}}")
    return "".join(parts)


def command(rng: Random) -> str:
    parts = rng.choices(COMMAND_PARTS, k=rng.randint(1, 6))
    if rng.random() < 0.05:
        parts.append(rng.choice(("'", '"', "\\", "(a)", ")", "`")))
    return quote("".join(part + rng.choice((" ", " ", " ", "")) for part in parts))


def pairs(rng: Random) -> str:
    names = rng.sample(("A", "B", "WORD", "a.b-c", "C_1", "command", "volumes", "$WORD"), rng.randint(0, 4))
    if rng.random() < 0.5:
        return "[" + ", ".join(quote(rng.choice((name, f"{name}=", f"{name}={text(rng)}"))) for name in names) + "]"
    return "{" + ", ".join(f"{name}: {rng.choice((rng.choice(SCALARS), quote(text(rng))))}" for name in names) + "}"


def port(rng: Random) -> str:
    address = rng.choice(("", "", "", "127.0.0.1:", "0.0.0.0:", "[::1]:", "::1:", "${EMPTY}:"))
    numbers = rng.choice(("80:80", "8080:80", ":80", "0:80", "8000-8002:80", "98-101:98-101", "${NUMBER}:53", "080:80"))
    if not address and rng.random() < 0.3:
        numbers = rng.choice(("80", "80-81"))
    return quote(address + numbers + rng.choice(("", "", "/tcp", "/udp", "/UDP", "/sctp")))


def mount(rng: Random) -> str:
    source = rng.choice(("", "data:", "data:", ".:", "./a/:", "../a:", "/a/b/:", "//a:", "~/a:", "~:", ".a:", "./a b:"))
    target = rng.choice(("/a", "/a/", "/b", "/c//d/../e", "//f", "/${WORD}", "relative"))
    options = rng.sample(("ro", "rw", "z", "Z", "cached", "nocopy", "rshared", "U"), rng.choice((0, 0, 1, 2)))
    return quote(source + target + (f":{','.join(options)}" if source and options else ""))


def env_file(rng: Random) -> str:
    lines = []
    for name in rng.choices(("A", "B", "TAG", "WORD", "a.b"), k=rng.randint(0, 4)):
        start = rng.choice(("{}=", "{}=", "export {}=", "  {} = ", "{}: ")).format(name)
        lines += [start + rng.choice(ENV_VALUES), *rng.sample(("", "# a='", "NUMBER", "UNSET"), rng.randint(0, 1))]
    if rng.random() < 0.01:
        lines.append(rng.choice(("A B=c", 'A="b', "A=${", "[section]", 'A="b"c', "A/B=c", "A=${UNSET?}")))
    ending = rng.choice(("\n", "\n", "\r\n"))
    return rng.choice(("", "", "\ufeff")) + "".join(line + ending for line in lines)


PLACEHOLDERS = {"text": lambda rng: quote(text(rng)), "command": command, "pairs": pairs, "port": port, "mount": mount}


def to_yaml(tree: dict, indent: str = "") -> str:
    """Format nested dictionaries whose other values are YAML text already."""
    lines = []
    for key, value in tree.items():
        if value and isinstance(value, dict):
            lines.append(f"{indent}{key}:\n{to_yaml(value, indent + '  ')}")
        else:
            lines.append(f"{indent}{key}: {value}\n")
    return "".join(lines)


class Generator:
    """Builds one case. All of its services draw from the same few keys, so that merging has conflicts to resolve."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.case = Case()
        self.needs_mistake = self.chance(0.35)
        self.rows = {}
        for section, rows in VALUES.items():
            sample = self.rng.sample(rows, 10 if section == "services" else 2)
            self.rows[section] = [(self.rng.choice(paths), usual, sloppy) for paths, usual, sloppy in sample]

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def expand(self, value: str) -> str:
        """Replace the placeholders in a value."""

        def choose(match: re.Match) -> str:
            if match[1] in CHOICES:
                return self.expand(self.rng.choice(CHOICES[match[1]]))
            return PLACEHOLDERS[match[1]](self.rng)

        return re.sub(r"<([a-z]+)>", choose, value)

    def item(self, section: str, may_have_tags: bool = False) -> dict:
        """Return the keys of a service or resource."""
        item = {}
        for path, usual, sloppy in self.rows[section]:
            if self.chance(0.4):
                continue
            value = self.rng.choice(usual)
            if self.needs_mistake and self.chance(0.2):
                self.needs_mistake = False
                value = self.rng.choice(sloppy if sloppy and self.chance(0.7) else WRONG_TYPES)
            if may_have_tags and self.chance(0.15):
                value = f"{self.rng.choice(('!reset', '!override'))} {value}"
            *parents, key = path.split(".")
            parent = item
            for name in parents:
                if not isinstance(parent.get(name), dict):
                    parent[name] = {}
                parent = parent[name]
            parent[key] = self.expand(value)
        return item

    def service(self) -> dict:
        return {"image": "app", **self.item("services")}

    def main_file(self) -> dict:
        document = {}
        web = self.service()
        services = {"web": web, "db": {"image": "db"}}
        if self.chance(0.2):
            document["version"] = '"3.8"'
        if self.chance(0.2):
            document["name"] = self.rng.choice(("store", "${WORD}", "My.Store", "${EMPTY:-a}"))
        if self.chance(0.2):
            document["x-common"] = "&common\n" + to_yaml(self.service(), "  ")
            web["<<"] = "*common"
        if self.chance(0.15):
            services["worker"] = {"extends": self.rng.choice(("web", "{service: web}")), **self.item("services", True)}
        if self.chance(0.15):
            self.case.files["part/base.yaml"] = to_yaml({"services": {"base": self.service()}})
            web["extends"] = "{file: part/base.yaml, service: base}"
        if self.chance(0.15):
            self.case.files["part/compose.yaml"] = to_yaml({"services": {"part": self.service()}})
            options = self.rng.choice(("", ", env_file: a.env", ", project_directory: ."))
            document["include"] = f"[{{path: part/compose.yaml{options}}}]" if options else "[part/compose.yaml]"
        document["services"] = services
        for section, name in RESOURCE_NAMES.items():
            resource = self.item(section) if self.chance(0.5) else {}
            if section in SOURCES:
                key, _, value = self.rng.choice(SOURCES[section]).partition(": ")
                resource[key] = self.expand(value)
            document[section] = {name: resource or "null"}
        if self.chance(0.5):
            services["db"] |= {"networks": "[back]", "volumes": "[data:/a]", "secrets": "[key]", "configs": "[site]"}
        return document

    def generate(self) -> Case:
        case = self.case
        case.files["compose.yaml"] = to_yaml(self.main_file())
        for directory in ("", "part/"):
            case.files |= {directory + name: env_file(self.rng) for name in (".env", "a.env", "b.env")}
            case.files[f"{directory}raw.env"] = "# a\nA='$WORD' # b\n  B=b \nWORD\n"
        if self.chance(0.35):
            override = {"services": {"web": self.item("services", True)}, "networks": {"back": self.item("networks")}}
            name = self.rng.choice(("compose.override.yaml", "part/later.yaml"))
            case.files[name] = to_yaml(override)
            if name.startswith("part/"):
                case.arguments += ["-f", "compose.yaml", "-f", name]
        for flag in ("--profile=debug", "--project-name=other", "--env-file=b.env", "--all-resources"):
            if self.chance(0.15):
                case.arguments.append(flag)
        case.arguments += ["config", self.rng.choice(("--format=json", "--format=yaml"))]
        if self.chance(0.1):
            case.arguments.append("web")
        return case


def generate(seed: int) -> Case:
    return Generator(seed).generate()
