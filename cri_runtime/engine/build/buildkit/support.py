"""Which parts of a BuildKit request the engine supports, and the warnings for all others.

A name that ends with a colon stands for all names with that prefix.

This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from google.protobuf.unknown_fields import UnknownFieldSet

from knarr.cri_runtime.engine.errors import Unsupported
from knarr.protos.buildkit import buildkit_pb2 as bk

if TYPE_CHECKING:
    from google.protobuf.message import Message

OPTIONS = (
    *("filename", "target", "platform", "no-cache", "image-resolve-mode", "force-network-mode", "add-hosts"),
    *("shm-size", "context", "dockerfilekey", "source", "requestid"),
    *("build-arg:", "label:", "context:", "local-sessionid:"),
)
"""The Dockerfile frontend options that the engine either implements or rejects explicitly."""
HINTS = ("cmdline", "frontend.caps", "vcs:", "sharedkey:", "input-metadata:")
"""Informational frontend options that clients add automatically, and that are safe to ignore."""
BUILTIN_ARGS = ("BUILDKIT_SYNTAX", "BUILDKIT_INLINE_CACHE", "BUILDKIT_MULTI_PLATFORM")
"""The ``BUILDKIT_*`` build arguments that the engine implements, or that clients convert to other options."""
EXPORTERS = {
    **dict.fromkeys(("moby", "image"), ("name", "push")),
    **dict.fromkeys(("oci", "docker"), ("name", "tar")),
    **dict.fromkeys(("local", "tar"), ()),
}
"""Maps each supported ``--output`` type to the attributes that the engine recognizes."""
EXPORTER_HINTS = ("unpack", "prefer-image-digest")
"""Output attributes that buildx adds for containerd's image store, and that are safe to ignore."""
CACHE_CAPABILITIES = ("cache.gha", "cache.s3")
"""Cache backends that the engine advertises only so that it can warn about them.

Otherwise buildx would silently drop these backends from the request.
"""
TRUE = ("", "1", "t", "true")
"""The strings that mean true in a boolean attribute."""
_CACHE_OPTIONS = ("cache-from", "cache-imports")
_FLAGS = {"ulimit": "--ulimit", "cgroup-parent": "--cgroup-parent"}
_LOCAL_CACHE = "has no effect: builds use only the cache of this node"


def check_solve(request: bk.SolveRequest, gateway: bk.GatewayRequest) -> list[str]:
    """Return warnings for the build options that the engine ignores. Outputs are checked separately.

    Raises Unsupported if the build requests source policies or attestations.
    """
    if request.source_policy or request.proxy_network or gateway.source_policies:
        refuse_policies()
    warnings = [*_check_options(gateway.options)]
    if request.cache.exports or request.cache.export_ref:
        warnings.append(f"--cache-to {_LOCAL_CACHE}")
    has_imports = request.cache.imports or request.cache.import_refs or gateway.cache_imports
    if has_imports or any(gateway.options.get(name) for name in _CACHE_OPTIONS):
        warnings.append(f"--cache-from {_LOCAL_CACHE}")
    granted = ["network.host"] if gateway.options.get("force-network-mode") == "host" else []
    warnings += [_no_effect(f"--allow {name}") for name in request.entitlements if name not in granted]
    return [*warnings, *_unknown_fields(request), *_unknown_fields(gateway)]


def refuse_policies() -> None:
    """Raise Unsupported for a build with a source policy."""
    raise Unsupported("this engine cannot enforce source policies: remove the policy, or use another builder")


def _check_options(options: Mapping[str, str]) -> Iterator[str]:
    for name, value in sorted(options.items()):
        if name.startswith("attest:"):
            if "disabled=true" not in value:
                raise Unsupported(f"this engine creates no attestations: omit {name.removeprefix('attest:')}")
        elif name.startswith("build-arg:BUILDKIT_"):
            if (argument := name.removeprefix("build-arg:")) not in BUILTIN_ARGS:
                yield f"the build argument {argument} has no special meaning in this engine"
        elif name == "multi-platform":
            if "," not in options.get("platform", ""):
                yield _no_effect("the option multi-platform with one platform")
        elif value and not _is_listed(name, (*OPTIONS, *HINTS, *_CACHE_OPTIONS)):
            yield _no_effect(_FLAGS.get(name, f"the option {name}"))


def check_exporter(exporter: bk.Exporter) -> list[str]:
    """Return warnings for the ignored attributes of an ``--output``. Raises Unsupported."""
    kind = exporter.type
    attributes = exporter.attributes
    if kind not in EXPORTERS:
        raise Unsupported(f'exporter "{kind}" could not be found')
    if attributes.get("tar", "true").lower() not in TRUE:
        raise Unsupported(f"--output type={kind} writes only archives here: omit tar=false")
    if attributes.get("push-by-digest", "false").lower() in TRUE:
        raise Unsupported("push-by-digest is not supported, and a push by name would overwrite the tag")
    names = sorted(attributes.keys() - {*EXPORTERS[kind], *EXPORTER_HINTS})
    return [
        f"{_no_effect('--annotation')}: use --label"
        if name.startswith("annotation")
        else _no_effect(f"the attribute {name} of --output")
        for name in names
    ]


def _unknown_fields(message: Message) -> Iterator[str]:
    """A warning for each field that the client has set and buildkit.proto does not declare."""
    fields = UnknownFieldSet(message)
    for number in sorted({fields[index].field_number for index in range(len(fields))}):
        yield _no_effect(f"field {number} of BuildKit's solve request")


def _is_listed(name: str, names: Collection[str]) -> bool:
    return name in names or f"{name.partition(':')[0]}:" in names


def _no_effect(what: str) -> str:
    return f"{what} has no effect in this engine"
