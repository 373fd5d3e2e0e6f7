"""Docker's tree of commands, and the entrances to it that ``ctl`` offers.

Each command is listed as ``module:function``, and is imported on first use. Compose's commands are listed in
``compose/group.py``.
"""

from knarr.ctl.lib.parsing.cli import Group, Implied, choice, option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

ALIASES = {"list": "ls", "remove": "rm"}
CONTAINER_ALIASES = {"ls": "ps", "list": "ps", "remove": "rm"}
NO_LOG = "Accepted for compatibility; the client has no log."


def _in(module: str, names: str) -> dict[str, Any]:
    """Map the commands in ``names`` to their functions in a module of this package."""
    functions = {"exec": "exec_", "import": "import_", "from-host": "from_host"}
    return {name: f"knarr.ctl.docker.{module}:{functions.get(name, name)}" for name in names.split()}


CONTAINER = {
    **_in("container.copy", "commit cp diff export"),
    **_in("container.create", "create update"),
    **_in("container.lifecycle", "kill pause prune rename restart rm stop unpause wait"),
    **_in("container.listing", "inspect port ps"),
    **_in("container.logs", "logs"),
    **_in("container.run", "attach exec run start"),
    **_in("container.stats", "stats top"),
}
IMAGE = {
    **_in("image.archive", "load save"),
    **_in("image.build", "build"),
    **_in("image.listing", "history ls"),
    **_in("image.engine_commands", "inspect prune pull push"),
    **_in("image.rootfs", "import"),
    **_in("image.tags", "rm tag"),
}
LOGIN = _in("image.login", "login logout")
SYSTEM = _in("system", "df prune") | _in("info", "info")
VERSION = _in("info", "version")
EVENTS = _in("events", "events")
BUILDX = _in("image.build", "build") | _in("buildx", "create inspect ls prune rm stop use version")
BUILDX["imagetools"] = Group("Work on images in a registry.", {"inspect": "knarr.ctl.docker.manifest:inspect_image"})

network = Group(
    "Manage networks. Containers on a network resolve each other by name, and are isolated from other networks.",
    _in("network", "connect create disconnect inspect ls prune rm"),
    ALIASES,
)
volume = Group(
    "Manage volumes: directories that outlive the containers that mount them.",
    _in("volume", "create inspect ls prune rm"),
    ALIASES,
)

FLAGS = (
    option("--config", "config_directory", metavar="DIR", help="Location of client config files [~/.docker]."),
    option("-c", "--context", "context_flag", metavar="NAME", help="The Docker context that selects the engine."),
    option("-H", "--host", "host_flag", metavar="ADDRESS", help="Daemon socket to connect to [$DOCKER_HOST]."),
    option("--tls", "--tlsverify", "uses_tls", is_flag=True, hidden=True),
    Implied("-l", "--log-level", type=choice("debug", "info", "warn", "warning", "error", "fatal"), help=NO_LOG),
    Implied("-D", "--debug", is_flag=True, help=NO_LOG),
)
docker = Group(
    "Run containers and build images. This is knarr's built-in client, which starts the engine when it is needed.",
    {
        **{name: location for name, location in (CONTAINER | IMAGE).items() if name not in ("ls", "prune")},
        **LOGIN,
        **VERSION,
        **EVENTS,
        **_in("inspect", "inspect"),
        "images": IMAGE["ls"],
        "info": SYSTEM["info"],
        "rm": CONTAINER["rm"],
        "rmi": IMAGE["rm"],
        "buildx": Group("Build images. Every builder is the engine's own.", BUILDX, {"b": "build", **ALIASES}),
        "compose": "knarr.ctl.docker.compose.group:compose",
        "container": Group("Manage containers.", CONTAINER, CONTAINER_ALIASES),
        "context": Group(
            "Manage the contexts that select an engine.", _in("context", "create inspect ls rm show use"), ALIASES
        ),
        "image": Group("Manage images.", IMAGE, {"rmi": "rm", **ALIASES}),
        "manifest": Group("Manage manifest lists.", _in("manifest", "annotate create inspect push rm")),
        "network": network,
        "system": Group("Show information and events, and reclaim disk space.", SYSTEM | EVENTS),
        "volume": volume,
    },
    {"builder": "buildx"},
    FLAGS,
    begin=lambda context, **flags: None,  # the context has received the flags
)

ctl_container = Group(
    """Run containers on this node with docker's commands, without a control plane.

    Each container runs in its own CRI pod sandbox; 'ctl cri pods' lists these sandboxes.
    """,
    {
        **CONTAINER,
        "context": "knarr.ctl.docker.context:create_context",
        **EVENTS,
        "network": network,
        "socket": "knarr.ctl.local.host.docker_socket:service",
        "system": Group(
            "Show and reclaim the disk space used by containers, images and volumes, and show engine information.",
            SYSTEM | VERSION,
        ),
        "volume": volume,
    },
    CONTAINER_ALIASES,
)
ctl_image = Group(
    "Build, tag, push, pull and inspect images on this node's runtime, with docker's commands.",
    {
        **IMAGE,
        **LOGIN,
        **_in("image.build", "from-host"),
        **_in("image.listing", "inspect"),
        **_in("image.tags", "prune"),
        **_in("image.transfer", "pull push referrers"),
    },
    ALIASES,
)
