"""Prints notes about behavior changes after an upgrade.

Each note's title appears in docs/upgrading.md.

A note is shown once, and only on hosts that it affects. The state directory records the handled notes by title, so
titles must never change.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from knarr.containers.dev_projects import read_records
from knarr.ctl.local.state.isolation import ptrace_marker
from knarr.ctl.local.state.layout import Layout
from knarr.linux.host_access import is_localhost_exported
from knarr.storage.files import replace_file


@dataclass(frozen=True)
class Note:
    """An upgrade note. ``applies`` checks the state directory to decide whether the note affects this host."""

    title: str
    applies: Callable[[Layout], bool]
    advice: str


def _has_one_ca(layout: Layout) -> bool:
    """Return whether the state directory is from a version in which the store shared the cluster's CA."""
    return (layout.pki / "store.crt").exists()


def _has_cluster(layout: Layout) -> bool:
    return layout.admin_tls().ca.exists()


def _has_containers(layout: Layout) -> bool:
    return layout.containers.is_dir() and any(layout.containers.iterdir())


def _has_images(layout: Layout) -> bool:
    return (layout.runtime_root / "images" / "catalog.json").exists()


def _has_rootless_images(layout: Layout) -> bool:
    return _has_images(layout) and layout.rootless.exists()


def _has_single_id_images(layout: Layout) -> bool:
    with suppress(OSError, ValueError):  # the cluster is not rootless, or rootless.json is damaged
        return _has_images(layout) and not json.loads(layout.rootless.read_bytes()).get("ranges")
    return False


def _uses_ptrace(layout: Layout) -> bool:
    return ptrace_marker(layout).exists()


def _uses_ptrace_as_root(layout: Layout) -> bool:
    return _uses_ptrace(layout) and layout.state_dir.stat().st_uid == 0


def _has_registry(layout: Layout) -> bool:
    return (layout.state_dir / "registry").is_dir()


def _has_registry_of_root(layout: Layout) -> bool:
    return _has_registry(layout) and not layout.rootless.exists()


def _has_relayed_registry(layout: Layout) -> bool:
    return _has_registry(layout) and layout.rootless.exists() and is_localhost_exported()


def _has_legacy_local_ca(layout: Layout) -> bool:
    return (layout.local_ca / "ca.crt").exists() and not (layout.local_ca / "root.crt").exists()


NOTES = (
    Note(
        "The store has its own CA",
        _has_one_ca,
        "saved etcdctl variables and Prometheus configs no longer reach it: run 'ctl env' and "
        "'ctl metrics --prometheus' again",
    ),
    Note(
        "Only root pushes to the local registry",
        _has_one_ca,
        "to allow all users of this host again, run 'ctl down' and 'ctl up --registry-pushes everybody'",
    ),
    Note(
        "The roles view, edit and admin grant less",
        _has_one_ca,
        "as in Kubernetes, they cannot write status subresources or use pod templates, and view cannot read leases: "
        "grant what a program needs with a Role of its own",
    ),
    Note(
        "Patterns of custom resources are RE2",
        _has_one_ca,
        "a stored pattern with lookahead or backreferences is not enforced, and each write of such a resource warns "
        "about it: replace the pattern by a validation rule",
    ),
    Note(
        "ReadWriteOncePod is enforced",
        _has_cluster,
        "a second pod with such a claim stays Pending: give its Deployment the strategy Recreate",
    ),
    Note(
        "Pods need their own pull secret",
        _has_cluster,
        "an image that was pulled with a secret is used only by pods with valid credentials: add imagePullSecrets to "
        "the others",
    ),
    Note(
        "Certificates are renewed automatically",
        _has_cluster,
        "copies that you made, such as a kubeconfig for CI, still expire: copy them again within a year. To retire a "
        "node, delete it or revoke its certificate",
    ),
    Note(
        "apply merges as kubectl does",
        _has_cluster,
        "apply your NetworkPolicies again, because 'ctl apply' may have dropped empty selectors from them",
    ),
    Note(
        "Ingress restrictions are enforced",
        _has_cluster,
        "an Ingress with an access restriction that knarr cannot enforce returns 503: 'ctl describe ingress' names the "
        "annotation to remove",
    ),
    Note(
        "Aggregated roles are overwritten",
        _has_cluster,
        "a ClusterRole with an aggregationRule loses the rules that you wrote into it: put them into a role that it "
        "selects",
    ),
    Note(
        "Firewall rules see the proxy's own ports",
        _has_cluster,
        "a rule that denies port 80 no longer blocks an Ingress or a load balancer: deny the client's address instead",
    ),
    Note(
        "Other hosts reach only published ports",
        _has_containers,
        "publish a Docker container's port with -p, on an address other than 127.0.0.1, if other hosts need it",
    ),
    Note(
        "Compose applies changed networks",
        _has_containers,
        "'ctl compose up' recreates them, and with -V it also renews the anonymous volumes of unchanged services",
    ),
    Note(
        "Helm installs charts",
        _has_cluster,
        "'ctl dev' and the pytest fixture run install hooks only once: add pre-upgrade or post-upgrade to a migration",
    ),
    Note(
        "Taking over a project needs proof",
        _has_cluster,
        "after a new clone or a move to another file system, 'ctl dev' stops and prints the --take-over command",
    ),
    Note(
        "Certificates are verified as in Go",
        _has_cluster,
        "the certificate of a webhook, a registry or your own etcd needs a subject alternative name",
    ),
    Note(
        "The local CA must be replaced",
        _has_legacy_local_ca,
        "Go rejects that of 0.3, and Java accepts it for any name: upgrade your other clusters, and run 'ctl trust'",
    ),
    Note(
        "The local registry gives way on port 5000",
        _has_registry,
        "containers and programs can take that port; 'ctl env' prints the registry's own address as KNARR_REGISTRY",
    ),
    Note(
        "The history of an image now includes build arguments",
        _has_images,
        "anyone who can pull the image can read their values, so pass secrets with --secret",
    ),
    Note(
        "Ingresses now follow the routing rules of ingress-nginx",
        _has_cluster,
        "check any Ingress that has a default backend, a rewrite, a regular expression or the class nginx",
    ),
    Note(
        "Under Lima and WSL, programs on macOS or Windows can push to a rootless cluster's registry",
        _has_relayed_registry,
        "to prevent this, run 'ctl down' and 'ctl up --registry-pushes nobody'",
    ),
    Note(
        "A class for your own volumes gets no provisioner",
        _has_cluster,
        "if 'ctl dev' has created a StorageClass such as manual, delete it, or new claims can get empty disks",
    ),
    Note(
        "Images that knarr has built can fail on other engines",
        _has_images,
        "if you have pushed or saved such an image, build it again, starting with your own base images",
    ),
    Note(
        "Images that were built without subordinate IDs can lack owners",
        _has_rootless_images,
        "if a RUN step has given files to another user, build the image again, starting with your own base images",
    ),
    Note(
        "Pods no longer resolve the public hostnames of Ingresses to the cluster",
        _has_cluster,
        'if a pod needs such a name, give the Ingress the annotation knarr.dev/resolve-in-pods: "true"',
    ),
    Note(
        "Without subordinate IDs, file modes are now enforced",
        _has_single_id_images,
        "a container's user can no longer write to the files of root: if a container fails, run 'ctl why'",
    ),
    Note(
        "Egress rules now apply to DNS, Ingresses and Gateways",
        _has_cluster,
        "if a NetworkPolicy restricts the egress of a pod, add rules for those that the pod needs",
    ),
    Note(
        "Only root and the docker group can pull from root's registry",
        _has_registry_of_root,
        "to let all users of this host pull again, run 'ctl down' and 'ctl up --share-registry'",
    ),
    Note(
        "Without namespaces, containers no longer reach servers that listen only on the host's 127.0.0.1",
        _uses_ptrace,
        "let such a server listen on 0.0.0.0, and restart your running containers so that they get the new rules",
    ),
    Note(
        "As root without namespaces, volumes and bind mounts have real owners",
        _uses_ptrace_as_root,
        "as on Docker, a container's user may be denied a write to root's directory: run 'chown -R UID:GID' on each "
        "bind mount and hostPath that such a user writes to",
    ),
    Note(
        "A Compose project always runs on the engine",
        lambda layout: bool(read_records(layout.state_dir)),
        "the next 'ctl dev' or 'ctl compose up' of a project that is on pods stops them, and copies their data",
    ),
)


def mark_current(layout: Layout) -> None:
    """Record all current upgrade notes as handled, so that they are not shown later. Raises OSError."""
    replace_file(layout.upgrade_notes, "".join(f"{note.title}\n" for note in NOTES), durable=True)


@contextmanager
def report_after(layout: Layout, report: Callable[[str], None]) -> Iterator[None]:
    """After the block succeeds, report the applicable upgrade notes that have not been shown yet. Raises OSError."""
    past: list[str] = []
    with suppress(FileNotFoundError):
        past = layout.upgrade_notes.read_text(errors="replace").splitlines()
    new = [note for note in NOTES if note.title not in past] if layout.settings.exists() else []
    due = [note for note in new if note.applies(layout)]
    yield
    if due:
        report("This version has changes that may affect you (details: docs/upgrading.md):")
    for note in due:
        report(f"- {note.title}: {note.advice}.")
    if new:
        mark_current(layout)
