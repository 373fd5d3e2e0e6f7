"""Parse the ``WWW-Authenticate`` headers with which a registry asks for a login. Pure.

Registries and the proxies before them may put several challenges into one header, leave values unquoted, and write
names in any letter case. The parser accepts all of this.

Source: RFC 9110, section 11.6.1, and the token protocol of the distribution project.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

_TOKEN = r"[\w!#$%&'*+.^`|~-]+"
_PARAMETER = re.compile(rf"""[\s,]*({_TOKEN})\s*=\s*(?:"((?:[^"\\]|\\.)*)"?|'([^']*)'|([^\s,]*))""")
_SCHEME = re.compile(rf"[\s,]*({_TOKEN})")
_ESCAPED = re.compile(r"\\(.)")


@dataclass(frozen=True)
class Challenge:
    """One way to log in."""

    scheme: str
    """Lower case."""
    parameters: dict[str, str] = field(default_factory=dict, hash=False)
    """Keys are lower case."""


def parse_challenges(headers: Iterable[str]) -> list[Challenge]:
    """Parse every challenge of the headers, in order. Text that does not fit the grammar is skipped."""
    challenges: list[Challenge] = []
    for text in headers:
        begun, position = len(challenges), 0
        while position < len(text):
            parameter = _PARAMETER.match(text, position)
            if parameter and len(challenges) > begun:
                name, quoted, single, bare = parameter.groups()
                value = _ESCAPED.sub(r"\1", quoted) if quoted is not None else single if single is not None else bare
                challenges[-1].parameters.setdefault(name.lower(), value)
                position = parameter.end()
            elif scheme := _SCHEME.match(text, position):
                challenges.append(Challenge(scheme[1].lower()))
                position = scheme.end()
            else:
                position += 1
    return challenges


def scopes(asked: str, repository: str, actions: str, sources: Sequence[str] = ()) -> list[str]:
    """The scopes to request for a token: those in the registry's challenge, and those that the next request needs.

    ``asked`` is the scope of the challenge. If the registry is behind a path, it has a longer repository name than the
    client: that name replaces ours. ``sources`` are other repositories that the request reads from.
    """
    wanted = {f"repository:{repository}": actions.split(",")} if repository else {}
    wanted |= {f"repository:{source}": ["pull"] for source in sources}
    for scope in asked.split():
        resource, _, more = scope.rpartition(":")
        if resource.endswith(f"/{repository}") and repository:
            mine = wanted.pop(f"repository:{repository}", [])
            wanted = {resource: mine, **wanted}
        known = wanted.setdefault(resource, [])
        known += [action for action in more.split(",") if action not in known]
    return [f"{resource}:{','.join(names)}" for resource, names in wanted.items()]
