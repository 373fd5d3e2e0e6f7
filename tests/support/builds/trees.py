"""Generates shell scripts that change file trees at random, and list them before and after. Pure.

The listing at the end of a step must equal the listing at the start of the next. That needs no model of the file
system, and an operation that fails does no harm.
"""

import random
from collections.abc import Sequence

_NAMES = "abc"
_OPERATIONS_PER_STEP = 12
_FILLING = ("mkdir -p {path}", "mkdir -p {path}/{name}", "mkdir -p {path} && echo {number} >{path}/{name}")
_OPERATIONS = (
    *_FILLING,
    "echo {number} >>{path}",
    "true >{path}",
    "rm -rf {path}",
    "rm -rf {path}/*",
    "rm -rf {path} && mkdir -p {path}/{name}",
    "rm -rf {path} && echo {number} >{path}",
    "rm -rf {path} && ln -s {other} {path}",
    "mv {path} {other}",
    "mv {path} aside && rm -rf {other} && mv aside {other}",
    "cp -a {path} aside && rm -rf {path} && mv aside {path}",
    "chmod {mode} {path}",
    "chown -h {owner} {path}",
    "chown -hR {owner} {path}",
    "touch -c -d @{number} {path}",
    'ln -f "$(find . -type f | sort | head -n 1)" {path}',
    'ln -f "$(find . -type f | sort | tail -n 1)" {path}',
    "mkfifo {path}/pipe",  # no other operation uses this name, since a write to it would block
    "setfattr -n user.{name} -v {number} {path}",
    "setfattr -x user.{name} {path}",
    'setcap cap_net_raw+ep "$(find {path} -type f | sort | head -n 1)"',
)
# Inode numbers are not listed, because in a user namespace overlayfs may show two numbers for one file.
LIST = (
    "cd /trees && {"
    " find * -exec stat -c '%n mode %A' {} + -exec stat -c '%n owner %u:%g' {} + ;"
    " find * -type l -exec stat -c '%n link %N' {} + ;"
    " find * -type f -exec stat -c '%n time %Y, links %h' {} + ;"
    """ find * -type f -exec md5sum {} + | awk '{print $2, "content", $1}';"""
    " getfattr -RPhd -e hex -m '^user|capability' * | awk '/^#/ {path = $3} /=/ {print path, $0}'; }"
)
"""The command that prints one line for each property of each path. A path starts with the name of its tree."""


def operations(tree: str, step: int) -> str:
    """Return the commands that change a tree in one step. The tree's name is the seed."""
    rng = random.Random(f"{tree} {step}")

    def path() -> str:
        return "/".join(rng.choices(_NAMES, k=rng.choice((1, 1, 2, 2, 2, 3))))

    # The first step fills the tree, so that most later operations find their paths.
    filling = rng.choices(_FILLING, k=_OPERATIONS_PER_STEP) if step == 0 else []
    return "; ".join(
        template.format(
            path=path(),
            other=path(),
            name=rng.choice(_NAMES),
            number=rng.randrange(10**9),
            mode=rng.choice(("0", "555", "644", "700", "755", "1777", "2775", "4755")),
            owner=rng.choice(("0:0", "1000:1000", "33:0", "0:50")),
        )
        for template in filling + rng.choices(_OPERATIONS, k=_OPERATIONS_PER_STEP)
    )


def script(trees: Sequence[str], step: int) -> str:
    """Return the script of a step, which leaves its listings in /listings/startN and /listings/endN."""
    commands = [f"{LIST} >/listings/start{step}" if step else "mkdir /listings"]
    for tree in trees:
        commands.append(f"mkdir -p /trees/{tree} && cd /trees/{tree} || exit 1")
        commands.append(f"{{ {operations(tree, step)}; }} 2>/dev/null")
    return "; ".join([*commands, f"{LIST} >/listings/end{step}"])


def changes(before: str, after: str) -> list[str]:
    """Return the lines that only one of two listings has."""
    old = set(before.splitlines())
    new = set(after.splitlines())
    return [f"{line} ({'lost' if line in old else 'new'})" for line in sorted(old ^ new)]
