"""Generate compatibility.md from the tables in the code: ``python docs/generate_compatibility.py``.

To add a section, write a function that yields its blocks of Markdown, and list it in ``SECTIONS``.
"""

import textwrap
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path

from control.api import ingressaccess
from control.api.kinds import SERVED
from control.api.support.check import classify_fields
from control.api.support.unsupported import GAPS, LIMITS, Gap

PAGE = Path(__file__).with_name("compatibility.md")
WIDTH = 120


def paragraph(text: str) -> str:
    """Text, wrapped to the width of the page."""
    return textwrap.fill(" ".join(text.split()), WIDTH, break_long_words=False, break_on_hyphens=False)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A Markdown table."""
    lines = (header, ["---"] * len(header), *rows)
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


@cache
def _locations() -> dict[str, tuple[str, str]]:
    """The kind and the path where users find each field. A path in a Pod is preferred, then the shortest."""
    locations: dict[str, tuple[str, str]] = {}
    for kinds in ([kind for kind in SERVED if kind.kind == "Pod"], SERVED):
        pending = deque((kind.kind, "", kind.message.DESCRIPTOR) for kind in kinds)
        while pending:
            kind, prefix, message = pending.popleft()
            for name, field, _, inner in sorted(classify_fields(message), key=lambda entry: entry[0]):
                if name not in locations:
                    locations[name] = kind, prefix + field.json
                    if inner is not None and field.name != "ephemeral":  # a claim's fields belong under its own kind
                        pending.append((kind, prefix if field.inline else f"{prefix}{field.json}.", inner))
    return locations


def _format_fields(names: Iterable[str], annotation: str = "") -> str:
    """The fields, grouped by their kind and their parent."""
    if annotation:
        return f"{', '.join(_locations()[name][0] for name in names)}: annotation `{annotation}`"
    by_parent: dict[tuple[str, str], list[str]] = {}
    for name in names:
        kind, path = _locations()[name]
        parent, _, member = path.rpartition(".")
        by_parent.setdefault((kind, parent), []).append(member)
    groups = []
    for (kind, parent), members in by_parent.items():
        first = f"{parent}.{members[0]}".lstrip(".")
        groups.append(f"{kind} " + ", ".join(f"`{text}`" for text in (first, *members[1:])))
    return "; ".join(groups)


def _format_gap(gap: Gap) -> tuple[str, str, str]:
    result = f"**refused**: {gap.effect}" if gap.is_refused else gap.effect
    return _format_fields(gap.fields.split(), gap.annotation), gap.case or "any", result


def kubernetes_fields() -> Iterator[str]:
    """The gaps and limits of the built-in kinds."""
    yield "## Kubernetes fields"
    yield paragraph("""
        The built-in kinds have all fields of Kubernetes 1.36. Setting one of the following causes a warning, which
        `kubectl` and `ctl` print, and an `UnsupportedField` event on the object. The rows for Pod also apply to pod
        templates, and each row to all other places with the same type, such as init containers. `kubectl explain` and
        `ctl explain` show the same notes.
    """)
    yield "```\nkubectl get events -A --field-selector reason=UnsupportedField\n```"
    yield table(("field", "unsupported value", "what happens"), map(_format_gap, GAPS))
    yield paragraph("""
        Fields that Kubernetes itself ignores on Linux, such as `windowsOptions`, and fields for other programs, such as
        the `parameters` of a CSI driver's StorageClass, cause no warning. Annotations of other programs are only
        stored. Kinds that Kubernetes has only in alpha or beta versions are not served.
    """)
    yield "### Supported with a difference"
    yield "These cause no warning."
    yield table(("field", "in knarr"), ((_format_fields([name]), text) for name, text in LIMITS.items()))


def ingress_annotations() -> Iterator[str]:
    """The annotations that the proxies implement."""
    yield "## Ingress annotations"
    yield paragraph(f"""
        These annotations are supported, and apply to all paths of an Ingress. Names without a prefix are those of
        ingress-nginx, and begin with `{ingressaccess.NGINX}`.
    """)
    rows = ((f"`{name.removeprefix(ingressaccess.NGINX)}`", text) for name, text in ingressaccess.SUPPORTED.items())
    yield table(("annotation", "effect"), rows)
    yield paragraph("""
        Any other annotation for an ingress controller (nginx, Traefik, HAProxy, Kong, ALB) causes a warning and an
        `UnsupportedAnnotation` event. If it may restrict access (`auth-url`, `auth-tls-*`, snippets, middlewares), or
        if a source range or the auth Secret is unusable, all requests for the Ingress get status 503, and a `NotServed`
        event gives the reason.
    """)


SECTIONS: tuple[Callable[[], Iterator[str]], ...] = (kubernetes_fields, ingress_annotations)


def render() -> str:
    """The text of the page."""
    head = (
        "# Compatibility: what is not supported",
        "<!-- Generated from the tables in the code. Do not edit; run: python docs/generate_compatibility.py -->",
        paragraph("""
            Input is implemented, refused, or accepted with a warning that names it. Unsupported input that
            restricts access or protects data fails closed: the request is refused, or the workload does not start.
            This page lists what is not implemented, and what happens then.
        """),
    )
    return "\n\n".join((*head, *(block for section in SECTIONS for block in section()))) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render(), encoding="utf-8")
