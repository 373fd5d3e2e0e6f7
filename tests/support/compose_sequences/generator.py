"""Generates the commands, edits and accidents of a day's work on one project. Pure: a seed determines the sequence.

``db``, ``api`` and ``web`` are servers, and ``migrate`` and ``task`` exit at once. A service depends only on earlier
ones in ORDER. Nothing is generated that would wait forever, such as a condition that a server must complete.
"""

import copy
import random
from dataclasses import dataclass

ORDER = ("db", "migrate", "api", "web", "task")
SERVERS = ("db", "api", "web")
ALIASES = ("alias", "linked")
SERVE = ["sh", "-c", ": >/serving; exec sleep 3600"]
CRASH = ["sh", "-c", "exit 3"]
HEALTHY = {"test": ["CMD", "test", "-e", "/serving"], "interval": "1h", "start_period": "1h", "start_interval": "100ms"}
UNHEALTHY = {"test": ["CMD", "false"], "interval": "500ms", "retries": 1}
MOUNTS = {
    "/data": ["data:/data", "data:/data", "other:/data", "/data"],
    "/cache": ["/cache"],
    "/host": ["./short:/host", {"type": "bind", "source": "./long", "target": "/host"}],
}
UP_FLAGS = (
    *("--force-recreate", "--no-recreate", "--always-recreate-deps", "-V", "--no-deps", "--remove-orphans", "-y"),
    *("--build", "--no-build", "--pull=never", "--quiet-pull", "--quiet-build", "--timeout=1", "--wait-timeout=60"),
)
ATTACHED_FLAGS = (
    *("--abort-on-container-exit", "--abort-on-container-failure", "--exit-code-from=task", "--attach=task"),
    *("--attach-dependencies", "--no-attach=db", "--no-color", "--no-log-prefix", "--timestamps", "--menu=false"),
)


@dataclass(frozen=True)
class Step:
    """The arguments of a Compose command, or ``crash``, ``disconnect`` or ``retag``; and the file at that time."""

    words: list[str]
    file: dict
    edits: list[str]


def generate(seed: int, length: int = 8) -> list[Step]:
    """The sequence of a seed."""
    author = _Author(random.Random(seed))
    steps = [Step(["up", "-d"], copy.deepcopy(author.file), [])]
    while len(steps) < length:
        edits = [author.edit() for _ in range(author.random.choice((0, 0, 1, 1, 2)))]
        steps.append(Step(author.command(bool(edits)), copy.deepcopy(author.file), edits))
    return steps


class _Author:
    """Edits a Compose file, and chooses commands for it."""

    def __init__(self, source: random.Random) -> None:
        self.random = source
        self.services = {}
        self.file = {
            "services": self.services,
            "networks": {"default": {}, "back": {}},
            "volumes": {"data": {}, "other": {}},
        }
        for name in ORDER:
            if name in ("db", "web", "task") or self._chance(0.3):
                self._add(name)
        for _ in range(source.randrange(5)):
            self.edit()

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _some(self, choices, probability: float = 0.3) -> list[str]:
        return [choice for choice in choices if self._chance(probability)]

    def _server(self) -> str:
        return self.random.choice([name for name in SERVERS if name in self.services])

    # --- edits

    def edit(self) -> str:
        """Change the file, and describe the change."""
        kinds = (self._edit_setting, self._edit_mounts, self._edit_networks, self._edit_dependencies)
        kinds += (self._edit_command, self._edit_resource, self._add_or_remove)
        edit = self.random.choices(kinds, (6, 3, 3, 2, 1, 2, 2))[0]
        return edit(self._server())

    def _set(self, name: str, key: str, value) -> str:
        """Set a key of a service, or remove it if it has this value already."""
        service = self.services[name]
        if service.pop(key, None) != value:
            service[key] = value
        return f"{name}.{key} = {service.get(key)}"

    def _add(self, name: str) -> None:
        service = self.services[name] = {"image": "${COMPOSE_PROJECT_NAME}-base", "stop_signal": "SIGKILL"}
        service["command"] = SERVE if name in SERVERS else ["true"]
        if name == "task":
            service |= {"profiles": ["tools"], "command": self.random.choice((["true"], CRASH))}
        if name == "db" and self._chance(0.4):
            service["healthcheck"] = HEALTHY
        if name == "api" and self._chance(0.3):
            service["build"] = {"context": "image"}
            del service["image"]
        self._edit_mounts(name)
        self._edit_dependencies(name)

    def _add_or_remove(self, _: str) -> str:
        name = self.random.choice(("migrate", "api"))
        if not self.services.pop(name, None):
            self._add(name)
            return f"{name} = {self.services[name]}"
        for service in self.services.values():
            service.get("depends_on", {}).pop(name, None)
        return f"remove {name}"

    def _edit_setting(self, name: str) -> str:
        service = self.services[name]
        number = str(self.random.randrange(3))
        settings = [("environment", {"MODE": number}), ("labels", {"tier": number}), ("scale", int(number))]
        settings += [("healthcheck", UNHEALTHY if self._chance(0.2) else HEALTHY)]
        if service["command"] == SERVE and "network_mode" not in service:
            settings += [("restart", self.random.choice(("always", "on-failure"))), ("ports", ["127.0.0.1::80"])]
            settings += [("links", ["db:linked"])] if name != "db" else []
        if name == "web":
            settings += [("volumes_from", ["db"]), ("container_name", "${COMPOSE_PROJECT_NAME}-named")]
        if "build" in service:
            settings += [("build", {"context": "image", "args": {"VERSION": str(self.random.random())}})] * 4
        return self._set(name, *self.random.choice(settings))

    def _edit_mounts(self, name: str) -> str:
        return self._set(name, "volumes", [self.random.choice(MOUNTS[path]) for path in self._some(MOUNTS, 0.5)])

    def _edit_networks(self, name: str) -> str:
        service = self.services[name]
        if name == "web" and self._chance(0.4):
            for key in ("networks", "ports", "links", "restart"):
                service.pop(key, None)
            return self._set(name, "network_mode", self.random.choice(("service:db", "service:db", "none")))
        service.pop("network_mode", None)
        choices = (["back"], ["default", "back"], {"default": {"aliases": ["alias"]}})
        return self._set(name, "networks", self.random.choice(choices))

    def _edit_dependencies(self, name: str) -> str:
        uses = {}
        for other in self._some([other for other in ORDER[: ORDER.index(name)] if other in self.services], 0.6):
            condition = "service_healthy" if "healthcheck" in self.services[other] else "service_started"
            uses[other] = {
                "condition": condition if other in SERVERS else "service_completed_successfully",
                "restart": self._chance(0.4),
                "required": self._chance(0.85),
            }
        return self._set(name, "depends_on", uses)

    def _edit_command(self, _: str) -> str:
        """Break or repair a service, but not ``db``: it would be a race whether ``web`` can join its network."""
        name = self.random.choice([name for name in self.services if name != "db"])
        self.services[name].pop("restart", None)
        working = SERVE if name in SERVERS else ["true"]
        return self._set(name, "command", working if self.services[name]["command"] == CRASH else CRASH)

    def _edit_resource(self, _: str) -> str:
        section, name, key, value = self.random.choice(
            (
                ("networks", "default", "internal", True),
                ("networks", "back", "internal", True),
                ("networks", "back", "labels", {"zone": "a"}),
                ("volumes", "data", "labels", {"backup": "daily"}),
                ("volumes", "data", "name", "${COMPOSE_PROJECT_NAME}_renamed"),
            )
        )
        resource = self.file[section][name]
        if not resource.pop(key, None):
            resource[key] = value
        return f"{section}.{name} = {resource}"

    # --- commands

    def command(self, follows_edit: bool) -> list[str]:
        """The next command."""
        names = [self._server()] if self._chance(0.5) else []
        replicas = f"{self._server()}={self.random.randrange(4)}"
        if self._chance(0.6 if follows_edit else 0.2):
            flags = self._some(UP_FLAGS, 0.12)
            if self._chance(0.15):
                return ["up", *flags, *self._some(ATTACHED_FLAGS, 0.2), "task"]
            mode = self.random.choices(("-d", "--wait", "--no-start"), (6, 2, 1))[0]
            return ["up", mode, *flags, *self._some([f"--scale={replicas}"], 0.1), *names]
        run = ["run", "-T", *self._some(("--no-deps", "--remove-orphans", "--use-aliases"))]
        return self.random.choice(
            (
                ["create", *self._some(("--force-recreate", "--no-recreate", "--remove-orphans", "-y"), 0.2), *names],
                ["start", *self._some(["--wait"]), *names],
                ["stop", *names],
                ["kill", *self._some(["--remove-orphans"]), *names],
                ["restart", *self._some(["--no-deps"]), *names],
                [*run, *self._some(["--rm"], 0.6), self.random.choice([*self.services]), *CRASH],
                [*run, "-d", self._server(), *SERVE],
                ["scale", *self._some(["--no-deps"]), replicas],
                ["rm", "-f", *self._some(("-s", "-v"), 0.5), *names],
                ["down", *self._some(("-v", "--remove-orphans"), 0.4), *names],
                ["crash", self._server()],
                self.random.choice((["retag"], ["disconnect", self._server()])),
            )
        )
