"""Runs builds with docker buildx on one engine, and describes the resulting images."""

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import docker

from support import dockerd
from support.builds import files
from support.builds.facts import directory_facts, image_facts
from support.builds.generator import STAMP, Build, Case
from support.builds.readers import REGISTRY_PORT, Readers, serving
from support.waiting import TIMEOUT_FACTOR

BUILDX = Path(sys.prefix, "docker", "bin", "docker-buildx")
_BASE_IMAGES = {
    "base": [],
    "configured": [
        *("ENV A=inherited PATH=/bin:/usr/bin", "WORKDIR /home/app", "LABEL A=inherited", "EXPOSE 1"),
        *('ENTRYPOINT ["entry"]', 'CMD ["argument"]', "VOLUME /srv", "ONBUILD ENV B=triggered"),
    ],
}
ROUTES = ("save", "push", "commit", "oci", "docker", "tar", "local")
"""The ways in which an image leaves the engine. The last four are types of ``--output``."""


@dataclass(frozen=True)
class Outcome:
    """The output of a build, and the facts about its image. A build that failed has no facts."""

    output: str
    facts: dict[str, Any]


class Runner:
    """Builds on the engine at ``host``, with the contexts in ``directory``. The caller must close it.

    ``programs`` is an archive with the programs of the base images.
    """

    def __init__(self, host: str, directory: Path, readers: Readers, programs: bytes) -> None:
        self.api = docker.APIClient(host, version="1.44", timeout=90 * TIMEOUT_FACTOR)
        self._directory = directory
        self._readers = readers
        self._environment = {"DOCKER_HOST": host, "DOCKER_CONFIG": str(directory / "config"), "TOKEN": "hidden"}
        for name, changes in _BASE_IMAGES.items():
            self.api.import_image_from_data(files.archive(files.BASE_IMAGE, programs), name, changes=changes)

    def close(self) -> None:
        self.api.close()

    def run(self, case: Case) -> list[Outcome]:
        """Describe the saved image of each build, both by its archive and by what the readers see."""
        outcomes = [self._build_and_save(case.name, build) for build in case.builds]
        stamps = [
            [outcome.facts.pop(key) for key in [*outcome.facts] if key.endswith(f"/{STAMP}")] for outcome in outcomes
        ]
        if len(stamps) == 2 and all(stamps):
            outcomes[1].facts["cached"] = stamps[0] == stamps[1]
        return outcomes

    def deliver(self, case: Case, route: str) -> Outcome:
        """Describe the files that arrive if the image of a valid build leaves the engine by ``route``."""
        image = new_image_name()
        with tempfile.TemporaryDirectory(dir=self._directory) as scratch:
            output = Path(scratch, "output")
            options = [] if route in ("save", "push", "commit") else [f"--output=type={route},dest={output}"]
            result = self.build(case.name, case.builds[0], f"--tag={image}", *options)
            if result.returncode:
                return Outcome(result.stderr, {})
            match route:
                case "save":
                    facts = self._read(image, self.save(image))
                case "push":
                    messages = self.api.push(image)
                    assert '"error"' not in messages, messages
                    facts = self._read(image)
                case "commit":
                    committed = self.commit(image, case.script)
                    facts = self._read(committed, self.save(committed))
                case "oci" | "docker":
                    facts = self._read(image, output)
                case "tar":
                    (unpacked := Path(scratch, "unpacked")).mkdir()
                    flags = ["--numeric-owner", "--xattrs", "--xattrs-include=*"]
                    subprocess.run(["tar", "-xf", output, "-C", unpacked, *flags], check=True)
                    facts = directory_facts(unpacked)
                case "local":
                    facts = directory_facts(output)
        return Outcome(result.stderr, facts)

    def build(self, name: str, build: Build, *options: str) -> subprocess.CompletedProcess[str]:
        """Run buildx on a context directory with the given name."""
        context = self._directory / name
        files.write(context, {**build.files, "Dockerfile": files.File(build.dockerfile.encode())})
        flags = ["--progress=plain", "--provenance=false", "--secret=id=token,env=TOKEN"]
        result = subprocess.run(
            [BUILDX, "build", *flags, *options, *build.options, context],
            env={**self._environment, "PATH": os.defpath, "BUILDX_GIT_INFO": "false"},
            capture_output=True,
            errors="replace",
            timeout=120 * TIMEOUT_FACTOR,
        )
        shutil.rmtree(context)
        return result

    def save(self, image: str) -> Path:
        """Save an image to a file, which the next call overwrites."""
        archive = self._directory / "saved.tar"
        archive.write_bytes(b"".join(self.api.get_image(image)))
        return archive

    def commit(self, image: str, script: str) -> str:
        """Run a script in a container, commit the container, and return the name of the new image."""
        committed = new_image_name()
        with self._exited(image, script) as container:
            self.api.commit(container, *committed.rsplit(":", 1))
        return committed

    def output_of(self, image: str, script: str) -> str:
        with self._exited(image, script) as container:
            return self.api.logs(container).decode()

    def clear_cache(self) -> None:
        self.api.prune_builds(all=True)

    @contextmanager
    def _exited(self, image: str, script: str) -> Iterator[str]:
        host_config = self.api.create_host_config(network_mode="none")
        container = self.api.create_container(image, ["sh", "-c", script], user="0", host_config=host_config)["Id"]
        try:
            self.api.start(container)
            assert self.api.wait(container)["StatusCode"] == 0, self.api.logs(container)
            yield container
        finally:
            self.api.remove_container(container, force=True)

    def _build_and_save(self, name: str, build: Build) -> Outcome:
        image = new_image_name()
        result = self.build(name, build, f"--tag={image}")
        if result.returncode:
            return Outcome(result.stderr, {})
        archive = self.save(image)
        facts = image_facts(archive.read_bytes())
        if any(key.startswith("/") for key in facts):  # an image without layers cannot be mounted
            facts |= self._read(image, archive)
        return Outcome(result.stderr, facts)

    def _read(self, image: str, archive: Path | None = None) -> dict[str, Any]:
        with self._readers.mounted(image, archive) as roots:
            return {
                f"{reader} {path}": facts
                for reader, root in roots.items()
                for path, facts in directory_facts(root).items()
            }


def new_image_name() -> str:
    """Return an unused name, so that a reader cannot mistake an earlier image for this one."""
    return f"127.0.0.1:{REGISTRY_PORT}/result:{secrets.token_hex(8)}"


@contextmanager
def downloads(host_pid: int, directory: Path) -> Iterator[None]:
    """Serve the files that ADD downloads, in an engine's network namespace."""
    # An invalid Dockerfile may turn the name of a stage into that of an image, which must not be looked up.
    (directory / "hosts").write_text("127.0.0.1 localhost registry-1.docker.io\n")
    subprocess.run([*dockerd.enter(host_pid), "mount", "--bind", directory / "hosts", "/etc/hosts"], check=True)
    served = directory / "served"
    files.write_downloads(served)
    git_daemon = Path(subprocess.check_output(["git", "--exec-path"], text=True).strip(), "git-daemon")
    with (
        serving(host_pid, 8000, "busybox", "httpd", "-f", "-p", "127.0.0.1:8000", "-h", served),
        serving(host_pid, 9418, git_daemon, "--listen=127.0.0.1", "--export-all", f"--base-path={served}"),
    ):
        yield
