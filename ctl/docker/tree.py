"""Docker's tree of commands, and the entrances to it that ``ctl`` offers.

Each command is listed as ``module:function``, and is imported on first use. Compose's commands are listed in
``compose/group.py``.
"""

from knarr.ctl.lib.parsing.cli import Group

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

ALIASES = {"list": "ls", "remove": "rm"}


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
    **_in("image.listing", "history inspect ls"),
    **_in("image.rootfs", "import"),
    **_in("image.tags", "prune rm tag"),
    **_in("image.transfer", "pull push"),
}
LOGIN = _in("image.login", "login logout")
SYSTEM = _in("system", "df info prune")
VERSION = _in("system", "version")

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

ctl_container = Group(
    """Run containers on this node with docker's commands, without a control plane.

    Each container runs in its own CRI pod sandbox; 'ctl cri pods' lists these sandboxes.
    """,
    {
        **CONTAINER,
        "context": "knarr.ctl.docker.context:create_context",
        "events": "knarr.ctl.docker.events:events",
        "network": network,
        "socket": "knarr.ctl.local.host.docker_socket:service",
        "system": Group(
            "Show and reclaim the disk space used by containers, images and volumes, and show engine information.",
            SYSTEM | VERSION,
        ),
        "volume": volume,
    },
    {"ls": "ps", "list": "ps", "remove": "rm"},
)
ctl_image = Group(
    "Build, tag, push, pull and inspect images on this node's runtime, with docker's commands.",
    IMAGE | LOGIN | _in("image.build", "from-host") | _in("image.transfer", "referrers"),
    ALIASES,
)
