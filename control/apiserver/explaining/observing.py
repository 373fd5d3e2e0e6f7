"""Asks the kubelets what explanations want to know besides objects: logs, listening sockets, callers of a service.

All of it needs the right to read the log of the pod, or for callers the logs of the service's namespace. A node that is
not ready, does not answer in time or is not ours leaves its questions open, and the explanation does without.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from control.api import errors, meta
from control.api.nodes import machine_of
from control.apiserver.auth.authorization import Attributes, is_allowed
from control.apiserver.explaining.view import present
from control.apiserver.nodes.kubelets import GrpcKubelet, Kubelet
from control.apiserver.objects.pods import PODS
from control.apiserver.objects.registry import Registry
from control.apiserver.store.identity import User
from control.insight.world import ABSENT, Question, World, log_lines, log_request
from knarr.offload import compute
from protos.knarr import node_pb2, stream_pb2

T = TypeVar("T")

ANSWER_S = 3.0
"""How long the nodes may take for one round of questions, seconds."""
ROUNDS = 2
"""An answer may lead to another question."""
QUESTIONS_MAX = 400
MACHINES_MAX = 50


async def observed(registry: Registry, user: User, explain: Callable[[World], T]) -> T:
    """The result of ``explain`` for the objects that ``user`` may read, and for what the nodes answer to it."""
    answers, everything = dict[Question, Any](), present(registry, None)

    def explained() -> tuple[T, list[Question]]:
        world = present(registry, user)  # a new one: an interrupted explanation leaves its world half read
        world.answers.update(answers)
        return explain(world), list(world.questions)

    async def ask(question: Question) -> None:
        name = "" if question.topic == "callers" else question.name
        if is_allowed(user, Attributes.of("get", PODS, question.namespace, name, "log"), registry.feed):
            with suppress(errors.ApiError, TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    answers[question] = await _answer(registry, everything, question)

    for _ in range(ROUNDS):
        result, questions = await compute(explained)
        questions = questions[: QUESTIONS_MAX - len(answers)]
        if not questions:
            return result
        answers.update(dict.fromkeys(questions))
        await asyncio.gather(*map(ask, questions))
    return (await compute(explained))[0]


async def _answer(registry: Registry, everything: World, question: Question) -> Any:
    key = f"{question.namespace}/{question.name}"
    if question.topic == "callers":
        return await _callers(registry, everything, everything.get("services", key))
    pod = everything.get("pods", key)
    kubelet = _kubelet(registry, everything.get("nodes", pod.spec.nodeName) if pod is not None else None)
    if question.topic != "sockets":
        return log_lines(b"".join([chunk.data async for chunk in kubelet.log(log_request(question))]))
    if not isinstance(kubelet, GrpcKubelet):
        return None
    try:
        target = stream_pb2.ContainerRef(namespace=question.namespace, pod=question.name, container=question.container)
        return (await kubelet.call("Sockets", target)).sockets
    except (errors.NotFound, errors.BadRequest):
        return ABSENT


async def _callers(registry: Registry, everything: World, service: Any) -> list[node_pb2.Caller]:
    """The callers that each machine knows. A connection to a service is tracked on the machine where it arrives."""
    if service is None:
        return []
    outside = [each.ip for each in service.status.loadBalancer.ingress]
    addresses = [each for each in (*service.spec.clusterIPs, *service.spec.externalIPs, *outside) if "." in each]
    machines = {machine_of(node): node for node in everything.list("nodes") if _is_ready(node)}
    callers: list[node_pb2.Caller] = []

    async def ask(node: Any) -> None:
        with suppress(errors.ApiError):
            if isinstance(kubelet := _kubelet(registry, node), GrpcKubelet):
                request = node_pb2.CallersRequest(addresses=addresses)
                callers.extend((await kubelet.call("Callers", request, ANSWER_S - 1)).callers)

    await asyncio.gather(*map(ask, list(machines.values())[:MACHINES_MAX]))
    return callers


def _is_ready(node: Any) -> bool:
    return meta.condition_is(node.status.conditions, "Ready")


def _kubelet(registry: Registry, node: Any | None) -> Kubelet:
    """The kubelet of a node. Raises Unavailable."""
    try:
        if node is not None and _is_ready(node) and registry.kubelet_of is not None:
            return registry.kubelet_of(node)
    except errors.BadRequest:  # the node is hollow
        pass
    raise errors.Unavailable("the node has no kubelet that could answer")
