"""Defines ``knarr.Namespace``, the object that the pytest fixture ``knarr`` provides.

Its methods run ``ctl`` in a child process. They therefore work in async tests too, and import nothing that could
conflict with the dependencies of the project under test.
"""

import json
import os
import subprocess
import tempfile
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from copy import deepcopy
from functools import cached_property, partial
from itertools import groupby
from pathlib import Path
from typing import Any, Protocol

from knarr.containers.leniencies import PortabilityWarning
from knarr.ctl.client.client_class import client_class
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.testkit import report
from knarr.ctl.testkit.environment import apply_variables
from knarr.ctl.testkit.last_seen import describe_last_seen
from knarr.ctl.testkit.portability import printed_leniencies
from knarr.ctl.testkit.programs import Program, Programs
from knarr.ctl.testkit.pull_policy import apply_arguments
from knarr.installation import installed
from knarr.processes.child import Child
lazy from knarr.control.client import Client

Manifest = str | os.PathLike[str] | Mapping[str, Any]
POLL_S = 0.1
CHART = "--chart"
"""An internal pseudo-flag that marks a path as a Helm chart rather than a manifest."""
ALREADY_EXISTS = "Error from server (AlreadyExists)"
"""What ``ctl apply`` prints if another client creates an object between the command's read and its write."""
RUNTIME_COMMANDS = ("image", "container", "compose", "cri")


class _Cluster(Protocol):
    """The parts of ``TemporaryCluster`` that a ``Namespace`` uses."""

    containers: bool
    kubernetes_version: str
    project_dir: Path | None

    @property
    def kubeconfig(self) -> Path: ...

    @property
    def env(self) -> dict[str, str | None]: ...


class Namespace:
    """A namespace in a :class:`TemporaryCluster`, with helper methods for tests.

    A ``target`` identifies an object in kubectl's syntax, such as ``"deployment/shop"``. On failure, every method
    raises a ``knarr.CtlError`` that explains the cause.
    """

    CtlError = CtlError
    """An alias that keeps ``knarr.CtlError`` working in tests, where the fixture ``knarr`` shadows the package."""

    def __init__(self, cluster: _Cluster, name: str) -> None:
        self._cluster = cluster
        self.namespace = name
        """The name of the namespace."""
        self.timeout = 120.0
        """How many seconds the methods wait by default."""
        self._others: dict[str, Namespace] = {}
        self._cleanup = ExitStack()
        self._programs = Programs()
        self._applied: list[dict[str, Any]] = []

    def __repr__(self) -> str:
        return f"<Namespace {self.namespace}>"

    def close(self) -> None:
        """Stop the port forwards of :meth:`url` and the programs of :meth:`start`. Namespace cleanup calls this."""
        self._cleanup.close()

    def in_namespace(self, name: str) -> Namespace:
        """Return a ``Namespace`` object for another namespace, without creating or deleting that namespace."""
        if name != self.namespace and name not in self._others:
            self._others[name] = other = Namespace(self._cluster, name)
            other._programs = self._programs
            other._applied = self._applied
            self._cleanup.callback(other.close)
        return self._others.get(name, self)

    # -- deploying -------------------------------------------------------------------------------------------------

    def build(
        self,
        tag: str,
        context: str | os.PathLike[str] = ".",
        *,
        dockerfile: str | os.PathLike[str] | None = None,
        target: str = "",
        build_args: Mapping[str, str] | None = None,
    ) -> None:
        """Build an image for all nodes. This does nothing in a cluster without containers, which needs no images.

        Args:
            tag: the image's name. Pods use this build, whatever their ``imagePullPolicy`` is.
            context: the directory of the build.
            dockerfile: the file to use instead of the context's ``Dockerfile``.
            target: the stage to build.
            build_args: the values of ``ARG`` instructions.
        """
        if not self._cluster.containers:
            return
        __tracebackhide__ = True
        flags = [f"--build-arg={name}={value}" for name, value in (build_args or {}).items()]
        # The context and the Dockerfile have the same base, which is the one in which the Dockerfile exists.
        name = os.fspath(dockerfile or "Dockerfile")
        base = _base_of([Path(context, name), *([Path(name)] if dockerfile else [])], self._cluster.project_dir)
        if dockerfile and (base / name).exists():
            dockerfile = base / name
        flags += _flags(file=dockerfile and os.fspath(dockerfile), target=target)
        self.ctl("image", "build", f"--tag={tag}", *flags, _join(base, context))
        self._prefer_local(tag)

    def _prefer_local(self, image: str) -> None:
        __tracebackhide__ = True
        flags, objects = apply_arguments(image, bool(self._cluster.kubernetes_version))
        self.ctl("apply", *flags, "--filename=-", stdin=_to_stream(objects))

    def apply(
        self,
        *manifests: Manifest | Iterable[Manifest],
        wait: bool = True,
        timeout: float | None = None,
        values: Manifest | Iterable[Manifest] = (),
        set: Mapping[str, Any] | str | Iterable[str] = (),
        release: str = "",
    ) -> list[dict[str, Any]]:
        """Create or update objects, and wait until they are ready, as ``ctl wait --for=ready`` does.

        The wait fails early if a pod cannot start or keeps crashing. Cluster-scoped objects, and objects that name
        another namespace, stay until the cluster is removed.

        Args:
            manifests: files, directories, kustomizations, Helm charts, objects as dicts, or lists of these.
            wait: False returns as soon as the objects are stored. The install hooks of a chart are always waited for.
            timeout: how many seconds to wait.
            values: for a chart: a values file, a dict of values, or a list of these.
            set: for a chart: a dict such as ``{"image.tag": "test"}``, or arguments of helm's ``--set``.
            release: for a chart: the release name; by default the chart's name.

        Returns:
            The objects as they were stored.
        """
        __tracebackhide__ = True
        objects: list[dict[str, Any]] = []
        inputs = [*_inputs(manifests, self._cluster.project_dir)]
        if (values or set or release) and not any(flags[0] == CHART for flags, _ in inputs):
            raise CtlError("values, set and release need a Helm chart: specify a directory with a Chart.yaml")
        values = [*_flatten([values])]
        if isinstance(set, str):
            set = [set]
        settings = set if isinstance(set, Mapping) else [*set]
        for flags, stdin in inputs:
            if flags[0] == CHART:
                objects += self._install(flags[1], values, settings, release, timeout)
            else:
                objects += self._apply(flags, stdin)
        if not inputs:
            raise CtlError("there is nothing to apply: specify a path or a dict")
        self._applied.extend(deepcopy(objects))  # the test may change the returned objects
        for obj in objects:
            self.in_namespace(obj["metadata"].get("namespace") or self.namespace)
        if wait and objects:
            self._wait(["--filename=-", "--for=ready"], timeout, _to_stream(map(_reference, objects)))
        return objects

    def _apply(self, flags: Sequence[str], stdin: str | None) -> list[dict[str, Any]]:
        __tracebackhide__ = True
        words = ["apply", *flags, "--output=json"]
        try:
            output = self.ctl(*words, stdin=stdin)
        except CtlError as err:
            if ALREADY_EXISTS not in str(err):
                raise
            # A parallel test has created the same object, such as a CRD. One retry is enough, because ctl continues
            # after an error, so the other shared objects exist by now too.
            output = self.ctl(*words, stdin=stdin)
        result = json.loads(output)
        return list(result["items"]) if result["kind"] == "List" else [result]

    def _install(
        self,
        chart: str,
        values: Sequence[Manifest],
        settings: Mapping[str, Any] | Sequence[str],
        release: str,
        timeout: float | None,
    ) -> list[dict[str, Any]]:
        """Deploy a chart with helm, and return its objects."""
        __tracebackhide__ = True
        if isinstance(settings, Mapping):
            flags = [f"--set-json={key}={json.dumps(value)}" for key, value in settings.items()]
        else:
            flags = [f"--set={text}" for text in settings]
        with tempfile.TemporaryDirectory() as scratch:
            for number, item in enumerate(values):
                if isinstance(item, Mapping):
                    (file := Path(scratch, f"{number}.json")).write_text(json.dumps(item))
                    flags.append(f"--values={file}")
                else:
                    flags.append(f"--values={_join(_base_of([Path(item)], self._cluster.project_dir), item)}")
            arguments = {
                "config": str(self.kubeconfig),
                "namespace": self.namespace,
                "chart": chart,
                "name": release,
                "flags": flags,
                "has_runtime": self._cluster.containers,
                "is_upstream": bool(self._cluster.kubernetes_version),
                "timeout_s": self._seconds(timeout),
            }
            result = subprocess.run(
                [installed.python, "-P", "-m", "knarr.ctl.testkit.chart", json.dumps(arguments, default=os.fspath)],
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
            )
        if result.returncode:
            raise CtlError(result.stderr.strip().removeprefix("error: "))
        return list(json.loads(result.stdout))

    def delete(self, target: str, *, wait: bool = True, timeout: float | None = None) -> None:
        """Delete an object, and by default wait until it is gone."""
        __tracebackhide__ = True
        self.ctl("delete", target, "--wait=false")
        if wait:
            self._wait([target, "--for=delete"], timeout)

    def start(
        self,
        *command: str | os.PathLike[str],
        fault: str | None = None,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] = ".",
    ) -> Program:
        """Run a program, such as an operator, in the background with a ``KUBECONFIG`` for this namespace.

        The test fails if the program exits. After the test, the program keeps running until this namespace and all
        custom objects from :meth:`apply` have been deleted.

        Args:
            command: the program and its arguments.
            fault: what happens to the first attempt of each write. ``"refuse"`` responds with status 500. ``"lose"``
                applies the write and drops the response. ``"crash"`` applies it, and kills and restarts the program.
            env: additional environment variables.
            cwd: the program's working directory.

        Returns:
            An object with the program's ``output``, the list of its ``faults`` so far, and a ``stop()`` method.
        """
        __tracebackhide__ = True
        scratch = Path(tempfile.mkdtemp(prefix="program-", dir=self.kubeconfig.parent))
        words = [os.fspath(word) for word in command]
        program = Program(words, fault, {**self._environment(), **(env or {})}, Path(cwd), scratch)
        self._cleanup.callback(program.stop)
        self._programs.append(program)
        return program

    # -- observing -------------------------------------------------------------------------------------------------

    def get(self, target: str, *, selector: str = "") -> Any:
        """Return an object as a dict. For a type, such as ``"pods"``, return a list, filtered by a label selector."""
        __tracebackhide__ = True
        result = json.loads(self.ctl("get", target, *_flags(selector=selector), "--output=json"))
        return result if "/" in target else result["items"]

    def wait(
        self,
        target: str,
        until: str | Sequence[str] | Callable[[Any], object] = "ready",
        *,
        timeout: float | None = None,
    ) -> Any:
        """Wait for an object, which need not exist yet, and return it. Return None if ``until`` is ``"delete"``.

        Args:
            target: the object. With a function, it may also be a type, as in :meth:`get`.
            until: ``"ready"``, ``"create"``, ``"delete"``, ``"condition=NAME"``, ``"jsonpath={PATH}=VALUE"``, a list
                of these, or a function that gets the object and returns whether the wait is over. A KeyError,
                IndexError or StopIteration counts as False, so it may read a field or an item that is still missing.
            timeout: how many seconds to wait.
        """
        __tracebackhide__ = True
        if not callable(until):
            goals = [until] if isinstance(until, str) else until
            self._wait([target, *(f"--for={goal}" for goal in goals)], timeout)
            return None if "delete" in goals else self.get(target)
        seconds = self._seconds(timeout)
        deadline = time.monotonic() + seconds
        while True:
            obj = self._find(target) if "/" in target else self.get(target)
            missing = ""
            try:
                if obj is not None and until(obj):
                    return obj
            except (KeyError, IndexError, StopIteration) as err:
                missing = f" ({err!r})"
            if time.monotonic() >= deadline:
                raise CtlError(f"timed out after {seconds:g}s waiting for {target}{missing}; {describe_last_seen(obj)}")
            time.sleep(POLL_S)

    def _find(self, target: str) -> Any:
        """Return an object, or None if it does not exist."""
        __tracebackhide__ = True
        return json.loads(self.ctl("get", target, "--ignore-not-found", "--output=json") or "null")

    def _wait(self, words: Sequence[str], timeout: float | None, stdin: str | None = None) -> None:
        __tracebackhide__ = True
        result = self.run("wait", "--explain", *words, f"--timeout={self._seconds(timeout):f}s", stdin=stdin)
        if result.returncode:
            raise CtlError(result.stderr.strip().removeprefix("error: "))

    def _seconds(self, timeout: float | None) -> float:
        return self.timeout if timeout is None else timeout

    def url(self, target: str, port: int | str | None = None, *, timeout: float | None = None) -> str:
        """Return a URL that works from this process, as soon as the pods behind it accept connections.

        For an Ingress or a route with a host name, send that name in the ``Host`` header. For a pod or a workload, and
        for a headless Service, a local port is forwarded to one pod until the test ends.

        Args:
            target: a Service, an Ingress, a Gateway, a route, a pod or a workload.
            port: the number or name of a port of the Service or the pod; by default the first.
            timeout: how many seconds to wait.
        """
        __tracebackhide__ = True
        self._require_containers("a URL")
        argv = [installed.python, "-P", "-m", "knarr.ctl.testkit.url", str(self.kubeconfig), target, str(port or "")]
        with tempfile.TemporaryFile("w+", errors="replace") as errors:
            child = Child(
                [*argv, str(self._seconds(timeout))],
                stdin=subprocess.PIPE,  # the child exits when this is closed
                stdout=subprocess.PIPE,
                stderr=errors,
                env=self._environment(),
                text=True,
            )
            self._cleanup.callback(child.close)
            assert child.stdout is not None
            if url := child.stdout.readline().strip():
                return str(url)
            child.wait()
            errors.seek(0)
            raise CtlError(errors.read().strip().removeprefix("error: "))

    def logs(self, target: str, *, container: str = "", previous: bool = False, tail: int | None = None) -> str:
        """Return the log of a pod, or of one pod of a workload or Service.

        Args:
            target: the pod, workload or Service.
            container: the container to read instead of the pod's default container.
            previous: return the log of the container's previous run.
            tail: return only this many of the last lines.
        """
        __tracebackhide__ = True
        self._require_containers("logs")
        flags = _flags(container=container, tail=tail)
        if previous:
            flags.append("--previous")
        return self.ctl("logs", target, *flags)

    def exec(self, target: str, *command: str, container: str = "", stdin: str | None = None) -> str:
        """Run a command in a pod, or in one pod of a workload, and return its standard output.

        It is an error if the command fails. To get its exit code instead, use ``run("exec", target, "--", ...)``.
        """
        __tracebackhide__ = True
        self._require_containers("exec")
        flags = _flags(container=container)
        if stdin is not None:
            flags.append("--stdin")
        return self.ctl("exec", target, *flags, "--", *command, stdin=stdin)

    def _require_containers(self, what: str) -> None:
        __tracebackhide__ = True
        if not self._cluster.containers:
            raise CtlError(f"this cluster runs no containers, so it cannot provide {what}: use one with containers")

    def diagnose(self) -> str:
        """Return what a failed test's report shows: faults, programs' output, ``ctl why``, events and pods' logs."""
        no_programs = Programs()  # the report is also needed after a program has exited
        sections = [
            report.diagnose(partial(item._run, no_programs), item.namespace, self._cluster.containers)
            for item in (self, *self._others.values())
        ]
        return "\n\n".join([*self._programs.describe(), *sections])

    # -- other clients ---------------------------------------------------------------------------------------------

    def run(self, *words: str, stdin: str | None = None) -> subprocess.CompletedProcess[str]:
        """Run ``ctl words...`` in this namespace and return the finished process, even if it failed."""
        __tracebackhide__ = True
        return self._run(self._programs, *words, stdin=stdin)

    def _run(self, watched: Programs, *words: str, stdin: str | None = None) -> subprocess.CompletedProcess[str]:
        __tracebackhide__ = True
        if words and words[0] in RUNTIME_COMMANDS:
            self._require_containers(f"'ctl {words[0]}'")
        result = watched.run_beside(
            [installed.python, "-P", "-m", "knarr.ctl", f"--config={self.kubeconfig}", *words],
            env=self._environment(),
            stdin=stdin or "",
            encoding="utf-8",
            errors="replace",
        )
        for message in printed_leniencies(result.stderr):
            warnings.warn(message, PortabilityWarning, stacklevel=3)
        return result

    def ctl(self, *words: str, stdin: str | None = None) -> str:
        """Run ``ctl words...`` in this namespace and return its standard output. Raises CtlError if it fails."""
        __tracebackhide__ = True
        result = self.run(*words, stdin=stdin)
        if result.returncode:
            output = f"{result.stdout}{result.stderr}".rstrip()
            raise CtlError(f"ctl {' '.join(words)}: exit code {result.returncode}\n{output}")
        return result.stdout

    def client(self) -> Client:
        """Return an asyncio client of the API, with the administrator's permissions. Use it with ``async with``."""
        return client_class().from_config(self.kubeconfig)

    @cached_property
    def kubeconfig(self) -> Path:
        """The path of a kubeconfig file that uses this namespace by default."""
        config = json.loads(self._cluster.kubeconfig.read_text())
        config["contexts"][0]["context"]["namespace"] = self.namespace
        descriptor, path = tempfile.mkstemp(prefix="kubeconfig-", dir=self._cluster.kubeconfig.parent.parent)
        with os.fdopen(descriptor, "w") as file:
            json.dump(config, file)
        return Path(path)

    @property
    def env(self) -> dict[str, str | None]:
        """The environment variables that point clients to this namespace. None means that one must be unset."""
        return self._cluster.env | {"KUBECONFIG": str(self.kubeconfig)}

    def _environment(self) -> dict[str, str]:
        environment = dict(os.environ)
        apply_variables(environment, self.env)
        return environment


def _flags(**values: object) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items() if value not in (None, "")]


def _base_of(paths: Sequence[Path], project_dir: Path | None) -> Path:
    """Return the base for relative ``paths``: the working directory, unless only ``project_dir`` has any of them."""
    bases = [Path(), *([project_dir] if project_dir else [])]
    return next((base for base in bases if any((base / path).exists() for path in paths)), Path())


def _join(base: Path, path: str | os.PathLike[str]) -> str:
    """Join ``path`` to ``base``. If ``base`` is ".", return ``path`` unchanged, so that a URL stays intact."""
    return os.fspath(path if base == Path() else base / path)


def _inputs(manifests: Iterable[Any], project_dir: Path | None) -> Iterator[tuple[list[str], str | None]]:
    """Yield (flags, standard input) for each ``ctl apply`` call that ``manifests`` needs, in order."""
    for is_object, group in groupby(_flatten(manifests), lambda manifest: isinstance(manifest, Mapping)):
        if is_object:
            yield ["--filename=-"], _to_stream(group)
            continue
        for path in (_join(_base_of([Path(item)], project_dir), item) for item in group):
            is_kustomization = any(Path(path, name).is_file() for name in KUSTOMIZATIONS)
            is_chart = Path(path, "Chart.yaml").is_file() or path.endswith(".tgz")
            if is_kustomization:
                yield ["-k", path], None
            else:
                yield [CHART if is_chart else "-f", path], None


def _flatten(manifests: Iterable[Any]) -> Iterator[Any]:
    for manifest in manifests:
        if isinstance(manifest, str | os.PathLike | Mapping):
            yield manifest
        elif isinstance(manifest, Iterable) and not isinstance(manifest, bytes):
            yield from _flatten(manifest)
        elif manifest is not None:  # as yaml.safe_load_all() yields for an empty document
            raise CtlError(f"cannot apply a value of type {type(manifest).__name__}: specify a path or a dict")


def _to_stream(objects: Iterable[Any]) -> str:
    return "\n".join(map(json.dumps, objects))


def _reference(obj: dict[str, Any]) -> dict[str, Any]:
    metadata = {key: value for key, value in obj["metadata"].items() if key in ("name", "namespace")}
    return {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "metadata": metadata}
