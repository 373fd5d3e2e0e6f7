"""Generate compatibility.md from the tables in the code: ``python tools/generate_compatibility.py``.

To add a section, write a function that yields its blocks of Markdown, and list it in ``SECTIONS``.
"""

import textwrap
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path

from knarr.containers.leniencies import UNREPORTED, Leniency
from knarr.control.api.groups import newer_release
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
from knarr.installation.release import KUBERNETES_MINOR

PAGE = Path(__file__).parents[1] / "docs/reference/compatibility.md"
WIDTH = 120
KEYS_PER_ROW = 8
IGNORED = "The setting is ignored with a warning."
REFUSED = "The request is **refused**."
LOWERCASE_NAMES = ("knarr", "ctl ", "kubectl ", "kustomize ")

OMITTED_PODS = (
    "Pods with a failing liveness probe and a startup probe that may not pass. After Kubernetes' kubelet restarts, it"
    " may briefly run the liveness probe, although the startup probe has never passed. knarr's kubelet does not.",
    "Pods in a crash loop whose environment variables come from a ConfigMap or Secret that is then deleted. Each"
    " kubelet notices the deletion only when its own back-off ends.",
    "Pods that mount a `subPath` of an optional ConfigMap that is created just before the container starts. knarr may"
    " already mount the file, while Kubernetes creates an empty directory.",
)
"""The pods that `tests/support/pod_twin/generator.py` avoids, because their outcome depends on timing."""

POD_DIFFERENCES = (
    "knarr's kubelet is faster at most steps, and retries a failed start at least every 10 seconds.",
    "Events and waiting containers have differently worded messages. The wording is identical only for "
    "`BackOff`, for `DNSConfigForming`, and for `FailedMount` when an object, key or host path is missing.",
    "If a container is waiting for a volume, knarr also shows the `FailedMount` message in its status.",
    "knarr does not limit a pod's events. Kubernetes drops most events after the first 25 of each type, "
    "in which case the restart count of a failing container is not compared.",
    "knarr applies no crash-loop back-off to a container that cannot be created. Restarting the kubelet "
    "does not reset a back-off.",
    "knarr keeps a container's previous log and `lastState` even after the container has finished.",
    "The log of a container that could not start is empty, as with containerd.",
    "knarr does not probe a container that has just exited.",
    "After a restart of the kubelet, a container still has to pass its startup probe. Kubernetes 1.37 can take the "
    "container for started, in which case the comparison of that pod ends.",
    "The conditions of a deleted pod have the reason `PodFailed` or `PodCompleted`.",
    "The downward API does not add the annotations `kubernetes.io/config.seen` and `kubernetes.io/config.source`.",
    "knarr sets up a volume that only an ephemeral container uses when that container starts. Kubernetes tries "
    "it at once, and reports `FailedMount` even while the pod waits for another volume.",
    "Container statuses lack `allocatedResourcesStatus`.",
    "The symbolic link to a projected token or certificate belongs to root, and only the file itself belongs to the "
    "pod's user. If the link belonged to that user too, as in Kubernetes 1.37, `fs.protected_symlinks` would keep "
    "knarr's kubelet from following it.",
    "If an optional ConfigMap or Secret, or an annotation, is created while a pod is waiting, knarr fills its "
    "volume before a container starts. In Kubernetes, the volume may still be empty then.",
)
"""How knarr's kubelet differs from Kubernetes'. `tests/support/pod_twin/outcome.py` ignores these differences."""


def paragraph(text: str) -> str:
    """Wrap text to the width of the page."""
    return textwrap.fill(" ".join(text.split()), WIDTH, break_long_words=False, break_on_hyphens=False)


def sentence(text: str) -> str:
    """Turn a clause from a warning message into a sentence. Each part after a semicolon becomes another sentence."""
    clauses = (part if part.startswith(LOWERCASE_NAMES) else part[0].upper() + part[1:] for part in text.split("; "))
    return ". ".join(clauses) + "."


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
    result = f"{REFUSED} {sentence(gap.effect)}" if gap.is_refused else sentence(gap.effect)
    return _format_fields(gap.fields.split(), gap.annotation), gap.case or "any value", result


def kubernetes_fields() -> Iterator[str]:
    """Yield the sections on unsupported Kubernetes fields and other differences from Kubernetes."""
    yield "## Kubernetes fields"
    yield paragraph("""
        The API server of `ctl envtest` is [compared with kube-apiserver](conformance.md) on generated requests, each of
        which changes one field or option. The comparison ignores the order of validation errors, Go structs that are
        printed in messages, and differences that are unrelated to the changed field. The known differences and their
        reasons are listed in `tests/contract/envtest/known_differences.yaml`.
    """)
    yield paragraph(f"""
        knarr knows all the fields of Kubernetes {KUBERNETES_MINOR}, but does not implement those in the table below. An
        entry applies wherever the same field appears, so the entries for pods also cover pod templates and init
        containers. `kubectl explain` and `ctl explain` show the same notes.
    """)
    yield paragraph("""
        If you set an unsupported field, `kubectl` and `ctl` print a warning, and the object gets an `UnsupportedField`
        event. To list these events, run:
    """)
    yield "```\nkubectl get events -A --field-selector reason=UnsupportedField\n```"
    yield table(("Field", "Unsupported values", "What happens if you set it"), map(_format_gap, GAPS))
    yield paragraph("""
        knarr does not warn about fields that Kubernetes itself ignores on Linux, such as `windowsOptions`. It also
        silently stores fields and annotations that are meant for other programs, such as the `parameters` for a CSI
        driver.
    """)
    yield paragraph(f"""
        knarr does not serve kinds that are alpha or beta in Kubernetes {KUBERNETES_MINOR}, except for the metrics
        API. {_newer_release()} knarr rejects a TokenRequest that has attestations or is bound to anything other than
        a Pod.
    """)
    yield "### Supported with a difference"
    yield "The following fields work, but not exactly as in Kubernetes. They cause no warning."
    yield table(
        ("Field", "How it behaves in knarr"),
        ((_format_fields([name]), sentence(text)) for name, text in LIMITS.items()),
    )
    yield from _pods()
    yield from _controllers()
    yield from _leniencies()


def _controllers() -> Iterator[str]:
    yield "## Controllers"
    yield paragraph("""
        `make test-long K=test_many_histories` [compares knarr with kube-controller-manager](conformance.md) on
        generated histories. A history has twelve random steps, such as scaling a workload or failing a pod. Each side
        has its own API server, and the kubelets are simulated. After each step, the test compares the objects, apart
        from events and from random values such as names and times. If the outcomes differ, it tries a history up to
        three times.
    """)
    yield paragraph("""
        The histories cover every controller that both sides have, except the cleaner of certificate requests, which
        Kubernetes runs only once an hour. The following differences remain:
    """)
    yield "\n".join(
        (
            "- knarr [replaces the stuck pod](#where-knarr-is-more-lenient) of a StatefulSet.",
            "- knarr applies a StatefulSet's retention policy to all claims, even while a pod is unavailable.",
            "- knarr [updates every outdated pod](#where-knarr-is-more-lenient) that a DaemonSet has adopted.",
            "- knarr updates a PodDisruptionBudget as soon as a pod's labels stop matching it. Kubernetes overlooks"
            " that change, so the test makes it catch up by editing the budget.",
            "- knarr [starts later indexes](#where-knarr-is-more-lenient) of a Job while a failed index backs off.",
            "- A Deployment with the strategy `Recreate` reports a rollback as progressing while its old pods stop.",
            "- knarr immediately undoes an edit of the Endpoints of a Service that has a selector.",
            "- The conditions of a terminating namespace report the pods that delay its deletion.",
            "- knarr keeps `generateName` on a mirrored EndpointSlice, and an empty `typeChecking` on a policy.",
        )
    )
    yield paragraph("""
        Some messages, annotations and other details differ too, and do not count as a different outcome.
        `tests/contract/envtest/known_differences.yaml` lists them all.
    """)


def _newer_release() -> str:
    """Describe the stable kinds of the next release of Kubernetes, if any are known."""
    kinds = [f"{' and '.join(names)} in `{version}`" for version, names in newer_release.KINDS.items()]
    if not kinds:
        return ""
    return (
        f"It also lacks the new fields of {newer_release.RELEASE}, and the kinds that became stable in that release: "
        f"{', '.join(kinds)}. Most of these are available with [`--kubernetes`](../test/kubernetes.md)."
    )


def _pods() -> Iterator[str]:
    yield "## Pods"
    yield paragraph("""
        `make test-long K=test_many_pods` [compares knarr with Kubernetes' kubelet](conformance.md).
    """)
    yield paragraph("""
        The test runs each pod on both knarr's and Kubernetes' kubelet, using knarr's runtime and API server. It
        compares the pod's status, events and logs, as well as the files, permissions, mounts, variables and limits
        inside its containers. It compares them again after changing the pod or its ConfigMaps, and after deleting the
        pod. For every other batch of pods, it also restarts the kubelets.
    """)
    yield paragraph("""
        Load on the host can change the outcome of a race, so the test repeats any pod that behaves differently on the
        two kubelets. The difference is excused only if the values in question also vary between runs on Kubernetes' own
        kubelet. A result that varies only on knarr counts as a failure. The test ignores the events of probes that race
        with a container's start or exit, including all probes that fail without output.
    """)
    yield paragraph("""
        The generated pods use none of the unsupported fields on this page. The generator also avoids three kinds of
        pod, because their outcome depends on timing:
    """)
    yield "\n".join(f"- {text}" for text in OMITTED_PODS)
    yield "The comparison ignores these deliberate differences:"
    yield "\n".join(f"- {text}" for text in POD_DIFFERENCES)


def _leniencies() -> Iterator[str]:
    yield "## Where knarr is more lenient"
    yield paragraph("""
        Some things work on knarr but may fail on another cluster. When you rely on one of them, the cluster records a
        `NotPortable` event, or `ctl` prints `Warning: not portable`. knarr's [pytest
        plugin](../test/pytest.md#what-passes-only-on-knarr) reports these warnings too.
    """)
    yield "```\nkubectl get events -A --field-selector reason=NotPortable\n```"
    yield table(
        ("On knarr", "On other clusters", "What to do on other clusters"),
        ([sentence(text) for text in leniency.value] for leniency in Leniency),
    )
    yield ("`ctl` also warns you if it builds a kustomization that kustomize 5.8 would reject or build differently.")
    differences = (difference.value for difference in Difference)
    rows = ((sentence(f"kustomize {behavior}"), sentence(remedy)) for behavior, remedy in differences)
    yield table(("How kustomize differs from knarr", "How to make your files work with both"), rows)
    yield "The following differences cause no event:"
    yield "\n".join(f"- {text}" for text in UNREPORTED)


def ingress_section() -> Iterator[str]:
    """Yield the section on supported Ingress annotations."""
    yield "## Ingress annotations"
    yield paragraph(f"""
        knarr supports the following annotations, which apply to all paths of an Ingress. The names that are shown
        without a prefix come from ingress-nginx, so write them with the prefix `{ingress_annotations.NGINX}`.
    """)
    rows = (
        (f"`{name.removeprefix(ingress_annotations.NGINX)}`", sentence(text))
        for name, text in ingress_annotations.SUPPORTED.items()
    )
    yield table(("Annotation", "Effect"), rows)
    yield paragraph("""
        An unsupported annotation for nginx, Traefik, HAProxy, Kong or ALB causes a warning and an
        `UnsupportedAnnotation` event. With `ctl up --kubernetes`, it causes only the event.
    """)
    yield paragraph("""
        knarr streams requests and responses without limiting their size or duration. Annotations that raise nginx's
        limits, such as `proxy-body-size` and `proxy-read-timeout`, therefore cause no warning. Neither do those that
        resize its buffers or turn them off. A longer `proxy-connect-timeout` is accepted too, although knarr always
        waits 5 seconds for a connection. A limit below nginx's default is not enforced, and causes a warning.
    """)
    yield paragraph("""
        If knarr cannot enforce an Ingress's access restrictions, it responds to every request with status 503, and
        records the reason in a `NotServed` event. This happens if the Ingress uses `auth-url`, `auth-tls-*`, snippets
        or middlewares. It also happens if a source range or the authentication Secret is invalid.
    """)


def _code(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def docker_api() -> Iterator[str]:
    """Yield the section on unsupported fields and parameters of the Docker Engine API."""
    yield "## Docker API"
    yield paragraph("""
        knarr's Docker engine warns you about unsupported fields and query parameters. The warning is returned in the
        `Warnings` field when you create or update a container, and in the `Warning` field when you create a network.
        For a build, pull, push or load, it appears in the output.
    """)
    yield paragraph("""
        The engine also reports each unknown field or parameter in an HTTP `Warning` header, which the `docker` command
        does not print. It rejects unknown filters, and prune requests that have an unknown parameter.
    """)
    rows = (
        (_code(containers.WITHOUT_EFFECT), "The container runs without the setting, and you get a warning."),
        ("Updating a container setting other than its restart policy or its memory, CPU and process limits", IGNORED),
        (
            f"Log options other than {_code(containers.LOG_OPTIONS)}",
            "The option is ignored with a warning. If Docker does not know it either, it is **refused**.",
        ),
        ("Log drivers other than `json-file`, `local` and `none`, and volume drivers other than `local`", REFUSED),
        ("`--ipc none`", "The container gets a private `/dev/shm` anyway, and you get a warning."),
        (
            f"`--security-opt label=`, except {_code(containers.UNCONFINED_LABELS)}",
            "The request is **refused**, because knarr does not set SELinux labels.",
        ),
        (
            "Requests for devices other than GPUs and Container Device Interface (CDI) devices",
            "The request is **refused**. For supported devices, `Options` is ignored with a warning.",
        ),
        ("Mounts of type `image`, `npipe` or `cluster`, cluster volumes, and the `size` option of a volume", REFUSED),
        (
            "A network that does not use the `bridge` driver, lacks IPv4, or has two subnets of the same IP version",
            REFUSED,
        ),
        (f"IPAM options, and network options other than {_code(networks.OPTIONS)}", IGNORED),
        (
            "The network option `inhibit_ipv4`, and the gateway modes `routed` and `isolated`",
            "The request is **refused**. Use `--internal` instead.",
        ),
        ("Network endpoint options other than the interface name and sysctls", IGNORED),
        ("`docker load --platform`", "The whole archive is loaded, and you get a warning."),
        ("`stream` in a prune request", "You get the complete report at the end, without progress messages."),
        ("A `Umask` other than 0022, attestations, checkpoints, swarm mode, plugins and `docker search`", REFUSED),
    )
    yield table(("Unsupported feature", "What happens if you use it"), rows)
    yield paragraph("""
        Some options are accepted without a warning, because they ask for what knarr does anyway. These are `--userns
        host`, the `isolation` filter, and the mount options `z`, `Z`, `cached`, `delegated` and `consistent`.
    """)


def builds() -> Iterator[str]:
    """Yield the section on unsupported build options and Dockerfile features."""
    yield "## Builds"
    yield paragraph("""
        Warnings about unsupported options appear in the build output. buildx shows them in a step called `[internal]
        warnings`, and the classic builder prints lines that start with `[Warning]`. An unknown flag in a Dockerfile
        instruction is an error.
    """)
    attributes = sorted({name for names in buildkit.EXPORTERS.values() for name in names})
    rows = (
        (
            "`--cache-from`, `--cache-to`",
            "The flags are ignored with a warning. Builds use only the node's local cache.",
        ),
        (
            "`--ulimit`, `--cgroup-parent`, memory and CPU limits",
            "They are ignored with a warning, so `RUN` steps have no limits of their own.",
        ),
        (f"`--annotation`, and `--output` attributes other than `dest`, {_code(attributes)}", IGNORED),
        ("`--allow`", "The flag is ignored with a warning. To use `RUN --network=host`, pass `--network host`."),
        (
            f"`BUILDKIT_` build arguments other than {_code(buildkit.BUILTIN_ARGS)}",
            "They are treated as ordinary build arguments, and you get a warning.",
        ),
        ("`# check=error=true`", "The directive is ignored with a warning, because knarr has no build checks."),
        ("`--call`, `--check`, source policies, attestations, contexts in `oci-layout://`", REFUSED),
        (
            "Frontends other than Dockerfile, and raw LLB (BuildKit's low-level format), which buildx uses for "
            "remote `bake` files",
            REFUSED,
        ),
        ("Multi-platform `local` or `tar` outputs, and the output options `tar=false` and `push-by-digest`", REFUSED),
        ("`--squash`, `--security-opt`, and building in a user-defined network", REFUSED),
        ("`RUN --security=insecure`, `RUN --device`", REFUSED),
    )
    yield table(("Unsupported feature", "What happens if you use it"), rows)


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
        by_parent[parent].append(f"`{name}` (unless set to {' or '.join(exceptions)})" if exceptions else f"`{name}`")
    for parent, keys in sorted(by_parent.items()):
        if parent == "services.pre_start":  # a hook can have most keys of a service
            kept = [key.partition(".")[2] for key in support.supported(section) if key.startswith("pre_start.")]
            keys = [f"All keys except {_code(kept)}"]
        for start in range(0, len(keys), KEYS_PER_ROW):
            yield f"`{parent}`", ", ".join(keys[start : start + KEYS_PER_ROW])


def compose_keys() -> Iterator[str]:
    """Yield the section on Compose keys that ``ctl compose up`` or ``convert`` does not support."""

    def gaps_of(support: compose.Support, command: str) -> str:
        rows = [row for section in ("services", *RESOURCES) for row in _compose_rows(support, section)]
        return table(("Section of the Compose file", f"Keys that `ctl compose {command}` ignores with a warning"), rows)

    yield "## Compose"
    yield paragraph(f"""
        An unknown key is an error. `ctl compose up` and `ctl compose run` also refuse
        {_code(compose.REFUSED)}, and external secrets and configs. The `up`, `run` and `build` commands ignore the
        top-level `jobs` and the following keys, with a warning.
    """)
    yield gaps_of(compose.UP, "up")
    yield paragraph("""
        As in `docker compose`, a secret or config that comes from a file keeps that file's owner and mode. `ctl
        compose` warns you if you set `uid`, `gid` or `mode` for it.
    """)
    yield paragraph("""
        `ctl compose` warns about settings on an external network or volume, and about unknown volume options in
        `SOURCE:TARGET:OPTIONS`. An option that looks like a misspelled `ro` is an error. You also get a warning for
        keys that the [Docker engine](#docker-api) does not support, such as `mem_reservation`.
    """)
    yield "`ctl compose convert` omits these keys, with a warning:"
    yield gaps_of(compose.CONVERT, "convert")
    yield paragraph("""
        `convert` fails instead if it would drop a setting that restricts access or protects data. These settings are
        `volumes_from`, `pre_stop`, `runtime`, `umask`, `userns_mode`, a `stop_signal` other than SIGTERM or SIGKILL, a
        shared `network_mode`, a cluster volume, `bind.recursive`, the driver or driver options of a volume or network,
        and the mode, `noexec` and `nosuid` of a tmpfs. A non-numeric `user` is also an error, and so is a seccomp,
        AppArmor or SELinux profile in `security_opt`.
    """)


def _ignored_flags(command: cli.Command | cli.Group, path: str) -> Iterator[tuple[str, str]]:
    if names := [parameter.names[0] for parameter in command.parameters if isinstance(parameter, cli.Ignored)]:
        yield "All commands" if command is ROOT else f"`{path}`", _code(names)
    if isinstance(command, cli.Group):
        for name in command.commands:
            yield from _ignored_flags(command.find(name), f"{path} {name}")


def ctl_flags() -> Iterator[str]:
    """Yield the section on the flags that ``ctl`` ignores with a warning."""
    yield "## Flags of ctl"
    yield paragraph("""
        An unknown flag is an error. If it is one of `docker`'s flags, the error tells you what to use instead. If two
        flags conflict, such as `--format` and `--quiet`, `ctl` prints a warning or fails. The following flags are
        accepted for compatibility, but have no effect.
    """)
    rows = (
        *_ignored_flags(ROOT, "ctl"),
        ("`ctl image build`", "`--cache-from`, `--cache-to`"),
        ("`ctl container run`", "`--attach`. Use `--detach` and `--interactive` to choose which streams are attached."),
        ("`ctl cri`", "`--transport=spdy`. Streams always use WebSocket."),
    )
    yield table(("Command", "Flags that are ignored with a warning"), rows)


def gateway_api() -> Iterator[str]:
    """Yield the section on the Gateway API, which links to its guide."""
    yield "## Gateway API"
    yield paragraph("""
        If a Gateway or route uses an unsupported field, knarr does not accept it, and reports the field in its status.
        The [Gateway guide](../run/gateway.md#what-is-not-supported) lists the unsupported fields and kinds.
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
            This page lists the features that knarr does not implement. If you use one, knarr either refuses the request
            or accepts it with a warning. If the feature would restrict access or protect data, knarr refuses the
            request or does not start the workload. `ctl dev` and `ctl up --kubernetes` make some exceptions, which
            are described with [the other differences](differences.md).
        """),
    )
    return "\n\n".join((*head, *(block for section in SECTIONS for block in section()))) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render(), encoding="utf-8")
