"""The web UI's endpoints for information about the API server's host, under /ui/host/.

- ``network`` returns a rootless cluster's forwarded ports, the open node ports and the names in /etc/hosts. Any
  signed-in user may read this endpoint.
- ``containers``, ``images`` and ``volumes`` return summaries of Docker objects. A container's summary says whether the
  container is healthy. For a failing container, it also quotes the error from the health check or the log.
- ``containers/ID/log`` returns the end of a container's log, with timestamps if ``?since=SECONDS`` is given. The header
  ``Knarr-Log-Cut`` then says whether earlier lines were omitted. Over a WebSocket, it follows the log across restarts,
  and closes normally only if the container was removed and all of its lines were sent.
- ``containers/ID/details`` returns a container's networks, mounts, health check output, events and resource usage.
- ``containers/ID/exec`` is the WebSocket of a terminal.
- A POST to ``containers/ID/start``, ``stop`` or ``restart`` changes a container, and needs a token that allows writes.

The Docker endpoints require a session whose user may open the Docker engine's socket (see
``knarr.containers.engine_access``).
"""

import hmac
import json
import logging
import os
import re
import secrets
import socket
import stat
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

lazy from aiohttp import WSCloseCode, web

from knarr.concurrency import offload
from knarr.concurrency.tasks import race
from knarr.containers.crilog import stamp_ns
from knarr.containers.engine_access import key_file, proof_of
from knarr.control.api import errors
from knarr.control.apiserver.ui.engine import Engine
from knarr.control.apiserver.ui.log_lines import LineReader, split_frames
from knarr.linux.port_holder import servers
from knarr.storage.files import replacing
lazy from knarr.control.apiserver.ui.terminal import serve_terminal
lazy from knarr.control.apiserver.ui.verdicts import to_verdict
lazy from knarr.control.insight.docker_subject import Container
lazy from knarr.control.insight.log_errors import LINES_READ_MAX, find_error

if TYPE_CHECKING:
    from aiohttp import ClientResponse

log = logging.getLogger(__name__)

HOSTS = Path("/etc/hosts")
HOSTNAMES_MAX = 1000
"""The maximum number of names to read from /etc/hosts, where ad blockers can add hundreds of thousands."""
NODE_PORTS = range(30_000, 32_768)
LOG_LINES, NEW_LOG_LINES = 500, 5000
TIMED_LOG = "stdout=1&stderr=1&timestamps=1"
VERDICT_S = 30
"""The maximum number of seconds for which a container's health is cached while its status text is unchanged."""
EVENTS = ("create", "start", "restart", "stop", "die", "oom", "pause", "unpause", "health_status")
"""The events that the UI shows. Those of exec are left out, because they quote commands."""
EVENTS_MAX = 20
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"


class Host:
    """Serves information about the host to the web UI.

    ``engine_socket`` is the Docker engine's socket. ``port_report`` is the file that lists a rootless cluster's
    forwarded ports.
    """

    def __init__(self, engine_socket: Path | None = None, port_report: Path | None = None) -> None:
        self._socket = engine_socket
        self._engine = Engine(engine_socket)
        self._port_report = port_report
        self._key = b""
        self._key_permissions = (0, 0, 0)
        self._judged: dict[tuple[str, str, float], dict[str, Any]] = {}

    def publish_key(self) -> None:
        """Write a secret key file that only users with access to the Docker socket can read.

        The key is regenerated if the socket's permissions have changed.
        """
        if self._socket is None:
            return
        try:
            permissions = owner, group, mode = _key_permissions(self._socket)
            if not self._key or permissions != self._key_permissions:
                self._key = secrets.token_bytes(32)
                self._key_permissions = permissions
            with replacing(key_file(self._socket), 0o600, durable=False) as file:
                os.fchown(file.fileno(), owner, group)
                os.fchmod(file.fileno(), mode)
                file.write(self._key)
        except OSError as err:
            self._key = b""
            log.info("the web UI will show no containers", extra={"cause": str(err)})

    def accepts(self, secret: str, proof: str) -> bool:
        """Return whether ``proof`` was derived from the sign-in secret and the key file, proving Docker access."""
        expected = proof_of(self._key, secret).encode()
        return bool(self._key) and hmac.compare_digest(expected, proof.encode(errors="replace"))

    async def handle(self, path: str, has_engine_access: bool, since: str | None = None) -> web.Response:
        """Respond to a GET of a path below /ui/host/. Raises BadRequest, Forbidden, NotFound, Unavailable."""
        if path == "network":
            ports = {"forwardedPorts": self._forwarded_ports(), "nodePorts": _open_node_ports()}
            return web.json_response({**ports, "hostnames": _read_hostnames()})
        if not (match := re.fullmatch(r"images|volumes|containers(?:/([0-9a-f]{64})/(log|details))?", path)):
            raise errors.NotFound("the web UI has no such information about the host")
        _require_access(has_engine_access)
        if match[2] == "details":
            return web.json_response(await self._details(match[1]))
        if match[1] and since is not None:
            return await self._timed_log(match[1], _seconds(since))
        if match[1]:
            return web.Response(text=await self._read_log(match[1], f"stdout=1&stderr=1&tail={LOG_LINES}"))
        containers = await self._engine.get_json("/containers/json?all=1")
        if path == "images":
            items = [summarize_image(image, containers) for image in await self._engine.get_json("/images/json")]
        elif path == "volumes":
            volumes = (await self._engine.get_json("/volumes"))["Volumes"] or ()
            items = [summarize_volume(volume, containers) for volume in volumes]
        else:
            items = sorted(await self._with_verdicts(containers), key=lambda item: item["name"])
        return web.json_response({"items": items})

    async def change(self, path: str, has_engine_access: bool) -> web.Response:
        """Respond to a POST that starts, stops or restarts a container. Raises the same errors as ``handle``."""
        if not re.fullmatch(r"containers/[0-9a-f]{64}/(start|stop|restart)", path):
            raise errors.NotFound("the web UI can only start, stop and restart containers")
        _require_access(has_engine_access)
        await self._engine.post(f"/{path}")
        return web.json_response({})

    async def stream(self, request: web.Request, path: str, has_engine_access: bool) -> web.StreamResponse:
        """Serve a container's growing log or a terminal over a WebSocket. Raises the same errors as ``handle``."""
        if not (match := re.fullmatch(r"containers/([0-9a-f]{64})/(log|exec)", path)):
            raise errors.NotFound("only the log and the terminal of a container are streams")
        _require_access(has_engine_access)
        if match[2] == "exec":
            return await serve_terminal(request, self._engine, match[1])
        since = str(_seconds(request.query.get("since", "0")))
        browser = web.WebSocketResponse(protocols=["binary.k8s.io"])

        async def wait_for_browser() -> None:
            async for _ in browser:
                pass

        try:
            async with self._engine.request(_events_path(match[1], "start", "destroy"), None) as events:
                await browser.prepare(request)
                with suppress(ConnectionResetError):  # the browser has left
                    await race(self._send_runs(match[1], since, events, browser), wait_for_browser())
        except errors.Unavailable, errors.NotFound:
            if not browser.prepared:
                raise
            await browser.close(code=WSCloseCode.INTERNAL_ERROR)
        await browser.close()
        return browser

    async def _send_runs(
        self, container_id: str, since: str, events: ClientResponse, browser: web.WebSocketResponse
    ) -> None:
        """Send the log of each run until the container is removed. Raises NotFound if a run was removed unread."""
        while True:
            path = f"/containers/{container_id}/logs?{TIMED_LOG}&follow=1&since={since}"
            async with self._engine.request(path, None) as response:
                reader = LineReader(response.content_type == MULTIPLEXED)
                async for chunk in response.content.iter_any():
                    if lines := reader.feed(chunk):  # a browser needs much longer for a message than for a line
                        await browser.send_bytes(b"".join(lines))
            await browser.send_bytes(b"".join(reader.finish()))
            if reader.last_stamp:
                seconds, nanoseconds = divmod(stamp_ns(reader.last_stamp) + 1, 10**9)
                since = f"{seconds}.{nanoseconds:09}"
            if not (event := await events.content.readline()):
                raise errors.Unavailable("the Docker engine has stopped")
            if json.loads(event)["Action"] == "destroy":
                return

    async def _timed_log(self, container_id: str, since: int) -> web.Response:
        limit = NEW_LOG_LINES if since else LOG_LINES
        body, content_type = await self._engine.get(
            f"/containers/{container_id}/logs?{TIMED_LOG}&since={since}&tail={limit + 1}"
        )
        reader = LineReader(content_type == MULTIPLEXED)
        lines = reader.feed(body) + reader.finish()
        is_cut = reader.entry_count > limit
        text = b"".join(lines[1:] if is_cut else lines).decode(errors="replace")
        return web.Response(text=text, headers={"Knarr-Log-Cut": json.dumps(is_cut)})

    async def _details(self, container_id: str) -> dict[str, Any]:
        details = await self._engine.get_json(f"/containers/{container_id}/json")
        stats = await self._engine.get_json(f"/containers/{container_id}/stats?stream=0&one-shot=1")
        return summarize_details(details, stats, await self._past_events(container_id, *EVENTS))

    async def _with_verdicts(self, containers: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return each container's summary and health. The health is cached by status, because the browser polls."""
        judged = {}
        items = []
        for container in containers:
            key = container["Id"], container["Status"], time.monotonic() // VERDICT_S
            with suppress(errors.NotFound):  # it has just been removed
                judged[key] = self._judged.get(key) or await self._judge(container["Id"])
                items.append(summarize(container) | judged[key])
        self._judged = judged
        return items

    async def _judge(self, container_id: str) -> dict[str, Any]:
        details = await self._engine.get_json(f"/containers/{container_id}/json")
        uptime_s = time.time() - datetime.fromisoformat(details["State"]["StartedAt"]).timestamp()
        container = Container(details, uptime_s=uptime_s)
        health = container.judge()
        summary = {"verdict": to_verdict(health), "errorLine": "", "checkLine": ""}
        if container.is_running and container.health == "unhealthy":
            summary["checkLine"] = find_error(container.check_output.splitlines()).text
        elif health.is_problem:
            with suppress(errors.Unavailable):  # a container may have no log
                output = await self._read_log(container_id, f"stdout=1&stderr=1&tail={LINES_READ_MAX}")
                summary["errorLine"] = await offload.compute(lambda text: find_error(text.splitlines()).text, output)
        return summary

    async def _past_events(self, container_id: str, *actions: str) -> list[dict[str, Any]]:
        body, _ = await self._engine.get(f"{_events_path(container_id, *actions)}&since=1&until={time.time():.6f}")
        return [json.loads(line) for line in body.splitlines()]

    async def _read_log(self, container_id: str, query: str) -> str:
        body, content_type = await self._engine.get(f"/containers/{container_id}/logs?{query}")
        output = b"".join(payload for _, payload in split_frames(body)[0]) if content_type == MULTIPLEXED else body
        return output.decode(errors="replace")

    def _forwarded_ports(self) -> list[dict[str, str]] | None:
        if self._port_report is None:
            return None
        with suppress(OSError, ValueError, KeyError):
            ports = json.loads(self._port_report.read_text())["ports"]
            return [{"cluster": port["cluster"], "host": port["machine"]} for port in ports if not port["problem"]]
        return []


def _require_access(has_engine_access: bool) -> None:
    if not has_engine_access:
        raise errors.Forbidden("containers are shown only if the user of 'ctl ui' may open the engine's socket")


def _events_path(container_id: str, *actions: str) -> str:
    """Return the path of a container's events. Only those with one of ``actions`` are included."""
    filters = {"container": [container_id], "event": actions}
    return f"/events?filters={quote(json.dumps(filters))}"


def _seconds(since: str) -> int:
    """Parse the ``since`` parameter of a log request. Raises BadRequest."""
    if not re.fullmatch("[0-9]{1,12}", since):
        raise errors.BadRequest("since must be a number of seconds since 1970")
    return int(since)


def _key_permissions(path: Path) -> tuple[int, int, int]:
    """Return the owner, group and mode that make a file readable by the users who can write to the socket."""
    status = path.stat()
    mode = (status.st_mode & 0o222) << 1
    # If the file has an ACL, the group's permission bits hold the ACL's mask instead.
    if "system.posix_acl_access" in os.listxattr(path):
        mode &= stat.S_IRUSR
    return status.st_uid, status.st_gid, mode


def summarize(container: dict[str, Any]) -> dict[str, Any]:
    """Extract the fields that the UI shows from an entry in Docker's container list."""
    labels = container["Labels"] or {}
    return {
        "id": container["Id"],
        "name": container["Names"][0].removeprefix("/"),
        "image": container["Image"],
        "command": container["Command"],
        "state": container["State"],
        "status": container["Status"],
        "project": labels.get("com.docker.compose.project", ""),
        "service": labels.get("com.docker.compose.service", ""),
        "ports": [
            {
                "address": port.get("IP", ""),
                "publicPort": port.get("PublicPort", 0),
                "privatePort": port["PrivatePort"],
                "protocol": port["Type"],
            }
            for port in container["Ports"]
        ],
    }


def summarize_details(details: Any, stats: dict[str, Any], events: list[dict[str, Any]]) -> dict[str, Any]:
    """Extract what a container's panel shows. The environment is omitted, because it may contain passwords."""
    memory = stats["memory_stats"]
    counters = memory.get("stats") or {}
    usage = {
        "cpuSeconds": stats["cpu_stats"]["cpu_usage"]["total_usage"] / 1e9,
        "memory": max(
            memory.get("usage", 0) - counters.get("total_inactive_file", counters.get("inactive_file", 0)), 0
        ),
    }
    return {
        "addresses": {name: item["IPAddress"] for name, item in details["NetworkSettings"]["Networks"].items()},
        "mounts": _describe_mounts(details),
        "checkOutput": Container(details).check_output,
        "isAutoRemoved": details["HostConfig"]["AutoRemove"],
        "limits": {"cpu": details["HostConfig"]["NanoCpus"] / 1e9, "memory": details["HostConfig"]["Memory"]},
        "usage": usage if memory.get("limit") else None,
        "events": _list_events(details, events)[-EVENTS_MAX:],
    }


def _describe_mounts(details: dict[str, Any]) -> list[str]:
    mounts = [
        (item.get("Name") or item["Source"] or item["Type"], item["Destination"], item["RW"])
        for item in details["Mounts"]
    ]
    for path, options in (details["HostConfig"].get("Tmpfs") or {}).items():  # Docker lists these only here
        mounts.append(("tmpfs", path, "ro" not in options.split(",")))
    return [f"{source} → {path}{'' if is_writable else ' (read-only)'}" for source, path, is_writable in mounts]


def _list_events(details: Any, events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return a container's events, oldest first.

    The engine keeps only the last few events of all containers, so the container's record supplies those that are gone.
    """
    items = [
        {
            "at": event["timeNano"] // 10**6,
            "action": event["Action"],
            "code": event["Actor"]["Attributes"].get("exitCode"),
        }
        for event in events
    ]
    state = details["State"]
    recorded = {"create": details["Created"], "start": state["StartedAt"]}
    if state["Status"] in ("exited", "restarting"):
        applies = {"oom": state["OOMKilled"], "die": True, "stop": Container(details).was_stopped}
        recorded |= {action: state["FinishedAt"] for action in applies if applies[action]}
    retained = {item["action"] for item in items}
    for action, stamp in recorded.items():
        at = int(datetime.fromisoformat(stamp).timestamp() * 1000)
        if action not in retained and at > 0:
            items.append({"at": at, "action": action, "code": str(state["ExitCode"])})
    return sorted(items, key=lambda item: item["at"])


def summarize_image(image: dict[str, Any], containers: list[dict[str, Any]]) -> dict[str, Any]:
    """Extract the fields that the UI shows from an entry in Docker's image list."""
    return {
        "id": image["Id"],
        "names": image["RepoTags"] or [],
        "size": image["Size"],
        "created": image["Created"],
        "containers": [summarize(item)["name"] for item in containers if item["ImageID"] == image["Id"]],
    }


def summarize_volume(volume: dict[str, Any], containers: list[dict[str, Any]]) -> dict[str, Any]:
    """Extract the volume fields that the UI shows. The options are omitted, because they may contain a password."""
    users = [item for item in containers if any(mount.get("Name") == volume["Name"] for mount in item["Mounts"] or ())]
    return {
        "name": volume["Name"],
        "project": (volume["Labels"] or {}).get("com.docker.compose.project", ""),
        "created": volume["CreatedAt"],
        "containers": [summarize(item)["name"] for item in users],
    }


def _open_node_ports() -> list[int]:
    """Return the node ports that are also open on localhost.

    If the nodes have a network of their own, their node ports are not open on localhost.
    """
    wildcards = (server.port for server in servers(socket.IPPROTO_TCP) if server.address == "0.0.0.0")
    return sorted(port for port in wildcards if port in NODE_PORTS)


def _read_hostnames() -> dict[str, list[str]]:
    """The addresses of the names in /etc/hosts."""
    addresses: dict[str, list[str]] = {}
    with suppress(OSError), HOSTS.open(errors="replace") as lines:
        for line in lines:
            words = line.partition("#")[0].lower().split()
            for name in words[1:]:
                addresses.setdefault(name, []).append(words[0])
            if len(addresses) >= HOSTNAMES_MAX:
                break
    return addresses
