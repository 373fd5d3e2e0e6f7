"""Adds the proxy and its CA to the spec of a container or a build step, and keeps each pod's relay open.

Only the spec changes. Images, commits, cache keys and API objects are made from other records, so they contain neither.
The CA is mounted below /dev, which is not part of any layer.
"""

import json
import logging
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.pod.users import read_from_layers
from knarr.cri_runtime.shim.spec import Spec
from knarr.processes import proxy_variables
from knarr.storage.files import replace_file
lazy from knarr.cri_runtime.pod.shared_proxy import variables
lazy from knarr.cri_runtime.pod.shared_proxy.relay import Relay, RelaySettings, loopback_port
lazy from knarr.rpc.x509.additional_cas import additional_cas
lazy from knarr.rpc.x509.system_cas import BUNDLES

log = logging.getLogger(__name__)

_RECORD = "proxy.json"
"""The file in a pod's state directory from which a restarted runtime opens the pod's relay again."""


class SharedProxy:
    """The relays of a runtime's pods and build steps, each of which is identified by its state directory.

    ``cluster`` lists the cluster's CIDRs. ``policies`` is the directory that ``policy_holders.py`` describes.
    """

    def __init__(self, cluster: Sequence[str] = (), policies: Path | None = None) -> None:
        self._cluster = cluster
        self._policies = policies
        self._relays: dict[Path, Relay] = {}

    async def add_to(self, document: Spec, state: Path, is_on_host: bool) -> None:
        """Give a container the variables and files that it does not set itself, if the setting is on. Raises OSError.

        ``is_on_host`` says that the container shares the network of the runtime.
        """
        if not proxy_variables.refresh():
            return
        explicit = dict(pair.partition("=")[::2] for pair in document["process"]["env"])
        added = {}
        host = proxy_variables.own_variables()
        names = variables.missing_proxies(host, explicit)
        # Scripts often copy the host's variable, as in --build-arg https_proxy. Its port then leads to the proxy too.
        copied = {loopback_port(value) for name, value in explicit.items() if name.lower() in proxy_variables.PROXIES}
        ports = copied & {loopback_port(host.get(name, "")) for name in proxy_variables.PROXIES} - {0}
        if names or (ports and not is_on_host):
            sources = {mount["target"]: mount["source"] for mount in document["mounts"]}
            token = secrets.token_hex(16) if is_on_host else ""
            relay = self._relay(state, RelaySettings(sources["/etc/hosts"], sources["/etc/resolv.conf"], token, []))
            relay.listen(() if is_on_host else ports)
            replace_file(state / _RECORD, json.dumps(relay.settings), 0o600, durable=False)
            exempt = variables.no_proxy(host.get("no_proxy", ""), self._cluster)
            added = variables.for_proxy(names, relay.url, exempt, explicit)
        added |= await in_thread(_mount_ca, document, explicit)  # last, because the pod may stop meanwhile
        document["process"]["env"] += [f"{name}={value}" for name, value in added.items()]

    def _relay(self, state: Path, settings: RelaySettings) -> Relay:
        if state not in self._relays:
            self._relays[state] = Relay(state, settings, self._cluster, self._policies)
        return self._relays[state]

    def reopen(self, state: Path) -> None:
        """Open the relay of a pod that an earlier process of the runtime has started, if the pod had one."""
        try:
            with suppress(FileNotFoundError):
                self._relay(state, RelaySettings(*json.loads((state / _RECORD).read_bytes()))).reopen()
        except (OSError, ValueError) as err:
            log.warning("a pod cannot reach the proxy", extra={"sandbox": state.name[:13], "cause": str(err)})

    async def close(self, state: Path) -> None:
        """Close a pod's relay and its connections, if it has any."""
        if relay := self._relays.pop(state, None):
            await relay.aclose()

    async def aclose(self) -> None:
        """Close all relays."""
        for state in [*self._relays]:
            await self.close(state)


def _mount_ca(document: Spec, explicit: Mapping[str, str]) -> dict[str, str]:
    """Mount the host's additional CAs together with those of the image, and return the variables for them. Blocks."""
    if not (additional := "".join(additional_cas())):
        return {}
    lower = [*map(Path, document["lower"])]
    of_image = (read_from_layers(lower, path) for path in (explicit.get("SSL_CERT_FILE"), *BUNDLES) if path)
    # An image without CAs may install them during the command, so it gets those of the host.
    of_host = (path.read_text("utf-8", "replace") for path in map(Path, BUNDLES) if path.exists())
    own = next(filter(None, of_image), "") or next(of_host, "")
    is_dev_replaced = any(mount["target"] == "/dev" for mount in document["mounts"])
    target = f"/{'run' if is_dev_replaced else 'dev'}/{variables.DIRECTORY}"
    files = {
        "bundle.crt": f"{own}\n{additional}",
        "additional.crt": additional,
        "apt.conf": f'Acquire::https::CaInfo "{target}/bundle.crt";\n',
        "wgetrc": f"ca_certificate = {target}/bundle.crt\n{read_from_layers(lower, '/etc/wgetrc')}",
    }
    source = Path(document["upper"]).with_name("proxy").resolve()
    source.mkdir(0o755, exist_ok=True)
    for name, text in files.items():
        (source / name).write_text(text, "utf-8")
    document["mounts"].append({"source": str(source), "target": target, "readonly": "ro", "propagation": "private"})
    return variables.for_ca(target, explicit)
