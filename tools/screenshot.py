"""Write docs/images/web-ui.png: the web UI of a temporary cluster with a small app. It needs Chromium.

The picture uses the font Inter if it is installed (Debian: fonts-inter).
"""

import asyncio
import json
import sys
import tempfile
from pathlib import Path

from knarr import Cluster

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests"))

from support.browser import PROGRAM, Browser  # noqa: E402

IMAGE = ROOT / "docs" / "images" / "web-ui.png"
WIDTH, HEIGHT, BYTES_MAX = 1280, 760, 100_000
SERVER = ["python3", "-m", "http.server", "8080"]
CRASH = ["python3", "-c", "import os; os.environ['SMTP_HOST']"]
APPS = {"frontend": (4, SERVER), "api": (3, SERVER), "db": (1, SERVER), "mailer": (1, CRASH)}


class NamedCluster(Cluster):
    """A cluster with a fixed node name, so that the screenshot does not show this host's name."""

    def up(self) -> str:
        return self.ctl("up", f"--port-offset={self.port_offset}", f"--nodes={self.nodes}", "--node-name=dev")


def deployment(name: str, replicas: int, command: list[str]) -> dict[str, object]:
    """The manifest of one part of the app."""
    resources = {"requests": {"cpu": "100m", "memory": "256Mi"}}
    container = {"name": name, "image": "python:host", "command": command, "resources": resources}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 0}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def deploy(cluster: Cluster) -> None:
    """Deploy a sample shop app. Its mailer crashes on purpose, so that the screenshot shows a failing pod."""
    cluster.ctl("image", "from-host", "python3", "--tag", "python:host")
    cluster.ctl("create", "namespace", "shop")
    for name, (replicas, command) in APPS.items():
        cluster.ctl("-n", "shop", "apply", "-f", "-", stdin=json.dumps(deployment(name, replicas, command)))
    for name, port in {"frontend": 80, "db": 5432}.items():
        cluster.ctl("-n", "shop", "expose", f"deployment/{name}", f"--port={port}", "--target-port=8080")
    cluster.ctl("-n", "shop", "expose", "deployment/api", "--type=LoadBalancer", "--port=8080")
    cluster.ctl("-n", "shop", "create", "ingress", "shop", "--rule=shop.localhost/*=frontend:80")


async def capture(cluster: Cluster, profile: Path) -> None:
    """Save the picture when the app has settled."""
    async with Browser(profile) as browser:
        await browser.call("Network.enable")
        await browser.call("Network.setBlockedURLs", urls=["*/metrics.k8s.io/*"])  # the load of this host
        await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser", "-n", "shop").split()[0])
        await browser.sees("9 pods: 8 ready, 1 failing.", "#summary")
        await browser.sees("KeyError", "#failing")
        await browser.sees("crash-looping", "#failing")
        await browser.sees("http://shop.localhost", "#services")
        await browser.sees("Time", "#time")
        await browser.run("document.documentElement.style.overflow = 'hidden'; activity.style.visibility = 'hidden'")
        await browser.screenshot(IMAGE, WIDTH, HEIGHT)


def main() -> None:
    if PROGRAM is None:
        raise SystemExit("error: chromium is not installed")
    IMAGE.parent.mkdir(exist_ok=True)
    with NamedCluster(nodes=3) as cluster, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        deploy(cluster)
        asyncio.run(capture(cluster, Path(profile)))
    if (size := IMAGE.stat().st_size) > BYTES_MAX:
        raise SystemExit(f"error: {IMAGE} has {size} bytes; the limit is {BYTES_MAX}")
    print(f"wrote {IMAGE} ({size // 1000} kB)")


if __name__ == "__main__":
    main()
