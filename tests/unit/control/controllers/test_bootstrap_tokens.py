"""Bootstrap tokens: signing and expiration."""

import asyncio
import time

import pytest
from support.waiting import until_async

from knarr.control.api.security import jointokens
from knarr.control.client import Client, errors
from knarr.control.controllers.auth.bootstrap_tokens import JoinTokenController
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s import core_v1_pb2 as core

TOKEN = jointokens.Token("abcdef", "0123456789abcdef")


def test_a_token_signs_as_kubeadm_does() -> None:
    """The header is from the example in the Kubernetes documentation; the rest follows from RFC 7515."""
    signature = jointokens.sign("content", jointokens.Token("07401b", "f395accd246ae52d"))
    assert signature.startswith("eyJhbGciOiJIUzI1NiIsImtpZCI6IjA3NDAxYiJ9..")
    assert jointokens.is_signed("content", signature, jointokens.Token("07401b", "f395accd246ae52d"))
    assert not jointokens.is_signed("content2", signature, jointokens.Token("07401b", "f395accd246ae52d"))
    assert not jointokens.is_signed("content", signature, jointokens.Token("07401b", "0000000000000000"))
    for bad in ("", "..", "x..y", "e30..", signature.replace("..", ".")):
        assert not jointokens.is_signed("content", bad, TOKEN)


@pytest.mark.parametrize(
    "text", ["", "abcdef", "abcdef.0123456789abcde", "ABCDEF.0123456789abcdef", "abcdef.0123456789abcdef0"]
)
def test_malformed_tokens_are_rejected(text: str) -> None:
    assert jointokens.parse(text) is None
    assert jointokens.parse(str(TOKEN)) == TOKEN
    assert jointokens.parse(str(jointokens.generate()))


def test_a_secret_is_valid_for_a_time_and_a_usage() -> None:
    secret = jointokens.to_secret(TOKEN, 1000)
    assert jointokens.token_of(secret, "signing", 999) == TOKEN
    assert jointokens.token_of(secret, "signing", 1000) is None
    assert jointokens.token_of(jointokens.to_secret(TOKEN, None), "authentication", 1e12) == TOKEN
    secret.data["usage-bootstrap-signing"] = b"false"
    assert jointokens.token_of(secret, "signing", 0) is None
    secret.data["expiration"] = b"tomorrow"
    assert jointokens.token_of(secret, "authentication", 0) is None
    secret.data["auth-extra-groups"] = b"system:bootstrappers:edge, system:masters"
    assert jointokens.groups_of(secret) == ("system:bootstrappers", "system:bootstrappers:edge")


async def test_signatures_follow_the_tokens(client: Client) -> None:
    info = core.ConfigMap(metadata={"name": "cluster-info", "namespace": "kube-public"}, data={"kubeconfig": "{}"})
    await client.create(info)
    env = Environment(client)
    controller = JoinTokenController(env)
    expiring = jointokens.generate()
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(env.run()), tasks.create_task(controller.run())]
        await client.create(jointokens.to_secret(TOKEN, None))
        await client.create(jointokens.to_secret(expiring, int(time.time()) + 3600))

        async def signed(*tokens: jointokens.Token) -> bool:
            data = dict((await client.get(core.ConfigMap, "cluster-info", "kube-public")).data)
            expected = {f"jws-kubeconfig-{token.id}": jointokens.sign("{}", token) for token in tokens}
            return data == {"kubeconfig": "{}", **expected}

        await until_async(lambda: signed(TOKEN, expiring), retry_on=errors.NotFound)
        await client.update(jointokens.to_secret(expiring, int(time.time()) + 1))
        await until_async(lambda: signed(TOKEN), retry_on=errors.NotFound)
        with pytest.raises(errors.NotFound):
            await client.get(core.Secret, f"bootstrap-token-{expiring.id}", "kube-system")
        for task in running:
            task.cancel()
