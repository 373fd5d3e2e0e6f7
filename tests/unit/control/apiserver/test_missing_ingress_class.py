"""The warning about an Ingress whose class does not exist."""

import pytest
from support.waiting import until_async

from knarr.control.api.networking.ingress import CONTROLLER, FALLBACK_CLASS, LEGACY_CLASS, is_served
from knarr.control.client import Client
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass


@pytest.mark.parametrize("by_annotation", [False, True])
async def test_the_warning_lasts_until_the_class_exists(client: Client, monkeypatch, by_annotation: bool) -> None:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    ingress = Ingress(metadata={"name": "web", "namespace": "default"}, spec={"defaultBackend": backend})
    if by_annotation:
        ingress.metadata.annotations[LEGACY_CLASS] = "traefik"
    else:
        ingress.spec.ingressClassName = "traefik"

    async def is_quiet() -> bool:
        warnings: list[str] = []
        monkeypatch.setattr(client, "_warn", warnings.append)
        await client.create(ingress, dry_run=True)
        return not any(text.endswith("run: ctl create ingressclass traefik") for text in warnings)

    assert not await is_quiet()
    created = await client.create(IngressClass(metadata={"name": "traefik"}, spec={"controller": CONTROLLER}))
    await until_async(is_quiet, "the warning to stop")
    assert is_served(ingress, {"traefik": created})

    await client.create(ingress)
    warnings: list[str] = []
    monkeypatch.setattr(client, "_warn", warnings.append)
    key = "nginx.ingress.kubernetes.io/mirror-target"
    await client.patch(Ingress, "web", {"metadata": {"annotations": {key: "x"}}}, namespace="default")
    assert warnings == [f"annotation {key} is not supported and has no effect"]


def test_the_fallback_class_leaves_an_ingress_without_a_class_to_another_controller() -> None:
    plain = IngressClass(spec={"controller": CONTROLLER})
    fallback = IngressClass(metadata={"annotations": {FALLBACK_CLASS: "true"}}, spec={"controller": CONTROLLER})
    other = IngressClass(spec={"controller": "traefik.io/ingress-controller"})
    assert is_served(Ingress(), {"knarr": fallback, "nginx": plain})
    assert not is_served(Ingress(), {"knarr": plain})
    assert not is_served(Ingress(), {"knarr": fallback, "traefik": other})
    assert not is_served(Ingress(spec={"ingressClassName": "missing"}), {"knarr": fallback})
    assert is_served(Ingress(spec={"ingressClassName": "knarr"}), {"knarr": fallback, "traefik": other})
