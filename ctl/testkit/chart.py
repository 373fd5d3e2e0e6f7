"""Deploys a Helm chart for ``Namespace.apply``, in a child process.

The only argument is a JSON object with the parameters of ``main``. The deployed objects, without hooks, are printed as
JSON.
"""

import json
import os
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from knarr.control.api.codec import to_json
from knarr.control.api.kinds import by_kind, by_message
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.helm.history import HISTORY_MAX, History, record_of, release_of
from knarr.ctl.client.helm.program import TIMEOUT_S, Helm, helm_version
from knarr.ctl.client.objects import charts
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.dev.project.documents import containers_of, key_of, template_of
from knarr.ctl.dev.targets.pods.helm.decisions import hooks_that_ran
from knarr.ctl.kubectl.read.readiness import Progress, check_target
from knarr.ctl.lib.errors import CtlError, fail, report
from knarr.ctl.projects.watch.images import Images
from knarr.ctl.testkit import chart_ownership as ownership
from knarr.ctl.testkit.pull_policy import apply_arguments
from knarr.rpc.blocking_client import run_blocking

POLL_S = 0.5


async def deploy(client: Client, release: Release, preview: charts.Preview, timeout_s: float) -> list[Document]:
    """Install or upgrade a named release, and return its objects. Raises CtlError and ApiError."""
    definitions, previews = preview
    await _apply(client, charts.in_namespace(definitions, release.namespace), "helm")  # an upgrade ignores crds/
    charts.wait_until_established(client, definitions)
    await client.learn()
    history = await History.read(client, release.namespace, release.name)
    previews = charts.in_namespace(previews, release.namespace)
    await _prepare(history, previews)
    args = ["upgrade", "--install", "--skip-crds", "--reset-values", f"--history-max={HISTORY_MAX}"]
    args += ["--force-conflicts"] if helm_version() >= (4, 0) else []  # the test may have scaled a workload
    hooks = [item for item in previews if charts.hook_events(item) and item["kind"] in ("Job", "Pod")]
    earlier = await _find_all(client, hooks)
    try:
        with closing(Helm([*args, f"--timeout={timeout_s:f}s", *release.arguments()], release.kubeconfig)) as helm:
            await _follow_hooks(client, helm, hooks, {obj.metadata.uid for obj in earlier})
            helm.result()
    except CtlError as err:
        fail(f"cannot deploy the Helm release {release.name}: {err}")
    await client.learn()
    history = await History.read(client, release.namespace, release.name)
    deployed = [*definitions, *charts.parse_objects(record_of(history.revisions[-1]).get("manifest", ""))]
    return [*map(to_json, await _find_all(client, charts.in_namespace(deployed, release.namespace)))]


async def _follow_hooks(client: Client, helm: Helm, hooks: Sequence[Document], old_uids: Collection[str]) -> None:
    """Wait for helm to exit, but raise CtlError early if a hook's pod or Job cannot complete."""
    progress = Progress(time.monotonic())
    has_exited = False
    while not has_exited:
        has_exited = helm.wait(POLL_S)
        verdicts = {}
        for obj in await _find_all(client, hooks):
            if obj.metadata.uid not in old_uids:
                target = Target(by_message(obj), obj.metadata.name, obj.metadata.namespace)
                verdicts[f"the hook {target.kind.singular}/{target.name}"] = await check_target(client, target)
        progress.observe(verdicts, time.monotonic())


async def _prepare(history: History, previews: Sequence[Document]) -> None:
    """Adopt or remove the leftovers of earlier tests that would block a Helm release.

    Raises CtlError if a conflicting object was not created by a test's chart.
    """
    events = charts.UPGRADE_EVENTS if history.deployed else charts.INSTALL_EVENTS
    hooks = [item for item in previews if charts.hook_events(item) & events]
    ordinary = [item for item in previews if not charts.hook_events(item)]
    existing = []
    for document in (*ordinary, *hooks):
        if (live := await _find(history.client, document)) is not None:
            existing.append((document, live))
    await _require_own(history, [live for _, live in existing])
    if not history.deployed:
        await ownership.store_receipt(history.client, ownership.release_receipt(history.namespace, history.name))
    for hook in hooks:
        await ownership.store_receipt(history.client, ownership.hook_receipt(key_of(hook)))
    for document, live in existing:
        if not charts.hook_events(document):
            if release_of(live)[0] != history.namespace:  # a cluster-scoped object outlives its test
                await history.adopt(live)
        elif history.failed and document["kind"] in ("Job", "Pod"):  # its delete policy may keep a failed hook
            cls, name, namespace = _address(document)
            with suppress(errors.NotFound):
                await history.client.delete(cls, name, namespace, propagation="Background", uid=live.metadata.uid)
            target = Target(by_message(live), name, namespace)
            await wait_until_gone(history.client, target, live.metadata.uid, time.monotonic() + TIMEOUT_S)
    await (history.unlock() if history.deployed else history.forget())


async def _require_own(history: History, lives: Sequence[Any]) -> None:
    """Raise CtlError unless every object belongs to this Helm release or to a chart that a test installed."""
    receipts = await ownership.read_receipts(history.client)
    receipts.add(ownership.release_receipt(history.namespace, history.name))
    for revision in history.revisions:
        receipts.update(map(ownership.hook_receipt, hooks_that_ran(record_of(revision))))
    for live in lives:
        if not ownership.is_from_fixture(live, receipts):
            fail(
                f"cannot deploy the Helm release {history.name}: {by_message(live).singular}/{live.metadata.name} "
                "already exists, and no chart of a test has created it. Delete it first, or rename it in the chart"
            )


async def _apply(client: Client, documents: Sequence[Document], manager: str) -> None:
    for document in documents:
        cls, name, namespace = _address(document)
        await client.patch(cls, name, document, namespace, "apply", field_manager=manager, force=True)


def _address(document: Document) -> tuple[type[Any], str, str]:
    kind = by_kind(document["apiVersion"], document["kind"])
    metadata = document["metadata"]
    return kind.message, metadata.get("name", ""), metadata.get("namespace", "")


async def _find(client: Client, document: Document) -> Any:
    with suppress(errors.NotFound):
        return await client.get(*_address(document)) if document["metadata"].get("name") else None
    return None


async def _find_all(client: Client, documents: Sequence[Document]) -> list[Any]:
    return [obj for document in documents if (obj := await _find(client, document)) is not None]


def _local_images(store: Images, documents: list[Document]) -> list[str]:
    templates = filter(None, map(template_of, documents))
    names = {item["image"] for template in templates for item in containers_of(template) if item.get("image")}
    return [name for name in sorted(names) if (image := store.find(name)) and image.is_local]


async def main(
    config: str,
    namespace: str,
    chart: str,
    name: str,
    flags: list[str],
    has_runtime: bool,
    is_upstream: bool,
    timeout_s: float,
) -> None:
    """Deploy the chart, and print the deployed objects as JSON."""
    context = Context(config=config, state_dir=os.environ["KNARR_STATE_DIR"])
    release = charts.with_name(Release(Path(config), namespace, name, flags, str(Path(chart).absolute())))
    preview = charts.preview(release)
    async with context.client(blocking=True) as client:
        for image in _local_images(Images(context), preview.objects) if has_runtime else ():
            await _apply(client, apply_arguments(image, is_upstream)[1], manager=image[-128:])
        print(json.dumps(await deploy(client, release, preview, timeout_s)))


if __name__ == "__main__":
    try:
        run_blocking(main(**json.loads(sys.argv[1])))
    except Exception as error:
        sys.exit(report(error))
