"""Runs a sequence of commands on one engine, and records the output and the state after each command."""

import io
import json
import os
import re
import subprocess
import tarfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import docker

from support.run_options.runner import image_archive
from support.waiting import TIMEOUT_FACTOR, until

Facts = dict[str, Any]

SCRIPTS = {
    "serve.sh": "trap 'exit 7' TERM; printf 'one\\ntwo\\n\\nfour\\n' >&$1; sleep 86400 & wait",
    "list.sh": "find \"$@\" -exec stat -c '%N %A %u:%g' {} + 2>&- | sort",
}
LINKS = {"link": "srv/inner", "dangling": "/nowhere"}
VARYING = (
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.Z+]*", "TIME"),
    (r"(Less than a|About a|\d+) (second|minute)s?", "DURATION"),
    (r"\b[\d.]+[kM]?B\b", "SIZE"),
    (r"\b(172\.\d+|10\.242|192\.168)\.\d+\.\d+(/\d+)?", "ADDRESS"),
    (r"  +", " "),
)
"""Text that changes from run to run, and its replacement. The widths of columns depend on such text."""
IMAGE_SETTINGS = (
    *("Cmd", "Entrypoint", "Env", "Labels", "User", "WorkingDir", "ExposedPorts", "Volumes", "StopSignal"),
    *("OnBuild", "Healthcheck"),
)


class Runner:
    """Runs commands in ``directory`` for the engine at ``host``. ``busybox`` is the archive of a root file system."""

    def __init__(self, host: str, directory: Path, busybox: bytes) -> None:
        self._host = host
        self._directory = directory
        self._api = docker.APIClient(host, version="1.45", timeout=90 * TIMEOUT_FACTOR)
        self._api.trust_env = False  # looking for proxies is most of the cost of a request
        self._aliases: dict[str, str] = {}
        write_files(directory, busybox)

    def close(self) -> None:
        self._api.close()

    def run(self, commands: list[str], variables: dict[str, str] | None = None) -> list[Facts]:
        """Return the facts after each command. The last item has the events of the whole sequence instead."""
        self._reset()
        start = f"{time.time():.6f}"
        environment = {**os.environ, "DOCKER_HOST": self._host, "START": start, **(variables or {})}
        steps = []
        for number, command in enumerate(commands):
            result = subprocess.run(
                ["bash", "-o", "pipefail", "-c", command],
                cwd=self._directory,
                env=environment,
                input=b"",
                capture_output=True,
                timeout=90 * TIMEOUT_FACTOR,
            )
            until(self._is_settled, "the containers to settle", retry_on=(docker.errors.NotFound, OSError))
            facts = {"exit code": result.returncode, **self._state(number)}
            facts["stdout"] = result.stdout.decode(errors="replace").split("\n")
            facts["stderr"] = result.stderr.decode(errors="replace")
            facts = self._normalize(facts)
            if command.endswith("| sort"):  # the shell has sorted by the random IDs
                facts["stdout"].sort()
            steps.append(facts)
        return [*steps, {"events": self._events(start)}]

    def _reset(self) -> None:
        """Remove everything that an earlier sequence has left, and provide the image ``base``."""
        api = self._api
        for container in api.containers(all=True):
            api.remove_container(container, force=True)
        until(lambda: not api.containers(all=True))
        api.prune_networks()
        for volume in api.volumes()["Volumes"] or ():
            api.remove_volume(volume["Name"])
        while images := [image for image in api.images() if image["RepoTags"] != ["base:latest"]]:
            for image in images:
                for name in set(image["RepoTags"] or [image["Id"]]) - {"base:latest"}:
                    with suppress(docker.errors.NotFound):  # dockerd removes a parent with its last child
                        api.remove_image(name, force=True)
        if not api.images():
            archive = (self._directory / "base.tar").read_bytes()
            api.import_image_from_data(archive, repository="base", changes=["EXPOSE 90", "ENV FROM_IMAGE=1"])
        self._aliases = {api.images()[0]["Id"].removeprefix("sha256:"): "base"}

    def _is_settled(self) -> bool:
        """Whether each container has stopped, or else has printed its lines and passed its first health check."""
        for row in self._api.containers(all=True):
            container = self._api.inspect_container(row)
            state = container["State"]
            is_leaving = state["Status"] == "exited" and container["HostConfig"]["AutoRemove"]
            if is_leaving or state["Status"] in ("removing", "restarting", "dead") or row["State"] != state["Status"]:
                return False
            if state["Status"] == "running":
                children = Path(f"/proc/{state['Pid']}/task/{state['Pid']}/children").read_text().split()
                is_serving = any(b"86400" in Path(f"/proc/{pid}/cmdline").read_bytes() for pid in children)
                if not is_serving or "starting" in row["Status"]:
                    return False
        return True

    def _state(self, step: int) -> Facts:
        """Describe all objects. The ID of a new object gets an alias, which is the same on both engines."""
        api = self._api
        objects = {}
        for row in api.containers(all=True):
            self._aliases.setdefault(row["Id"], f"container{step}")
            objects[f"container {row['Names'][0]}"] = _container_facts(row, api.inspect_container(row))
        for row in api.images(all=True):
            alias = self._aliases.setdefault(row["Id"].removeprefix("sha256:"), f"image{step}")
            objects[f"image {alias}"] = _image_facts(api.inspect_image(row["Id"]))
        for row in api.networks():
            self._aliases.setdefault(row["Id"], row["Name"])
            objects[f"network {row['Name']}"] = _select(row, "Driver", "Internal", "Attachable", "Labels")
        for row in api.volumes()["Volumes"] or ():
            self._aliases.setdefault(row["Name"], f"volume{step}")
            objects[f"volume {row['Name']}"] = _select(row, "Driver", "Labels", "Options")
        return {f"{name} {key}": value for name, facts in objects.items() for key, value in facts.items()}

    def _events(self, start: str) -> list[str]:
        """The events since ``start``. They are sorted, because dockerd publishes some of them concurrently."""
        response = self._api.get(f"{self._api.base_url}/events", params={"since": start, "until": f"{time.time():.6f}"})
        lines = []
        for event in map(json.loads, response.text.splitlines()):
            attributes = " ".join(f"{key}={value}" for key, value in sorted(event["Actor"]["Attributes"].items()))
            attributes = re.sub(r"(execDuration|reclaimed)=\d+", r"\1=N", attributes)
            lines.append(f"{event['Type']} {event['Action']} {event['Actor']['ID']} {attributes}")
        return sorted(self._normalize(lines))

    def _normalize(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {self._normalize(key): self._normalize(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self._normalize(item) for item in value]
        if not isinstance(value, str):
            return value
        text = re.sub(r"\b[0-9a-f]{12,64}\b", self._alias_of, value.replace(str(self._directory), "."))
        for pattern, replacement in VARYING:
            text = re.sub(pattern, replacement, text)
        return text

    def _alias_of(self, match: re.Match[str]) -> str:
        alias = next((alias for full, alias in self._aliases.items() if full.startswith(match[0])), "id")
        return f"<{alias}:{len(match[0])}>"


def write_files(directory: Path, busybox: bytes) -> None:
    """Write the files that the commands refer to, among them the archive of the image ``base``."""
    (directory / "tree/sub").mkdir(parents=True)
    (directory / "tree/sub/leaf").write_text("leaf\n")
    (directory / "tree/up").symlink_to("sub/leaf")
    (directory / "file").write_text("root:x:0:0::/root:/bin/sh\napp:x:7:8::/:/bin/sh\n")
    (directory / "file").chmod(0o664)
    os.chown(directory / "file", 21, 22)
    (directory / "link").symlink_to("file")
    (directory / "list.sh").write_text(SCRIPTS["list.sh"])
    (directory / "base.tar").write_bytes(image_archive(busybox))
    with tarfile.open(directory / "base.tar", "a") as tar:
        for name, text in SCRIPTS.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
        for name, target in LINKS.items():
            member = tarfile.TarInfo(name)
            member.type = tarfile.SYMTYPE
            member.linkname = target
            tar.addfile(member)


def _select(document: dict, *names: str) -> Facts:
    return {name: document.get(name) for name in names}


def _container_facts(row: dict, container: dict) -> Facts:
    state = container["State"]
    facts = {
        **_select(row, "Image", "ImageID", "State", "Status", "Command", "Labels"),
        **_select(state, "Running", "Paused", "ExitCode"),
        **_select(container["HostConfig"], "RestartPolicy", "PidsLimit", "NanoCpus", "Memory", "NetworkMode"),
        "RestartCount": container["RestartCount"],
        "HasError": bool(state["Error"]),
        "Health": state.get("Health", {}).get("Status"),
        "Ports": container["NetworkSettings"]["Ports"],
        "Mounts": {mount["Destination"]: _select(mount, "Name", "RW") for mount in container["Mounts"]},
    }
    for name, endpoint in container["NetworkSettings"]["Networks"].items():
        fields = _select(endpoint, "Aliases", "DNSNames", "IPAddress", "Gateway", "NetworkID")
        facts |= {f"in {name} {key}": value for key, value in fields.items()}
    return facts


def _image_facts(image: dict) -> Facts:
    return {
        **_select(image, "RepoTags", "RepoDigests", "Author", "Comment", "Parent"),
        **{name: image["Config"].get(name) or None for name in IMAGE_SETTINGS},
        "Layers": len(image["RootFS"]["Layers"]),
    }
