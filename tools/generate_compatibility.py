"""Generate compatibility.md from the tables in the code: ``python tools/generate_compatibility.py``.

To add a section, write a function that yields its blocks of Markdown, and list it in ``SECTIONS``.
"""

import textwrap
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path

from knarr.containers.leniencies import UNREPORTED, Leniency
from knarr.control.api.kinds import SERVED
from knarr.control.api.networking import ingress_annotations
from knarr.control.api.support.check import classify_fields
from knarr.control.api.support.unsupported import GAPS, LIMITS, Gap
from knarr.cri_runtime.engine.build.buildkit import support as buildkit
from knarr.cri_runtime.engine.model import support as containers
from knarr.cri_runtime.engine.networks import definition as networks
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.parsing import cli
from knarr.ctl.main import ROOT
from knarr.ctl.projects.compose import supported_keys as compose
from knarr.ctl.projects.compose.project import RESOURCES

PAGE = Path(__file__).parents[1] / "docs/reference/compatibility.md"
WIDTH = 120
KEYS_PER_ROW = 8

POD_DIFFERENCES = (
    "Most steps are faster, and a start that fails is retried at least every 10 s.",
    "The messages of events and of waiting containers differ. Those of `BackOff` and `DNSConfigForming` are the same,"
    " and so are those of `FailedMount` for a missing object, key or host path.",
    "A container that waits for a volume has the message of the `FailedMount` event in its status, too.",
    "Events are not limited for each pod. Kubernetes' kubelet drops most after the first 25 of a type.",
    "A container that cannot be created gets no crash-loop back-off. A restart of the kubelet resets none.",
    "The previous instance of a container is kept for its log and `lastState`, also after the container has finished.",
    "The log of a container that could not start is empty, as with containerd.",
    "A container that has just exited is not probed.",
    "The conditions of a deleted pod have the reason `PodFailed` or `PodCompleted`.",
    "The downward API does not add the annotations `kubernetes.io/config.seen` and `kubernetes.io/config.source`.",
    "Container statuses lack `allocatedResourcesStatus`.",
)
"""How knarr's kubelet differs from Kubernetes'. `tests/support/pod_twin/outcome.py` ignores these differences."""


def paragraph(text: str) -> str:
    """Wrap text to the width of the page."""
    return textwrap.fill(" ".join(text.split()), WIDTH, break_long_words=False, break_on_hyphens=False)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A Markdown table."""
    lines = (header, ["---"] * len(header), *rows)
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


@cache
def _locations() -> dict[str, tuple[str, str]]:
    """Map each protobuf field to the kind and JSON path under which to list it. Pods and short paths are preferred."""
    locations: dict[str, tuple[str, str]] = {}
    for kinds in ([kind for kind in SERVED if kind.kind == "Pod"], SERVED):
        pending = deque((kind.kind, "", kind.message.DESCRIPTOR) for kind in kinds)
        while pending:
            kind, prefix, message = pending.popleft()
            for name, field, _, inner in sorted(classify_fields(message), key=lambda entry: entry[0]):
                if name not in locations:
                    # An inline field has no name in JSON, so users find it at the path of its parent.
                    locations[name] = kind, (prefix + field.json).removesuffix(".")
                    if inner is not None and field.name != "ephemeral":  # a claim's fields belong under its own kind
                        pending.append((kind, prefix if field.inline else f"{prefix}{field.json}.", inner))
    return locations


def _format_fields(names: Iterable[str], annotation: str = "") -> str:
    """Format field names as Markdown, grouped by kind and parent field."""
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
    """Yield the sections on unsupported Kubernetes fields and other differences from Kubernetes."""
    yield "## Kubernetes fields"
    yield paragraph("""
        The server of `ctl envtest` agrees with kube-apiserver 1.36.2 on whether to accept a request in 99.9% of 11,776
        generated requests, each of which changes one field or option. In 96%, the whole response is the same, apart
        from the order of causes, dumps of Go structs, and differences that also occur without the change.
        `tests/contract/envtest/known_differences.yaml` lists the differences that the tests find, with their reasons.
        """)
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
        stored. Kinds that Kubernetes has only in alpha or beta versions are not served. A TokenRequest can be bound
        only to a Pod; other kinds are refused.
    """)
    yield "### Supported with a difference"
    yield "These cause no warning."
    yield table(("field", "in knarr"), ((_format_fields([name]), text) for name, text in LIMITS.items()))
    yield from _pods()
    yield from _leniencies()


def _pods() -> Iterator[str]:
    yield "## Pods"
    yield paragraph("""
        Of 100 generated pods, from a seed that was not used for tuning, 96 have the same outcome on knarr's kubelet as
        on Kubernetes' kubelet 1.34.3. In the other four, the timing of a probe, of an optional ConfigMap or of a
        restart differs. All 34 pods of 29 public charts, from Bitnami and the Prometheus community, have the same
        outcome, with a reporting script in place of their programs.
        `make test-long K=test_many_pods` runs the comparison.
    """)
    yield paragraph("""
        Each pod runs on both kubelets, with knarr's runtime and API server. The test compares what its containers see
        (files, modes, owners, mounts, variables, limits) and what a user sees (status, events, logs). It does so again
        after a restart of the kubelets, a change of the pod or its ConfigMaps, and its deletion. A pod that differs is
        run again, because load causes differences of its own. The generator omits the fields of the tables above,
        and the comparison ignores these deliberate differences:
    """)
    yield "\n".join(f"- {text}" for text in POD_DIFFERENCES)


def _leniencies() -> Iterator[str]:
    yield "## Where knarr is more lenient"
    yield paragraph("""
        The following works on knarr, and may fail on another cluster. When it happens, the cluster records a
        `NotPortable` event, or `ctl` prints `Warning: not portable`.
        [The test kit reports both](../test/pytest.md#what-passes-only-on-knarr).
    """)
    yield "```\nkubectl get events -A --field-selector reason=NotPortable\n```"
    yield table(("here", "elsewhere", "what to do"), (leniency.value for leniency in Leniency))
    yield "`ctl` prints the same warning when it builds a kustomization that kustomize 5.8 treats differently:"
    yield table(("kustomize", "what to do"), (difference.value for difference in Difference))
    yield "The following differences cause no event:"
    yield "\n".join(f"- {text}" for text in UNREPORTED)


def ingress_section() -> Iterator[str]:
    """Yield the section on supported Ingress annotations."""
    yield "## Ingress annotations"
    yield paragraph(f"""
        These annotations are supported, and apply to all paths of an Ingress. Names without a prefix are those of
        ingress-nginx, and begin with `{ingress_annotations.NGINX}`.
    """)
    rows = (
        (f"`{name.removeprefix(ingress_annotations.NGINX)}`", text)
        for name, text in ingress_annotations.SUPPORTED.items()
    )
    yield table(("annotation", "effect"), rows)
    yield paragraph("""
        Any other annotation for an ingress controller (nginx, Traefik, HAProxy, Kong, ALB) causes a warning and an
        `UnsupportedAnnotation` event. If it may restrict access (`auth-url`, `auth-tls-*`, snippets, middlewares), or
        if a source range or the auth Secret is unusable, all requests for the Ingress get status 503, and a `NotServed`
        event gives the reason.
    """)


def _code(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def docker_api() -> Iterator[str]:
    """Yield the section on unsupported fields and parameters of the Docker Engine API."""
    yield "## Docker API"
    yield paragraph("""
        A field or query parameter that the engine does not support is named in a warning: in `Warnings` when a
        container is created or updated, in `Warning` when a network is created, and in the output of a build, pull,
        push or load. Every response also has a `Warning` header for each unknown field and parameter, which the
        `docker` command does not print. A prune request with an unknown parameter is refused, as is an unknown filter.
    """)
    rows = (
        (_code(containers.WITHOUT_EFFECT), "warning; the container runs without it"),
        ("an update of anything but the restart policy and the limits for memory, CPUs and processes", "warning"),
        (
            f"log options other than {_code(containers.LOG_OPTIONS)}",
            "warning; **refused** if Docker has no such option",
        ),
        ("log drivers other than `json-file`, `local` and `none`; volume drivers other than `local`", "**refused**"),
        ("`--ipc none`", "warning; the container has a private /dev/shm"),
        (f"`--security-opt label=`, except {_code(containers.UNCONFINED_LABELS)}", "**refused**: no SELinux labels"),
        ("device requests other than GPUs and CDI names", "**refused**; their `Options` cause a warning"),
        ("mounts of type `image`, `npipe` and `cluster`; cluster volumes; a volume's `size`", "**refused**"),
        (
            "network drivers other than `bridge`; a network without IPv4, or with two subnets of a version",
            "**refused**",
        ),
        (f"network options other than {_code(networks.OPTIONS)}; IPAM options", "warning"),
        ("the gateway modes `routed` and `isolated`; `inhibit_ipv4`", "**refused**; use `--internal`"),
        ("endpoint options other than the interface's name and sysctls", "warning"),
        ("`--platform` of `docker load`", "warning; the whole archive is loaded"),
        ("checkpoints, swarm mode, plugins, `docker search`", "**refused**"),
    )
    yield table(("input", "what happens"), rows)
    yield paragraph("""
        Some options cause no warning, because they request what happens anyway. These are `--userns host`, the
        `isolation` filter, and the mount options `z`, `Z`, `cached`, `delegated` and `consistent`.
    """)


def builds() -> Iterator[str]:
    """Yield the section on unsupported build options and Dockerfile features."""
    yield "## Builds"
    yield paragraph("""
        An unsupported option is named in the build's output: buildx shows a step `[internal] warnings`, and the classic
        builder a line that starts with `[Warning]`. An unknown flag of a Dockerfile instruction is an error.
    """)
    attributes = sorted({name for names in buildkit.EXPORTERS.values() for name in names})
    rows = (
        ("`--cache-from`, `--cache-to`", "warning; builds use only the node's cache, which compares content"),
        ("`--ulimit`, `--cgroup-parent`, memory and CPU limits", "warning; `RUN` has no limits of its own"),
        (f"`--annotation`; attributes of `--output` other than `dest`, {_code(attributes)}", "warning"),
        ("`--allow`", "warning; `RUN --network=host` needs `--network host`"),
        (f"`BUILDKIT_` build arguments other than {_code(buildkit.BUILTIN_ARGS)}", "warning; they are plain arguments"),
        ("`# check=error=true`", "warning; there are no build checks"),
        ("`--call`, `--check`, source policies, attestations, contexts in `oci-layout://`", "**refused**"),
        ("other frontends; raw LLB, which buildx uses for a `bake` file in a remote repository", "**refused**"),
        ("`local` and `tar` outputs for several platforms; `tar=false`; `push-by-digest`", "**refused**"),
        ("`--squash`, `--security-opt`, a user-defined network", "**refused**"),
        ("`RUN --security=insecure`, `RUN --device`", "**refused**"),
    )
    yield table(("input", "what happens"), rows)


def _compose_gaps(support: compose.Support, section: str) -> dict[str, Iterable[str]]:
    """Map each unsupported key in a Compose section to the values that are nevertheless accepted.

    If a whole group of keys is unsupported, only the parent key is listed.
    """
    supported = support.supported(section)
    groups = compose.groups_of(tuple(supported))
    gaps: dict[str, Iterable[str]] = {}
    for key in sorted(compose.keys_of_section(section)):
        if supported.get(key):
            gaps[key] = supported[key]
        elif support is compose.UP and key in compose.REFUSED:
            continue
        elif key not in supported and key not in groups and key.rpartition(".")[0] in groups:
            gaps[key] = ()
    return gaps


def _compose_rows(support: compose.Support, section: str) -> Iterator[tuple[str, str]]:
    """Yield table rows for a Compose section's unsupported keys, grouped by parent key."""
    by_parent: dict[str, list[str]] = defaultdict(list)
    for key, exceptions in _compose_gaps(support, section).items():
        parent, _, name = f"{section}.{key}".rpartition(".")
        by_parent[parent].append(f"`{name}` (except {', '.join(exceptions)})" if exceptions else f"`{name}`")
    for parent, keys in sorted(by_parent.items()):
        for start in range(0, len(keys), KEYS_PER_ROW):
            yield f"`{parent}`", ", ".join(keys[start : start + KEYS_PER_ROW])


def compose_keys() -> Iterator[str]:
    """Yield the section on Compose keys that ``ctl compose up`` or ``convert`` does not support."""

    def gaps_of(support: compose.Support) -> str:
        rows = [row for section in ("services", *RESOURCES) for row in _compose_rows(support, section)]
        return table(("below", "keys"), rows)

    yield "## Compose"
    yield paragraph(f"""
        A key that the Compose Specification does not have is an error. `ctl compose up` and `run` refuse
        {_code(compose.REFUSED)}, and external secrets and configs. They and `build` warn of these keys:
    """)
    yield gaps_of(compose.UP)
    yield paragraph("""
        They also warn of `uid`, `gid` and `mode` for a secret or config from a file, which is mounted with its own
        owner and mode, as in docker compose; of the settings of an external network or volume; and of unknown options
        in `SOURCE:TARGET:OPTIONS`. A misspelled `ro` is refused. The engine warns of the keys that become
        [unsupported fields](#docker-api), such as `mem_reservation`.
    """)
    yield "`ctl compose convert` omits these keys, with a warning:"
    yield gaps_of(compose.CONVERT)
    yield paragraph("""
        It refuses a seccomp, AppArmor or SELinux profile in `security_opt`. Read its warnings before you apply the
        manifests: it also omits a `user` that is a name, tmpfs options such as `noexec`, and the separation of networks
        that are not `internal`.
    """)


def _ignored_flags(command: cli.Command | cli.Group, path: str) -> Iterator[tuple[str, str]]:
    if names := [parameter.names[0] for parameter in command.parameters if isinstance(parameter, cli.Ignored)]:
        yield "all" if command is ROOT else f"`{path}`", _code(names)
    if isinstance(command, cli.Group):
        for name in command.commands:
            yield from _ignored_flags(command.find(name), f"{path} {name}")


def ctl_flags() -> Iterator[str]:
    """Yield the section on the flags that ``ctl`` ignores with a warning."""
    yield "## Flags of ctl"
    yield paragraph("""
        An unknown flag is an error; for a flag of `docker`, the error says what to use instead. A flag that another
        one overrides, such as `--format` with `--quiet`, causes a warning on stderr or is refused. These flags are
        accepted with a warning, and have no effect:
    """)
    rows = (
        *_ignored_flags(ROOT, "ctl"),
        ("`ctl image build`", "`--cache-from`, `--cache-to`"),
        ("`ctl container run`", "`--attach`; `--detach` and `--interactive` select the streams"),
        ("`ctl cri`", "`--transport=spdy`; streams use WebSocket"),
    )
    yield table(("command", "flags"), rows)


def gateway_api() -> Iterator[str]:
    """Yield the section on the Gateway API, which links to its guide."""
    yield "## Gateway API"
    yield paragraph("""
        A Gateway or a route with an unsupported field is not accepted, and its status names the field.
        [gateway.md](../run/gateway.md#what-is-not-supported) lists the unsupported fields and kinds, and their effect.
    """)


SECTIONS: tuple[Callable[[], Iterator[str]], ...] = (
    *(kubernetes_fields, ingress_section, gateway_api),
    *(docker_api, builds, compose_keys, ctl_flags),
)


def render() -> str:
    """The text of the page."""
    head = (
        "# Unsupported fields, options and keys",
        "<!-- Generated from the tables in the code. Do not edit; run: python tools/generate_compatibility.py -->",
        paragraph("""
            Input is implemented, refused, or accepted with a warning that names it. Unsupported input that
            restricts access or protects data fails closed: the request is refused, or the workload does not start.
            This page lists what is not implemented, and what happens then. [differences.md](differences.md) has the
            two exceptions to these rules, `ctl dev` and `--kubernetes`, and leads to the other differences.
        """),
    )
    return "\n\n".join((*head, *(block for section in SECTIONS for block in section()))) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render(), encoding="utf-8")
