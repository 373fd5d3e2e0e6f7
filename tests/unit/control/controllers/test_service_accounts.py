"""Every namespace gets the service account and CA bundle that its pods need to call the API."""

import asyncio

from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.control.controllers.auth.service_accounts import AccountController
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s import core_v1_pb2 as core


async def test_each_namespace_has_an_account_and_the_ca(client: Client) -> None:
    async def trusts(namespace: str) -> bool:
        try:
            await client.get(core.ServiceAccount, "default", namespace)
            return (await client.get(core.ConfigMap, "kube-root-ca.crt", namespace)).data["ca.crt"] == "pem"
        except errors.NotFound:
            return False

    env = Environment(client)
    controller = AccountController(env, "pem")
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(env.run()), tasks.create_task(controller.run())]
        await client.create(core.Namespace(metadata={"name": "new"}))
        for namespace in ("default", "new"):
            await until_async(lambda at=namespace: trusts(at), retry_on=errors.NotFound)
        await client.delete(core.ServiceAccount, "default", "new")
        await client.patch(core.ConfigMap, "kube-root-ca.crt", {"data": {"ca.crt": "other"}}, "new")
        await until_async(lambda: trusts("new"), retry_on=errors.NotFound)
        for task in running:
            task.cancel()
