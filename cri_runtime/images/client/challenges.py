"""Parse the ``WWW-Authenticate`` headers with which a registry requests authentication.

Registries and the proxies in front of them may put several challenges into one header, leave values unquoted, and write
names in any letter case. The parser accepts all of this.

Source: RFC 9110, section 11.6.1, and the token protocol of the distribution project.

This module is pure (it does no I/O).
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
    """An authentication challenge."""

    scheme: str
    """The authentication scheme in lowercase, such as ``bearer``."""
    parameters: dict[str, str] = field(default_factory=dict, hash=False)
    """The challenge's parameters, such as ``realm``, with lowercase keys."""


def parse_challenges(headers: Iterable[str]) -> list[Challenge]:
    """Parse every challenge of the headers, in order. Text that does not fit the grammar is skipped."""
    challenges: list[Challenge] = []
    for text in headers:
        first_index = len(challenges)
        position = 0
        while position < len(text):
            parameter = _PARAMETER.match(text, position)
            if parameter and len(challenges) > first_index:
                name, quoted, single, bare = parameter.groups()
                if quoted is not None:
                    value = _ESCAPED.sub(r"\1", quoted)
                elif single is not None:
                    value = single
                else:
                    value = bare
                challenges[-1].parameters[name.lower()] = value
                position = parameter.end()
            elif scheme := _SCHEME.match(text, position):
                challenges.append(Challenge(scheme[1].lower()))
                position = scheme.end()
            else:
                position += 1
    return challenges


def scopes(challenged: str, repository: str, actions: str, sources: Sequence[str] = ()) -> list[str]:
    """Return the scopes to request for a token, combining the challenge's scopes with the required actions.

    ``challenged`` is the ``scope`` parameter of the challenge. ``sources`` are other repositories that the request
    reads from.
    """
    by_resource = {f"repository:{repository}": actions.split(",")} if repository else {}
    by_resource |= {f"repository:{source}": ["pull"] for source in sources}
    for scope in challenged.split():
        resource, _, extra_actions = scope.rpartition(":")
        if not resource:  # such as "aws", which Amazon's public registry requests
            by_resource[scope] = []
            continue
        # A registry behind a path prefix knows the repository by a longer name, which replaces the client's name.
        if resource.endswith(f"/{repository}") and repository and resource not in by_resource:
            requested_actions = by_resource.pop(f"repository:{repository}", [])
            by_resource = {resource: requested_actions, **by_resource}
        known = by_resource.setdefault(resource, [])
        known += [action for action in extra_actions.split(",") if action not in known]
    return [f"{resource}:{','.join(names)}" if names else resource for resource, names in by_resource.items()]
