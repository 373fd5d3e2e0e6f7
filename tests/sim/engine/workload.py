"""What the clients do. Each seed uses only some of the operations and features, so that those collide often."""

import asyncio
import json
from typing import Any
from urllib.parse import quote, urlencode

from sim.engine.client import Client
from sim.engine.daemon import Daemon
from sim.engine.history import Container, History, Request
from sim.runtime.daemon import IMAGE
from sim.runtime.processes import KILLED
from sim.runtime.programs import MISSING, Program
from sim.world.world import World

from knarr.concurrency.tasks import TaskSet, gather

LIFECYCLE = ("create", "run", "start", "start", "stop", "restart", "kill", "rm", "rm", "exit", "prune", "inspect")
ENDINGS = ("stop", "kill", "rm", "update")
"""The operations that can end a run or a pending restart."""
TOPICS = {
    "pauses": ("pause", "pause", "unpause", "signal", "kill"),
    "names": ("rename", "rename", "create"),
    "updates": ("update", "update", "exit"),
    "waits": ("wait", "wait", "wait", "events", "stop"),
    "streams": ("logs", "attach", "attach", "exec", "rm"),
    "volumes": ("volume create", "volume rm", "volume replace", "volume prune", "volume prune", "create", "rm"),
    "networks": (
        "network create",
        "network rm",
        "network replace",
        "network prune",
        "connect",
        "connect",
        "disconnect",
    ),
}
FEATURES = {"rm": 0.3, "policy": 0.5, "short-lived": 0.4, "port": 0.3, "health": 0.15, "keep": 0.2, "broken": 0.08}
"""The optional features of containers, and the share of the seeds that use each."""
POLICIES = ("always", "unless-stopped", "on-failure")
SHARED_NAMES = ("web", "db")
NETWORKS = ("front", "back")
VOLUMES = ("data", "tmpfs")
TMPFS = {"type": "tmpfs", "device": "tmpfs"}
HOST_PORT = 8080


class Workload:
    """Chooses and sends requests. ``streams`` owns the requests that stay open."""

    def __init__(self, world: World, history: History, daemon: Daemon, streams: TaskSet) -> None:
        self._world = world
        self._random = world.random
        self._history = history
        self._daemon = daemon
        self._send = Client(world, history, daemon).send
        self._streams = streams
        self._topics = self._random.sample(list(TOPICS), self._random.choice([1, 1, 2]))
        self._verbs = self._random.sample(LIFECYCLE, self._random.randint(3, 6))
        self._verbs += [verb for topic in self._topics for verb in TOPICS[topic]]
        self._features = [feature for feature, share in FEATURES.items() if self._random.random() < share]
        self._networks = NETWORKS[: self._random.randint(1, 2)] if "networks" in self._topics else ()
        self._volume = self._random.choice(["data", *VOLUMES]) if "volumes" in self._topics else ""

    async def prepare(self) -> None:
        """Create something to act on. Sometimes, two clients do that at once."""
        choice = self._random.choice
        for name in self._networks:
            await gather([self._act_on_resource("network", "create", name) for _ in range(choice([0, 1, 1, 2]))])
        if self._volume and choice([True, True, False]):
            await self._act_on_resource("volume", "create", self._volume)
        count = choice([0, 0, 1, 2, 2] if self._volume else [1, 1, 1, 1, 2])
        await gather([self.act(choice(["create", "run", "run"])) for _ in range(count)])

    async def run_round(self) -> None:
        """Let several clients act at once. Often, a container has just exited, or they all begin in the same way."""
        if self._random.random() < (0.6 if "policy" in self._features else 0.15):
            await self._crash_loop()
        await gather([self._run_client(opening) for opening in self._choose_openings()])

    def _choose_openings(self) -> list[str]:
        """Return the first operation of each client. Sometimes, these are all the operations of one topic."""
        if self._random.random() < 0.3:
            return list(dict.fromkeys(TOPICS[self._topics[0]]))
        verbs = self._random.choices(self._verbs, k=self._random.choice([1, 2, 8, 8]))
        return self._random.choices(verbs, k=self._random.randint(3, 5))

    async def _crash_loop(self) -> None:
        """Let a container exit. With a restart policy, it may do so several times, which lengthens its backoff."""
        for number in range(self._random.choice([0, 0, 2]) if "policy" in self._features else 0):
            await self.act("exit")
            await asyncio.sleep(0.25 * 2**number)
        await self.act("exit")
        await asyncio.sleep(self._random.choice([0, 8]) * self._world.faults.latency())

    async def _run_client(self, opening: str) -> None:
        for verb in (opening, *self._random.choices(self._verbs, k=self._random.randint(0, 3))):
            await asyncio.sleep(self._world.faults.latency() * 2 ** self._random.uniform(0, 5))
            await self.act(verb)

    async def act(self, verb: str) -> None:
        self._daemon.disturb(0.03)
        containers = self._history.containers.values()
        # A container with a unique name can be addressed even while it is being created.
        known = [
            container
            for container in containers
            if not container.is_gone and (container.id or container.name == container.key)
        ]
        if " " in verb:
            kind, action = verb.split()
            await self._act_on_resource(
                kind, action, self._volume if kind == "volume" else self._random.choice(self._networks)
            )
        elif verb == "prune":
            await self._send(Request(verb), f"POST /containers/prune?{_prune_filters()}")
        elif verb == "events":
            self._streams.start(self._send(Request(verb), "GET /events"))
        elif verb in ("create", "run") or not known:
            container = await self._create()
            if container.id and verb != "create":
                await self._act_on_container("start", container)
        else:
            container = self._random.choice(known[-2:])
            if verb in ENDINGS and self._random.random() < 0.4:  # an attached ``docker run`` has a wait open
                await self._act_on_container("wait", container)
                await asyncio.sleep(2 * self._world.faults.latency())
            await self._act_on_container(verb, container)

    async def _create(self) -> Container:
        choice = self._random.choice
        key = f"k{len(self._history.containers) + 1}"  # no ID begins like this
        features = {feature for feature in self._features if self._random.random() < 0.7}
        container = self._history.containers[key] = Container(
            key,
            name=choice(SHARED_NAMES) if "names" in self._topics else key,
            policy=choice(POLICIES) if "policy" in features and "rm" not in features else "no",
            network=choice(["bridge", *self._networks]),
            volume=self._volume and choice([self._volume, self._volume, "anonymous"]),
            features=features,
        )
        program = Program(stops_s=choice([None, 0, 0, 0.05, 0.9]))
        settings = [container.name, container.policy, container.network, container.volume, *sorted(features)]
        request = Request("create", key, {"with": ",".join(filter(None, settings))})
        await self._send(request, f"POST /containers/create?name={container.name}", _settings(container, program))
        if request.has_succeeded:
            container.id = request.document["Id"]
            await self._check_names()
        return container

    async def _act_on_container(self, verb: str, container: Container) -> None:
        choice = self._random.choice
        reference = container.id or container.name
        path = f"/containers/{reference}"
        request = Request(verb, container.key)
        options = request.options
        match verb:
            case "exit":
                if container.process:
                    container.process.crash(choice([0, 1, 2]))
            case "start" | "kill" | "pause" | "unpause":
                await self._send(request, f"POST {path}/{verb}")
            case "stop" | "restart":
                options["t"] = choice([0, 1, 1, 2])
                await self._send(request, f"POST {path}/{verb}?{urlencode(options)}")
            case "signal":
                await self._send(request, f"POST {path}/kill?signal=HUP")
            case "rm":
                options.update(force=choice([0, 1]), v=choice([0, 1]))
                await self._send(request, f"DELETE {path}?{urlencode(options)}")
            case "rename":
                options["name"] = choice([*SHARED_NAMES, f"old-{container.key}"])
                await self._send(request, f"POST {path}/rename?{urlencode(options)}")
                await self._check_names()
            case "update":
                options.update(choice([{"policy": choice(["no", "no", *POLICIES])}, {"shares": choice(range(2, 999))}]))
                body = {"RestartPolicy": {"Name": options.get("policy")}, "CpuShares": options.get("shares")}
                await self._send(request, f"POST {path}/update", body)
            case "connect" | "disconnect":
                options["network"] = choice(["bridge", *self._networks])
                await self._send(request, f"POST /networks/{options['network']}/{verb}", {"Container": reference})
            case "inspect":
                await self._send(request, f"GET {path}/json")
            case "wait":
                options["condition"] = choice(["not-running", "not-running", "next-exit", "removed"])
                self._streams.start(self._send(request, f"POST {path}/wait?{urlencode(options)}"))
            case "logs":
                self._streams.start(self._send(request, f"GET {path}/logs?follow=1&stdout=1"))
            case "attach":
                self._streams.start(self._send(request, f"POST {path}/attach?stream=1&stdout=1"))
            case "exec":
                await self._exec(request, path)
        if container.id and (request.error.startswith("No such container") or (verb == "rm" and request.has_succeeded)):
            container.is_gone = True

    async def _exec(self, creation: Request, path: str) -> None:
        command = Program(self._random.choice([0, 0.1]), code=3).command
        await self._send(creation, f"POST {path}/exec", {"Cmd": command, "AttachStdout": True})
        if not creation.has_succeeded:
            return
        path = f"/exec/{creation.document['Id']}"
        start = await self._send(Request("exec start", creation.target), f"POST {path}/start", {})
        result = await self._send(Request("exec inspect", creation.target), f"GET {path}/json")
        if start.has_succeeded and result.has_succeeded and not start.body:  # the only output would be an error
            code = result.document["ExitCode"]
            self._world.check(code in (3, KILLED), f"an exec has the exit code {code} after its stream has ended")

    async def _act_on_resource(self, kind: str, action: str, name: str) -> None:
        verb = f"{kind} {action}"
        if action == "create":
            keep = self._random.random() < 0.4
            body = {"Name": name, "Labels": {"keep": ""} if keep else {}}
            body |= {"DriverOpts": TMPFS} if name == "tmpfs" else {}
            await self._send(Request(verb, name, {"keep": keep}), f"POST /{kind}s/create", body)
        elif action == "replace":
            self._world.count(verb)
            await self._act_on_resource(kind, "rm", name)
            await self._act_on_resource(kind, "create", name)
        elif action == "rm":
            await self._send(Request(verb, name), f"DELETE /{kind}s/{name}")
        else:
            filters = _prune_filters(all=["true"]) if kind == "volume" else _prune_filters()
            await self._send(Request(verb), f"POST /{kind}s/prune?{filters}")

    async def _check_names(self) -> None:
        if "names" in self._topics:
            listing = await self._send(Request("ps"), "GET /containers/json?all=1")
            names = [row["Names"][0] for row in listing.document] if listing.has_result else []
            self._world.check(len(set(names)) == len(names), f"two containers have the same name: {names}")


def _prune_filters(**more: list[str]) -> str:
    return "filters=" + quote(json.dumps({"label!": ["keep"], **more}))


def _settings(container: Container, program: Program) -> dict[str, Any]:
    """Return the body of the request that creates a container."""
    features = container.features
    host = {
        "NetworkMode": container.network,
        "RestartPolicy": {"Name": container.policy},
        "AutoRemove": "rm" in features,
    }
    command = MISSING if "broken" in features else program.command
    body = {"Image": IMAGE, "Cmd": command, "Labels": {"key": container.key}, "HostConfig": host}
    if "keep" in features:
        body["Labels"]["keep"] = ""
    if "port" in features:
        host["PortBindings"] = {"80/tcp": [{"HostPort": str(HOST_PORT)}]}
    if "health" in features:
        body["Healthcheck"] = {"Test": ["CMD", "true"], "StartPeriod": 10**14, "StartInterval": 3 * 10**7}
    if container.volume:
        mounts = {
            "anonymous": {"VolumeOptions": {"Labels": {"key": container.key}}},
            "data": {"Source": "data"},
            "tmpfs": {"Source": "tmpfs", "VolumeOptions": {"DriverConfig": {"Options": TMPFS}}},
        }
        host["Mounts"] = [{"Type": "volume", "Target": "/data", **mounts[container.volume]}]
    return body
