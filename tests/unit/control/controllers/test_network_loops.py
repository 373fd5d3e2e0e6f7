"""Service and Ingress controllers on a real API server: endpoints, slices and addresses."""

from typing import Any

import pytest
from support.controller_pods import mark_running
from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import discovery_v1_pb2 as discovery
from knarr.protos.k8s import networking_v1_pb2 as networking


async def test_service_gets_endpoints_slices_and_address(
    client: Client, controllers: Environment, pod: Any, service: Any
) -> None:
    web = service(type="LoadBalancer")
    web.metadata.ClearField("uid")
    web.spec.ClearField("clusterIP")
    other_class = core.Service(metadata={"name": "theirs", "namespace": "default"}, spec=web.spec)
    other_class.spec.loadBalancerClass = "metallb.io/metallb"
    other_class = await client.create(other_class)
    other_class.status.loadBalancer.ingress.add(ip="192.0.2.240")
    other_class = await client.update_status(other_class)
    await client.create(web)
    fresh = pod("p1", on="")
    for name in ("uid", "creationTimestamp"):
        fresh.metadata.ClearField(name)
    await mark_running(client, await client.create(fresh), "10.0.0.7")

    async def listed() -> bool:
        endpoints = await client.get(core.Endpoints, "web", "default")
        slices = (
            await client.list(discovery.EndpointSlice, "default", label_selector="kubernetes.io/service-name=web")
        ).items
        ips = [a.ip for s in endpoints.subsets for a in s.addresses]
        return ips == ["10.0.0.7"] and [e.addresses[0] for s in slices for e in s.endpoints] == ["10.0.0.7"]

    await until_async(listed, retry_on=errors.NotFound)

    async def addressed() -> bool:
        status = (await client.get(core.Service, "web", "default")).status
        return [entry.ip for entry in status.loadBalancer.ingress] == ["10.98.0.1"]

    await until_async(addressed, retry_on=errors.NotFound)
    assert await client.get(core.Service, "theirs", "default") == other_class, "a service of another class was changed"
    await client.delete(core.Service, "web", "default")

    async def gone() -> bool:
        slices = (
            await client.list(discovery.EndpointSlice, "default", label_selector="kubernetes.io/service-name=web")
        ).items
        names = [e.metadata.name for e in (await client.list(core.Endpoints, "default")).items]
        return "web" not in names and not slices

    await until_async(gone, retry_on=errors.NotFound)


async def test_user_managed_endpoints_are_preserved_and_mirrored(
    client: Client, controllers: Environment, service: Any
) -> None:
    subset = {"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}
    standalone = await client.create(
        core.Endpoints(metadata={"name": "alone", "namespace": "default"}, subsets=[subset])
    )
    web = service(selector={})
    web.metadata.ClearField("uid")
    await client.create(web)
    await client.create(core.Endpoints(metadata={"name": "web", "namespace": "default"}, subsets=[subset]))

    async def mirrored(address: str) -> bool:
        selector = "kubernetes.io/service-name=web"
        slices = (await client.list(discovery.EndpointSlice, "default", label_selector=selector)).items
        return [e.addresses[0] for s in slices for e in s.endpoints] == [address]

    await until_async(lambda: mirrored("192.0.2.1"), retry_on=errors.NotFound)
    patch = [{"op": "replace", "path": "/subsets/0/addresses/0/ip", "value": "192.0.2.2"}]
    await client.patch(core.Endpoints, "web", patch, namespace="default", patch_type="json")
    await until_async(lambda: mirrored("192.0.2.2"), retry_on=errors.NotFound)
    assert await client.get(core.Endpoints, "alone", "default") == standalone
    await client.delete(core.Service, "web", "default")

    async def cleaned_up() -> bool:
        slices = (await client.list(discovery.EndpointSlice, "default")).items
        names = [item.metadata.name for item in (await client.list(core.Endpoints, "default")).items]
        return "web" not in names and "alone" in names and not [s for s in slices if s.metadata.name != "kubernetes"]

    await until_async(cleaned_up, retry_on=errors.NotFound)


async def test_an_ingress_gets_an_address_and_ingresses_of_other_classes_are_untouched(
    client: Client, controllers: Environment, make: Any
) -> None:
    async def create(name: str, class_name: str) -> networking.Ingress:
        backend = {"service": {"name": "web", "port": {"number": 80}}}
        spec = {"ingressClassName": class_name, "defaultBackend": backend}
        metadata = {"name": name, "namespace": "default"}
        body = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}
        return await client.create(make(body))

    async def addresses(name: str) -> list[str]:
        stored = await client.get(networking.Ingress, name, "default")
        return [entry.ip for entry in stored.status.loadBalancer.ingress]

    other = networking.IngressClass(metadata={"name": "other"}, spec={"controller": "example.com/other"})
    await client.create(other)
    foreign = await create("foreign", "other")
    foreign.status.loadBalancer.ingress.add(ip="192.0.2.1")
    await client.update_status(foreign)

    await create("ours", "knarr")
    await until_async(lambda: addresses("ours"), retry_on=errors.NotFound)
    assert await addresses("foreign") == ["192.0.2.1"]

    async def is_warned(message: str) -> bool:
        events = (await client.list(core.Event, "default")).items
        return any(event.reason == "MissingCertificate" and message in event.message for event in events)

    ingress = await client.get(networking.Ingress, "ours", "default")
    ingress.spec.tls.add(hosts=["shop.test"], secretName="shop")
    await client.update(ingress)
    await until_async(lambda: is_warned("Secret shop does not exist"), retry_on=errors.NotFound)
    await client.create(core.Secret(metadata={"name": "shop", "namespace": "default"}))
    await until_async(
        lambda: is_warned("Secret shop has the type Opaque, not kubernetes.io/tls"), retry_on=errors.NotFound
    )

    async def has_event(reason: str, text: str) -> bool:
        events = (await client.list(core.Event, "default")).items
        return any(event.reason == reason and text in event.message for event in events)

    annotations = {"auth-type": "basic", "auth-secret": "users", "enable-cors": "true"}
    prefixed = {f"nginx.ingress.kubernetes.io/{key}": value for key, value in annotations.items()}
    await client.patch(networking.Ingress, "ours", {"metadata": {"annotations": prefixed}}, namespace="default")
    await until_async(lambda: has_event("NotServed", "Secret users does not exist"), retry_on=errors.NotFound)
    await until_async(lambda: has_event("UnsupportedAnnotation", "enable-cors"), retry_on=errors.NotFound)


@pytest.mark.slow
@pytest.mark.parametrize("theirs", [[{"ip": "192.0.2.200"}], [{"hostname": "lb.test"}], []])
async def test_a_load_balancer_is_left_to_the_controller_that_changes_its_status(
    client: Client, controllers: Environment, theirs: list[dict[str, str]]
) -> None:
    async def ingress(name: str) -> list[core.LoadBalancerIngress]:
        return list((await client.get(core.Service, name, "default")).status.loadBalancer.ingress)

    async def create(name: str) -> None:
        spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
        await client.create(core.Service(metadata={"name": name, "namespace": "default"}, spec=spec))
        await until_async(lambda: ingress(name))

    async def set_status(name: str, entries: list[dict[str, str]], manager: str) -> None:
        patch = {"status": {"loadBalancer": {"ingress": entries}}}
        await client.patch(core.Service, name, patch, "default", subresource="status", field_manager=manager)

    await create("web")
    await create("moved")
    await set_status("web", theirs, "metallb")
    await set_status("moved", [{"ip": "192.0.2.1"}], "kube-controller-manager")  # as from an earlier range of knarr
    await create("later")  # the controller has one worker, so it has now seen both changes
    assert [entry.ip or entry.hostname for entry in await ingress("web")] == [v for e in theirs for v in e.values()]
    assert (await ingress("moved"))[0].ip.startswith("10.98.")
