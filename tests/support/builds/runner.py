"""Runs builds with docker buildx on one engine, and describes the resulting images."""

import io
import json
import os
import posixpath
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Any

import docker

from support import dockerd
from support.builds import files
from support.builds.generator import STAMP, Build, Case
from support.waiting import TIMEOUT_FACTOR, until

BUILDX = Path(sys.prefix, "docker", "bin", "docker-buildx")
_BASE_IMAGES = {
    "base": [],
    "configured": [
        *("ENV A=inherited PATH=/bin:/usr/bin", "WORKDIR /home/app", "LABEL A=inherited", "EXPOSE 1"),
        *('ENTRYPOINT ["entry"]', 'CMD ["argument"]', "VOLUME /srv", "ONBUILD ENV B=triggered"),
    ],
}
_TAG = "result"
_RECENT = files.MTIME + 10**8


@dataclass(frozen=True)
class Outcome:
    """The output of a build, and the facts about its image. A build that failed has no facts."""

    output: str
    facts: dict[str, Any]


class Runner:
    """Builds on the engine at ``host``, with the contexts in ``directory``."""

    def __init__(self, host: str, api: docker.APIClient, directory: Path) -> None:
        self._api = api
        self._directory = directory
        self._environment = {"DOCKER_HOST": host, "DOCKER_CONFIG": str(directory / "config"), "TOKEN": "hidden"}

    def run(self, case: Case) -> list[Outcome]:
        outcomes = [self._build(self._directory / case.name, build) for build in case.builds]
        stamps = [outcome.facts.pop(f"/{STAMP}", None) for outcome in outcomes]
        if len(stamps) == 2 and all(stamps):
            outcomes[1].facts["cached"] = stamps[0] == stamps[1]
        return outcomes

    def clear_cache(self) -> None:
        self._api.prune_builds(all=True)

    def _build(self, context: Path, build: Build) -> Outcome:
        text = build.dockerfile.encode()
        files.write(context, {**build.files, "Dockerfile": files.File(text)})
        options = ["--progress=plain", "--provenance=false", "--secret=id=token,env=TOKEN", f"--tag={_TAG}"]
        result = subprocess.run(
            [BUILDX, "build", *options, *build.options, context],
            env={**self._environment, "PATH": os.defpath, "BUILDX_GIT_INFO": "false"},
            capture_output=True,
            timeout=120 * TIMEOUT_FACTOR,
        )
        shutil.rmtree(context)
        facts = {}
        if result.returncode == 0:
            facts = _image_facts(b"".join(self._api.get_image(_TAG)))
        return Outcome(result.stderr.decode(errors="replace"), facts)


@contextmanager
def prepared(host: str, host_pid: int, directory: Path, busybox: bytes) -> Iterator[Runner]:
    """Import the base images, and serve the downloads in the engine's network namespace."""
    with ExitStack() as stack:
        api = stack.enter_context(docker.APIClient(host, version="1.44", timeout=90 * TIMEOUT_FACTOR))
        for name, changes in _BASE_IMAGES.items():
            api.import_image_from_data(files.archive(files.BASE_IMAGE, busybox), name, changes=changes)
        # An invalid Dockerfile may turn the name of a stage into that of an image, which must not be looked up.
        (directory / "hosts").write_text("127.0.0.1 localhost registry-1.docker.io\n")
        subprocess.run([*dockerd.enter(host_pid), "mount", "--bind", directory / "hosts", "/etc/hosts"], check=True)
        served = directory / "served"
        files.write_downloads(served)
        git_programs = subprocess.check_output(["git", "--exec-path"], text=True).strip()
        servers = {
            8000: ["busybox", "httpd", "-f", "-p", "127.0.0.1:8000", "-h", served],
            9418: [f"{git_programs}/git-daemon", "--listen=127.0.0.1", "--export-all", f"--base-path={served}"],
        }
        for command in servers.values():
            server = stack.enter_context(subprocess.Popen([*dockerd.enter(host_pid), *command]))
            stack.callback(server.terminate)
        sockets = Path(f"/proc/{host_pid}/net/tcp")
        until(lambda: all(f":{port:04X} " in sockets.read_text() for port in servers), "the servers to listen")
        yield Runner(host, api, directory)


def _image_facts(saved: bytes) -> dict[str, Any]:
    """Describe the configuration, the history and the files of an image, from the output of ``docker save``."""
    facts = {}
    with tarfile.open(fileobj=io.BytesIO(saved)) as tar:
        (manifest,) = json.load(tar.extractfile("manifest.json"))
        image = json.load(tar.extractfile(manifest["Config"]))
        for name in manifest["Layers"] or ():
            _apply_layer(facts, _read_layer(tar.extractfile(name).read()))
    facts |= {key: image.get(key) for key in ("os", "architecture", "variant", "author")}
    facts |= {f"config {key}": value for key, value in image["config"].items() if value}
    for number, entry in enumerate(image.get("history") or ()):
        if entry.get("created_by"):  # the entry of the imported base has none
            facts[f"history {number}"] = [entry["created_by"], entry.get("comment")]
    return facts


@lru_cache(32)  # nearly every image has the layer of the base
def _read_layer(blob: bytes) -> list[tuple[tarfile.TarInfo, dict[str, Any]]]:
    with tarfile.open(fileobj=io.BytesIO(blob)) as layer:
        return [(member, _describe(member, layer)) for member in layer]


def _apply_layer(paths: dict[str, Any], layer: list[tuple[tarfile.TarInfo, dict[str, Any]]]) -> None:
    lower = set(paths)
    lower_directories = {posixpath.dirname(path) for path in lower}
    for member, facts in layer:
        path = posixpath.normpath(f"/{member.name}")
        replaced = path.removesuffix("/.wh..wh..opq").replace("/.wh.", "/")
        if not member.isdir() and replaced in lower_directories:
            for hidden in [other for other in lower if other.startswith(f"{replaced}/")]:
                paths.pop(hidden, None)
        if replaced == path:
            paths[path] = facts
            lower.discard(path)
        elif not path.endswith("..opq"):
            paths.pop(replaced, None)


def _describe(member: tarfile.TarInfo, layer: tarfile.TarFile) -> dict[str, Any]:
    facts = {"type": member.type.decode(), "mode": f"{member.mode & 0o7777:o}", "owner": f"{member.uid}:{member.gid}"}
    if not member.isdir():
        facts["time"] = "now" if member.mtime > _RECENT else int(member.mtime)
        content = layer.extractfile(member).read() if member.isfile() else member.linkname.encode()
        if b"FROM " in content:  # a copy of the Dockerfile, which dockerd may have received with other line endings
            content = content.replace(b"\r\n", b"\n")
        facts["content"] = content.decode("latin-1") if len(content) < 2000 else sha256(content).hexdigest()
    return facts
