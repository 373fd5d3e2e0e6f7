"""Hints for the commands that users of minikube, kind, k3d, kubeadm, podman and Compose try first.

Only messages need it, so most commands import it only after their command line has failed.

This module is pure (it does no I/O).
"""

from knarr.containers.kind import REAL_KIND

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

HELM_HINT = (
    "install it from https://helm.sh/docs/intro/install/, or with 'conda install -c conda-forge kubernetes-helm', "
    "and put it on your PATH"
)
_START = "'ctl up' starts the cluster"
_DELETE = "'ctl down' stops the cluster, and 'ctl down --purge' also deletes its data"
_LIST = "'ctl clusters' lists this host's clusters, and 'ctl config get-contexts' all that kubectl knows"
_KUBECONFIG = "'ctl up' adds the cluster to your kubeconfig, and 'ctl env' prints the path of its own"
_DOCKER_ENV = 'eval "$(ctl env)" points docker at the cluster'
_NAMED = "'ctl kind create cluster --name NAME' starts a named cluster"
_NO_VM = "the cluster runs directly on this host"
_NO_LOAD = "images of 'ctl image build' are already on every node, and 'ctl image load' reads an archive"

COMMANDS: dict[str, str] = {
    "start": f"{_START}; to start a container, use 'ctl container start'",
    "stop": "'ctl down' stops the cluster; to stop a container, use 'ctl container stop'",
    "restart": "run 'ctl down' and 'ctl up' for the cluster, 'ctl rollout restart' for a workload, "
    "or 'ctl container restart' for a container",
    "pause": "'ctl down' stops the cluster and keeps its data; to pause a container, use 'ctl container pause'",
    "unpause": f"{_START}; to resume a container, use 'ctl container unpause'",
    "init": _START,
    **dict.fromkeys(("reset", "destroy"), _DELETE),
    "cluster": f"{_START}, 'ctl status' shows it, and 'ctl down --purge' deletes it",
    "machine": f"{_NO_VM}: start it with 'ctl up'",
    **dict.fromkeys(("dashboard", "web"), "use 'ctl ui'"),
    "service": "'ctl url service/NAME' prints its URL, and 'ctl get services' lists them",
    "tunnel": "load balancers need no tunnel: 'ctl url service/NAME' prints a URL that works",
    "ip": "'ctl url service/NAME' prints the URL of a service, and 'ctl get nodes -o wide' shows the nodes' addresses",
    "ssh": f"{_NO_VM}: 'ctl enter' opens a shell in its network",
    "mount": f"{_NO_VM}, so a hostPath volume can mount any directory",
    "addons": "ingress, DNS, metrics, storage and a registry are built in, and 'ctl ui' opens the dashboard",
    "registry": "'ctl up' starts one, and 'ctl env' prints its address as KNARR_REGISTRY",
    "profile": f"{_NAMED}, and --cluster selects it",
    "node": "use 'ctl get nodes'; 'ctl up --nodes N' starts several on this host, and 'ctl join' adds a host",
    "kubectl": "omit this word: ctl has kubectl's commands",
    "helm": f"knarr does not include helm: {HELM_HINT}",
    "watch": "'ctl dev' redeploys your app when a file changes, and 'ctl get --watch' follows objects",
    "pod": "use 'ctl get pods'; 'ctl run' creates one",
    **dict.fromkeys(("play", "kube"), "'ctl apply -f FILE' runs Kubernetes manifests"),
    "generate": "'ctl compose convert' converts a compose.yaml to Kubernetes manifests",
    "unshare": "use 'ctl enter'",
    **dict.fromkeys(("docker-env", "podman-env"), _DOCKER_ENV),
    **dict.fromkeys(("kubeconfig", "update-context"), _KUBECONFIG),
    **dict.fromkeys(("load", "cache"), _NO_LOAD),
    "export": f"use 'ctl container export' for a container; {_KUBECONFIG}",
    "create cluster": f"{_START}, and 'ctl kind create cluster' a named one",
    **dict.fromkeys(
        ("up -d", "up --detach"), "the cluster always runs in the background; did you mean ctl compose up?"
    ),
    "kind build": "knarr's nodes have no image: 'ctl up --kubernetes DIRECTORY' runs a control plane that you built."
    f"\n{REAL_KIND}",
    "kind completion": "'ctl completion' completes 'ctl kind'",
    "up --build": "did you mean 'ctl compose up --build', or 'ctl dev'?",
    **dict.fromkeys(
        ("dev -d", "dev --detach"),
        "'ctl dev' stays in the foreground to watch your files, but the application keeps running after Ctrl-C",
    ),
    **dict.fromkeys(("dev --build", "dev --watch"), "omit it, because 'ctl dev' always builds and watches your files"),
    **dict.fromkeys(("up --driver", "up --disk-size"), f"{_NO_VM}: omit it"),
    **dict.fromkeys(
        ("up --cpus", "up --memory"), f"{_NO_VM}: omit it, or size the nodes with --node-spec cpu=2,memory=4Gi"
    ),
    **dict.fromkeys(("up --name", "up --profile", "up -p"), _NAMED),
    **dict.fromkeys(("up --agents", "up --servers"), "use --nodes"),
    "up --kubernetes-version": "use --kubernetes VERSION, which runs the control plane of that version",
    **dict.fromkeys(("down -v", "down --volumes"), "did you mean ctl compose down? 'ctl down' stops the cluster"),
}
"""Hints for other tools' commands, keyed by the command line up to the unknown command or option."""

FAILED_COMMANDS: dict[str, str] = {
    **dict.fromkeys(("delete", "delete cluster", "delete clusters"), _DELETE),
    "get clusters": _LIST,
    "get kubeconfig": _KUBECONFIG,
}
"""Command lines that are valid in ctl, but mean something else in minikube or kind."""


def advice(path: Sequence[str], name: str) -> str:
    """Return a hint for the unknown subcommand or option ``name`` of the command at ``path``, or ""."""
    return COMMANDS.get(" ".join([*path, name]), "")


def advice_after_failure(words: Sequence[str]) -> str:
    """Return a hint for a failed command that means something else in minikube or kind, or ""."""
    has_only_flags = len(words) <= 2 or words[2].startswith(("--name", "--all"))
    return FAILED_COMMANDS.get(" ".join(words[:2]), "") if has_only_flags else ""
