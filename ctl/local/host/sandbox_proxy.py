"""Changes the setting with which build steps, containers and pods get the host's HTTP proxy and its CA.

The setting belongs to the user, not to a cluster. Each runtime reads it when it creates a container (see
``cri_runtime/pod/shared_proxy``).
"""

from pathlib import Path

from knarr.ctl.local.state.layout import Layout
from knarr.network.http_proxy import normalize_proxy, split_login
from knarr.processes import proxy_variables
from knarr.processes.proxy_variables import PROXIES, SHARE
from knarr.rpc.x509.additional_cas import additional_cas
from knarr.storage.files import make_directory


def configure(layout: Layout, choice: bool | None) -> list[str]:
    """Turn the setting on or off, and return the sentences that say so. Raises OSError.

    If ``choice`` is None, turn it on if this process has a proxy or an additional CA, unless the user has refused that.
    """
    path = proxy_variables.setting_path()
    saved = proxy_variables.read(path)
    variables = saved | proxy_variables.own_variables()
    urls = {split_login(normalize_proxy(variables[name]))[0] for name in PROXIES if variables.get(name)}
    usable = sorted(url for url in urls if url.startswith(("http://", "https://")))
    files = sorted(set(map(str, additional_cas().values())))
    if choice is None and not (urls or files or saved):
        return []
    make_directory(Path(path).parent, 0o700, 0o700)
    if choice is False or (choice is None and saved.get(SHARE) == "no"):
        proxy_variables.write(path, {SHARE: "no"})
        return ["Builds, containers and pods do not get this host's proxy and CA. To change that, add --share-proxy."]
    proxy_variables.write(path, variables | {SHARE: "yes"})
    proxy_variables.pass_on(str(layout.run))
    effects = [f"use the proxy {' and '.join(usable)}"] if usable else []
    effects += [f"trust the additional CAs in {', '.join(files)}"] if files else []
    summary = " and ".join(effects) or "get the proxy and the CA as soon as one of your commands has them"
    return [
        f"New builds, containers and pods {summary}. To refuse that, run: ctl setup --no-share-proxy",
        *(f"The proxy {url} is not shared, because only HTTP proxies are." for url in sorted(urls.difference(usable))),
    ]


def forget(layout: Layout) -> list[str]:
    """Remove the setting, which covers ``layout`` and the user's other clusters, and say so. Raises OSError."""
    path = Path(proxy_variables.setting_path())
    if not path.exists():
        return []
    path.unlink()
    return [f"Removed {path}, so builds, containers and pods do not get this host's proxy and CA."]
