"""``python -m tests.online``: try images from public registries in a temporary cluster, and print a summary.

Each image is pulled, run as a container and as a pod, and used as the base of a build. The images are tested at the
same time, so a registry that hangs does not delay the others. Pulls use your proxy variables and certs.d directories,
but not your logins.
"""

import argparse
import asyncio
import os
import platform
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from knarr import CtlError, TemporaryCluster
from knarr.formats.redaction import redact
from knarr.processes import subprocesses
from knarr.processes.child import Child

IMAGES = (
    "docker.io/library/alpine:3.21",
    "registry.k8s.io/e2e-test-images/busybox:1.36.1-1",
    "quay.io/prometheus/busybox:latest",
    "ghcr.io/containerd/busybox:1.36",
    "gcr.io/distroless/static-debian12:debug",
    "public.ecr.aws/docker/library/debian:bookworm-slim",
)
"""Each image must exist for amd64 and arm64, run as root, and have ``sh`` on its PATH."""
EXIT_CODE = 42
"""The exit code of every container. It proves that the container ran, because ctl's own errors have other codes."""
SCRIPT = f"exit {EXIT_CODE}"
CTL = (sys.executable, "-P", "-m", "knarr.ctl")
PROXY_VARIABLES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")


@dataclass
class Step:
    """A step of the test. Its outcome is "passed", "FAILED" or "STOPPED", which means that it was interrupted."""

    subject: str
    action: str
    outcome: str = "STOPPED"
    seconds: float = 0
    error: str = ""

    def __str__(self) -> str:
        return f"{self.outcome:7} {self.seconds:5.1f} s  {self.action:10} {self.subject}"


class Trial:
    """One run of the test, which records its steps. ``deadline`` is a value of ``time.monotonic``."""

    def __init__(self, scratch: Path, deadline: float) -> None:
        self.steps: list[Step] = []
        self._scratch = scratch
        self._deadline = deadline
        self._cluster = TemporaryCluster()
        self._environment = without_logins(os.environ | self._cluster.env, scratch)

    def run(self, mirror: str) -> None:
        """Start the cluster, test the images, and remove the cluster."""
        try:
            with self._step("the cluster", "start") as start:
                self._cluster.start()
                if mirror:
                    tables = [f'["{image.split("/")[0]}"]\nmirrors = ["{mirror}"]\n' for image in IMAGES]
                    (self._cluster.state_dir / "registries.toml").write_text("".join(tables))
            if not start.error:
                asyncio.run(self._test_images())
        finally:
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # a second Ctrl-C must not hide a failed removal
            with self._step("the cluster", "remove"):
                self._cluster.close()

    async def _test_images(self) -> None:
        async with asyncio.TaskGroup() as group:
            for number, image in enumerate(IMAGES):
                group.create_task(self._test_image(image, f"online-{number}"))

    async def _test_image(self, image: str, name: str) -> None:
        with self._step(image, "pull") as pull:
            await self._ctl("image", "pull", image)
        if pull.error:
            return
        with self._step(image, "container"):
            await self._run_container(image, "-c", SCRIPT)
        with self._step(image, "build"):
            context = self._scratch / name
            context.mkdir()
            (context / "Dockerfile").write_text(f'FROM {image}\nRUN ["sh", "-c", "echo {SCRIPT} >/built"]\n')
            await self._ctl("image", "build", f"--tag={name}", str(context))
            await self._run_container(name, "/built")
        with self._step(image, "pod"):
            await self._run_pod(image, name)

    async def _run_container(self, image: str, *arguments: str) -> None:
        await self._ctl("container", "run", "--pull=never", "--entrypoint=sh", image, *arguments, expected=EXIT_CODE)

    async def _run_pod(self, image: str, name: str) -> None:
        """Run a pod whose pull policy makes the kubelet contact the registry too. Raises CtlError with its events."""
        flags = (f"--image={image}", "--image-pull-policy=Always", "--restart=Never", "--attach", "--command")
        try:
            await self._ctl("run", name, *flags, "--", "sh", "-c", SCRIPT, expected=EXIT_CODE)
        except CtlError as err:
            events = ""
            with suppress(CtlError):
                events = await self._ctl("events", f"--for=pod/{name}")
            raise CtlError(f"{err}\n{events}") from None

    async def _ctl(self, *words: str, expected: int = 0) -> str:
        """Return the output of a ctl command. Raises CtlError at the deadline, or for an unexpected exit code."""
        with subprocesses.memory_file() as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = Child([*CTL, *words], env=self._environment, start_new_session=True, **streams)
            subject = "ctl"
            try:
                async with asyncio.timeout(self._deadline - time.monotonic()):
                    await subprocesses.wait_for_exit(process)
            except TimeoutError:
                subject = "the time limit was reached, so ctl"
            finally:
                process.close()
            if (code := process.poll()) != expected:
                raise CtlError(f"{subject} {subprocesses.describe_failure(code, output)}")
            output.seek(0)
            return output.read().decode(errors="replace")

    @contextmanager
    def _step(self, subject: str, action: str) -> Iterator[Step]:
        """Record a block as a step. If the block raises CtlError or OSError, the step fails and the test continues."""
        step = Step(subject, action)
        self.steps.append(step)
        started = time.monotonic()
        try:
            yield step
            step.outcome = "passed"
        except (CtlError, OSError) as err:
            step.outcome = "FAILED"
            step.error = str(err)
        finally:
            step.seconds = time.monotonic() - started
            print(step, file=sys.stderr)


def without_logins(environment: Mapping[str, str | None], scratch: Path) -> dict[str, str]:
    """Return an environment in which ctl finds no registry logins. Variables whose value is None are left out."""
    variables = {
        **environment,
        **dict.fromkeys(("DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"), str(scratch)),
        **dict.fromkeys(("DOCKER_AUTH_CONFIG", "REGISTRY_AUTH_FILE", "SUDO_USER")),
    }
    return {name: value for name, value in variables.items() if value is not None}


def describe_host(mirror: str) -> list[str]:
    """Return the first lines of the summary. They omit the values of proxy variables, which can contain passwords."""
    distribution = "an unknown distribution"
    with suppress(OSError):
        distribution = platform.freedesktop_os_release()["PRETTY_NAME"]
    proxies = sorted(name for name, value in os.environ.items() if value and name.upper() in PROXY_VARIABLES)
    return [
        subprocess.check_output([*CTL, "--version"], text=True).strip(),
        f"Python {platform.python_version()} on {distribution}, {platform.platform()}",
        f"User: {'not root' if os.geteuid() else 'root'}",
        f"Proxy variables: {', '.join(proxies) or 'none'}",
        f"Option --mirror: {mirror or 'none'}",
    ]


def summarize(host: list[str], steps: list[Step]) -> str:
    """Return the text for a bug report, with the steps grouped by image, and with secrets redacted."""
    lines = [*host, ""]
    for step in sorted(steps, key=lambda step: step.subject):
        lines.append(str(step))
        if step.error:
            lines.append(textwrap.indent(step.error.strip(), "    "))
    passed = sum(step.outcome == "passed" for step in steps)
    return redact("\n".join([*lines, "", f"{passed} of {len(steps)} steps passed."]))


def main() -> int:
    """Return exit status 1 if a step has failed, or 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="python -m tests.online", description=__doc__)
    parser.add_argument("--mirror", default="", metavar="URL", help="try this mirror before each registry")
    parser.add_argument("--seconds", type=float, default=240, help="stop testing after this time (%(default)s)")
    options = parser.parse_args()
    print(f"Testing {len(IMAGES)} images, for at most {options.seconds:g} seconds.", file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="knarr-online-") as scratch:
        os.environ["KNARR_STATE_DIR"] = scratch  # otherwise, the temporary cluster starts with the user's images
        os.environ["KNARR_TEST_IMAGES_MAX_SIZE"] = "0"  # or else the next run would not need the registries
        os.environ.pop("DOCKER_DEFAULT_PLATFORM", None)
        trial = Trial(Path(scratch), time.monotonic() + options.seconds)
        try:
            trial.run(options.mirror)
            status = int(any(step.outcome != "passed" for step in trial.steps))
        except KeyboardInterrupt:
            status = 130
    print(f"\nSummary of make test-online\n\n{summarize(describe_host(options.mirror), trial.steps)}")
    return status


if __name__ == "__main__":
    sys.exit(main())
