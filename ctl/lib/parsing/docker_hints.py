"""Hints for docker commands and flags that ctl has under another name, or does not support.

Only the error message for an unknown command, option or type needs it, so nothing else imports it.

This module is pure (it does no I/O).
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

_IMAGES = "build history import load login logout prune pull push save tag"
_CONTAINERS = (
    "commit export inspect kill network pause port ps rename restart rm start stats stop unpause update volume"
)
_CLUSTERS = "a cluster replaces it: see docs/run/docker.md for each command"
_ONE_BUILDER = "there is one builder, in the node's runtime: use 'ctl image build'"
COMMANDS: dict[str, str] = {
    **{name: f"use 'ctl image {name}'" for name in _IMAGES.split()},
    **{name: f"use 'ctl container {name}'" for name in _CONTAINERS.split()},
    **dict.fromkeys(("swarm", "service", "stack", "node", "secret"), _CLUSTERS),
    **dict.fromkeys(("buildx", "builder", "bake"), _ONE_BUILDER),
    "compose": "use 'ctl compose'",
    "containers": "use 'ctl container ps'",
    "docker": "omit this word: 'ctl container' and 'ctl image' provide docker's commands",
    "events": "use 'ctl container events'",
    "images": "use 'ctl image ls'",
    "info": "use 'ctl container system info'",
    "manifest": "use 'docker manifest', or 'ctl image inspect'; a build for several platforms creates an index",
    "rmi": "use 'ctl image rm'",
    "search": "it is a Docker Hub service: search on its website",
    "system": "use 'ctl container system'",
    "version": "use 'ctl container system version'",
}
"""Maps Docker command names to hints about their equivalents in ctl."""
TYPES = {
    "container": "'ctl container ps' lists Docker containers, and 'ctl get pods' lists pods",
    "image": "'ctl image ls' lists images",
    "network": "'ctl container network ls' lists Docker networks",
    "volume": "'ctl container volume ls' lists Docker volumes, and 'ctl get pvc' lists those of pods",
}
"""Maps Docker's kinds of objects, which are not resource types of a cluster, to hints."""

_BLOCK = "CRI has no limits for block devices"
_REALTIME = "CRI has no real-time scheduling: use --cpus and --cpu-shares"
_WINDOWS = "it is for Windows containers"
_BUILD_LIMITS = "RUN has no limits of its own"
PULL: dict[str, str] = dict.fromkeys(
    ("--all-tags", "-a"), "pull each tag by name: the registry lists them at /v2/NAME/tags/list"
)
"""Hints for the Docker flags that ``ctl image pull`` does not support."""
ONE_PLATFORM: dict[str, str] = {"--platform": "'ctl image pull --platform' selects the platform that a name refers to"}
"""The hint for ``--platform``, which commands on local images do not support."""
RUN: dict[str, str] = {
    **dict.fromkeys(("--blkio-weight", "--blkio-weight-device", "--device-read-bps", "--device-read-iops"), _BLOCK),
    **dict.fromkeys(("--device-write-bps", "--device-write-iops"), _BLOCK),
    **dict.fromkeys(("--cpu-rt-period", "--cpu-rt-runtime"), _REALTIME),
    **dict.fromkeys(("--cpu-count", "--cpu-percent", "--io-maxbandwidth", "--io-maxiops", "--isolation"), _WINDOWS),
    **dict.fromkeys(("--attach", "-a"), "'ctl container start --attach' attaches to a new container"),
    "--exec-opt": "the runtime decides how containers are started: omit it",
    "--link-local-ip": "use --ip on a user-defined network",
    "--memory-swappiness": "use --memory-swap: the value of --memory means no swap",
    "--oom-kill-disable": "use --oom-score-adj",
    "--storage-opt": "a container's layer has no size limit: write to a volume or to --tmpfs with a size",
    "--use-api-socket": "mount the socket in DOCKER_HOST of 'ctl env' with --volume",
    "--volume-driver": "the only driver is local: 'ctl container volume create --opt' mounts other file systems",
}
"""Hints for the unsupported Docker flags of ``ctl container run``, ``create`` and ``update``."""
BUILD: dict[str, str] = {
    **dict.fromkeys(("--memory", "-m", "--memory-swap", "--cpu-period", "--cpu-quota", "--cpu-shares"), _BUILD_LIMITS),
    **dict.fromkeys(("--cpuset-cpus", "--cpuset-mems", "--cgroup-parent", "--ulimit", "--resource"), _BUILD_LIMITS),
    "--allow": "--network host allows RUN --network=host",
    "--annotation": "use --label",
    "--attest": "images get no attestations: omit it",
    "--call": "a build checks the Dockerfile before its first step",
    "--check": "a build checks the Dockerfile before its first step",
    "--compress": "the context is sent to the local runtime: omit it",
    "--isolation": _WINDOWS,
    "--security-opt": "RUN has the privileges of a container without flags",
    "--squash": "end with a stage 'FROM scratch' and 'COPY --from=STAGE / /', which has one layer",
}
"""Hints for the Docker flags that ``ctl image build`` does not support."""
COMPOSE_COMMANDS: dict[str, str] = {
    **{name: f"ctl container {name}" for name in ("commit", "export")},
    "bridge": "ctl compose convert",
}
"""Maps each unsupported ``docker compose`` command to the closest ctl command."""
_PROJECT_FLAGS = (
    "-f",
    "--file",
    "-p",
    "--project-name",
    "--project-directory",
    "--env-file",
    "--profile",
    "--progress",
    "--ansi",
)
_DOCKER_NAMES = {
    **dict.fromkeys(
        ("compose convert", "container context", "container socket", "image from-host", "image referrers"), ""
    ),
    "container system version": "docker version",
    **{f"container {name}": f"docker {name}" for name in ("events", "network", "system", "volume")},
    **{f"image {name}": f"docker {name}" for name in ("login", "logout")},
    **{name: f"docker {name}" for name in ("compose", "container", "image")},
}
"""Maps ctl command prefixes to the equivalent Docker commands, or to "". The first matching prefix applies."""
_WORKS_TOO = 'which works with knarr after eval "$(ctl env)"'


def docker_alternative(path: Sequence[str]) -> str:
    """Return a sentence that suggests the Docker equivalent of the ctl command at ``path``, or ""."""
    command = " ".join(path)
    for ours, theirs in _DOCKER_NAMES.items():
        if command.startswith(ours):
            return theirs and f"For an option that only Docker has, use '{command.replace(ours, theirs)}', {_WORKS_TOO}"
    return ""


def advice(path: Sequence[str], name: str) -> str:
    """Return a hint for a Docker subcommand or option that the ctl command at ``path`` lacks, or ""."""
    command = " ".join(path)
    if command == "compose" and name in COMPOSE_COMMANDS:
        return f"use '{COMPOSE_COMMANDS[name]}', or 'docker compose {name}', {_WORKS_TOO}"
    if (command, name) == ("compose", "publish"):
        return f"use 'docker compose publish', {_WORKS_TOO}"
    if (command, name) == ("container volume", "update"):
        return "it is only for Swarm's cluster volumes"
    if command.startswith("compose ") and name in _PROJECT_FLAGS:
        return f"put it before the command, as in 'ctl compose {name} ... {path[1]}'"
    if not name.startswith("-"):
        return COMMANDS.get(name, "") if command in ("", "container", "image", "container system") else ""
    return _flag_hints(command).get(name, "")


def for_flag(path: Sequence[str], name: str) -> str:
    """Return why the command of ``docker`` at ``path`` lacks an option, or ""."""
    verb = "".join(path[-1:]) if path[:1] != ["compose"] else ""
    return (_flag_hints(f"container {verb}") or _flag_hints(f"image {verb}")).get(name, "")


def _flag_hints(command: str) -> dict[str, str]:
    flags = {"image build": BUILD, "image pull": PULL}
    flags |= dict.fromkeys(("image history", "image inspect", "image load", "image push", "image save"), ONE_PLATFORM)
    flags |= {"container rm": dict.fromkeys(("--link", "-l"), "a link is removed with its container")}
    flags |= dict.fromkeys(("container run", "container create", "container update"), RUN)
    return flags.get(command, {})
