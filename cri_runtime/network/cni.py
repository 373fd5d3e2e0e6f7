"""The network of a node with a CNI configuration: runs the plugins that attach pods, and keeps their results.

A record is written before the first plugin runs, and removed after the last one has cleaned up. So after a crash
:meth:`CNINetwork.reconcile` can undo even an ADD that was interrupted at an unknown point: DEL is designed for that.

Source: CNI specification 1.0.0.
"""

import asyncio
import json
import logging
import os
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import shielded
from knarr.cri_runtime.linux import links
from knarr.cri_runtime.network.cni_config import (
    RESULT,
    NetworkConfig,
    addresses_of,
    arguments,
    find_config,
    request_of,
    runtime_config,
)
from knarr.cri_runtime.network.errors import ConfigInvalid, KernelRefused, NetworkError, PluginFailed
from knarr.cri_runtime.network.types import Attachment, PodIdentity, PortMapping
from knarr.formats import go_json
from knarr.processes import subprocesses
from knarr.storage.files import TEMP_SUFFIX, replace_file
from knarr.storage.stored_records import from_stored

log = logging.getLogger(__name__)

INTERFACE = "eth0"
PLUGIN_TIMEOUT_S = 60.0


@dataclass
class Record:
    """The stored arguments and result of a CNI ADD command, which later DEL and CHECK commands need."""

    sandbox_id: str
    netns: str
    args: str
    runtime: dict[str, Any]
    config: dict[str, Any]
    result: dict[str, Any] | None = None
    path: Path = field(default=Path(), repr=False)

    def save(self) -> None:
        """Replace the record atomically."""
        data = {key: value for key, value in asdict(self).items() if key != "path"}
        replace_file(self.path, json.dumps(data))

    @classmethod
    def load(cls, path: Path) -> Record:
        """Read a record."""
        return from_stored(cls, {**json.loads(path.read_bytes()), "path": path})


class CNINetwork:
    """Runs the plugins of the first configuration in ``conf_dir``, found in ``bin_dir``. See :class:`types.Network`.

    The configuration is read for each pod, so it may appear, change and disappear while pods run. Each pod is detached
    with the configuration with which it was attached.
    """

    is_pod_independent = False

    def __init__(self, conf_dir: Path, bin_dir: Path, state_dir: Path) -> None:
        self._conf_dir = conf_dir
        self._bin_dir = bin_dir
        self._records = state_dir / "cni"
        self._busy: dict[str, asyncio.Lock] = {}

    async def assign(self, pod_cidr: str) -> None:
        """Do nothing, because the CNI configuration determines the pods' addresses."""

    async def setup(self) -> None:
        """Create the directory for the records."""
        self._records.mkdir(parents=True, exist_ok=True)
        for draft in self._records.glob(f"*{TEMP_SUFFIX}"):  # a crash between writing and renaming
            draft.unlink()

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Run the CNI ADD command of each plugin in order. On failure, roll back and raise NetworkError."""
        config = self._config()
        record = Record(
            sandbox_id=sandbox_id,
            netns=str(netns),
            args=arguments(pod, sandbox_id),
            runtime=runtime_config(pod, port_mappings),
            config=asdict(config),
            path=self._path(sandbox_id),
        )
        async with self._lock(sandbox_id):
            record.save()
            try:
                bring_up_loopback(netns)
                record.result = await self._add(config, record)
            except BaseException:
                await shielded(self._delete(record))
                raise
            record.save()
        addresses, device, mac = addresses_of(record.result)
        return Attachment(addresses, device, mac)

    async def check(self, sandbox_id: str) -> None:
        """CHECK with every plugin that the pod's network is still as ADD left it. Raises NetworkError if not.

        Skipped if the configuration disables it, or has a version without CHECK (before 0.4.0).
        """
        record = Record.load(self._path(sandbox_id))
        config = NetworkConfig(**record.config)
        if config.disable_check or config.version.startswith("0.3."):
            return
        for plugin in config.plugins:
            await self._run(config, plugin, "CHECK", record, record.result)

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Raise NetworkError, because CNI has no command to change a running pod's host ports."""
        raise NetworkError("CNI plugins cannot change the host ports of a running pod: restart it")

    async def make_private(self, sandbox_id: str) -> None:
        """Do nothing, because the CNI plugins control access to their network."""

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Run the CNI DEL command of each plugin in reverse order. This is idempotent.

        If ``netns`` is missing, the plugins only release their resources outside the namespace.
        """
        path = self._path(sandbox_id)
        async with self._lock(sandbox_id):
            if path.exists():
                record = Record.load(path)
                # The stored namespace path is not used, because the PID in it may belong to another pod by now.
                record.netns = str(netns) if netns is not None and netns.exists() else ""
                await self._delete(record, strict=True)
        self._busy.pop(sandbox_id, None)

    async def reconcile(self, live: set[str]) -> None:
        """Detach every sandbox that is not in ``live``. Failures are logged, and retried by the next call."""
        for path in self._records.glob("*.json"):
            if path.stem not in live:
                try:
                    await self.detach(path.stem)
                except NetworkError as err:
                    log.warning("cannot release a pod's network", extra={"sandbox": path.stem[:13], "cause": str(err)})

    def ready(self) -> tuple[bool, str, str]:
        """CRI's NetworkReady condition: whether there is a usable configuration."""
        try:
            self._config()
        except NetworkError as err:
            return False, "NetworkPluginNotReady", str(err)
        return True, "", ""

    async def keep(self) -> None:
        """Do nothing, because the CNI plugins manage their own firewall rules."""

    async def teardown(self) -> None:
        """Detach all remaining pods. Shared resources such as a bridge remain, because CNI cannot remove them."""
        await self.reconcile(set())

    async def aclose(self) -> None:
        """Do nothing, because there are no open resources."""

    # --- plugins -----------------------------------------------------------------------------------------------------

    def _config(self) -> NetworkConfig:
        config = find_config(self._conf_dir)
        if config is None:
            raise ConfigInvalid(f"no CNI configuration in {self._conf_dir}: install a network plugin's .conflist there")
        return config

    async def _add(self, config: NetworkConfig, record: Record) -> dict[str, Any]:
        result: dict[str, Any] | None = None
        for plugin in config.plugins:
            result = await self._run(config, plugin, "ADD", record, result)
        return result or {}

    async def _delete(self, record: Record, strict: bool = False) -> None:
        config = NetworkConfig(**record.config)
        failure: NetworkError | None = None
        for plugin in reversed(config.plugins):
            try:
                await self._run(config, plugin, "DEL", record, record.result)
            except NetworkError as err:  # the other plugins still have to clean up
                log.warning("CNI DEL failed", extra={"sandbox": record.sandbox_id, "cause": str(err)})
                failure = failure or err
        if failure is None:
            record.path.unlink(missing_ok=True)
        elif strict:
            raise failure

    async def _run(
        self,
        config: NetworkConfig,
        plugin: Mapping[str, Any],
        command: str,
        record: Record,
        previous: dict[str, Any] | None,
    ) -> dict[str, Any] | None:
        """Run one command of one plugin. Raises PluginFailed."""
        name = str(plugin["type"])
        request = json.dumps(request_of(config, plugin, record.runtime, previous)).encode()
        environment = {
            "PATH": os.environ.get("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
            "CNI_COMMAND": command,
            "CNI_CONTAINERID": record.sandbox_id,
            "CNI_NETNS": record.netns,
            "CNI_IFNAME": INTERFACE,
            "CNI_ARGS": record.args,
            "CNI_PATH": str(self._bin_dir),
        }
        code, out, stderr = await execute(self._bin_dir / name, environment, request, name, command)
        if code != 0:
            raise failure_of(name, command, code, out, stderr)
        try:
            return go_json.loads(out, RESULT) if out.strip() else None
        except ValueError as err:
            raise PluginFailed(name, command, 6, f"its output is not JSON: {out[:200]!r}") from err

    def _path(self, sandbox_id: str) -> Path:
        return self._records / f"{sandbox_id}.json"

    def _lock(self, sandbox_id: str) -> asyncio.Lock:
        return self._busy.setdefault(sandbox_id, asyncio.Lock())


async def execute(
    program: Path, environment: dict[str, str], stdin: bytes, name: str, command: str
) -> tuple[int, bytes, bytes]:
    """Run a plugin to completion. Raises PluginFailed if it cannot be run, or times out and is killed."""
    try:
        async with asyncio.timeout(PLUGIN_TIMEOUT_S):
            result = await subprocesses.run([program], stdin, env=environment)
    except TimeoutError as late:
        raise PluginFailed(name, command, 11, f"timed out after {PLUGIN_TIMEOUT_S:.0f} s") from late
    except OSError as err:
        raise PluginFailed(name, command, 5, f"cannot run {program}: {err.strerror}") from err
    return result.returncode, result.stdout, result.stderr


def failure_of(name: str, command: str, code: int, out: bytes, stderr: bytes) -> PluginFailed:
    """Build the exception for a failed plugin from the JSON error on its stdout, falling back to its stderr."""
    try:
        error = go_json.loads(out, {"code": int, "msg": str, "details": str})
        return PluginFailed(name, command, int(error["code"]), str(error["msg"]), str(error.get("details", "")))
    except ValueError, KeyError, TypeError:
        text = (stderr or out).decode(errors="replace").strip()
        return PluginFailed(name, command, code, text or f"exit code {code}")


def bring_up_loopback(netns: Path) -> None:
    """Bring the namespace's loopback up. CNI leaves that to the runtime, not to plugins. Raises KernelRefused."""
    try:
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        try:
            with links.netlink_in(descriptor) as pod:
                pod.request(links.set_link_up(links.LOOPBACK_INDEX))
        finally:
            os.close(descriptor)
    except OSError as err:
        raise KernelRefused(f"cannot bring up loopback in {netns}: {err}") from err
