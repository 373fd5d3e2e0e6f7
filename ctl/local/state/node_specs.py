"""The values of ``--node-spec``, which give nodes a size, labels, taints, a name, mounts and ports.

A value is ``[N:]KEY=VALUE,...``, such as ``2:cpu=1,memory=512Mi,label=zone=a,taint=gpu=true:NoSchedule``. It is for the
Nth node, or without N for all. Later values override earlier ones. In the paths of a mount, a blank, comma, colon or
percent sign is encoded as in a URL.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from knarr.containers.node_files import NodeMount
from knarr.network.published_ports import PublishedPort
lazy from knarr.control.api.checks.names import label_value, qualified
lazy from knarr.control.api.formats import quantity

EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
MEMORY_BYTES_MIN = 128 << 20
"""The minimum memory of a node. The kubelet evicts pods when less than 100Mi is available."""
CAPACITY_MAX = 1 << 50
NODE_NAME = r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*"
NODE_NAME_RULE = 'lower case letters, digits, "-" and ".", with at most 63 characters between dots'
FORMS = (
    "cpu=N, memory=SIZE, label=KEY=VALUE, taint=KEY[=VALUE]:EFFECT, name=NAME, max-pods=N, "
    "mount=HOST_PATH:NODE_PATH[:ro][:rslave] or port=[ADDRESS:]HOST_PORT:NODE_PORT[/udp]"
)


@dataclass
class NodeSpec:
    """One node's settings from ``--node-spec``. ``taints`` maps (key, effect) to the taint's value."""

    capacity: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    taints: dict[tuple[str, str], str] = field(default_factory=dict)
    name: str = ""
    pods_max: int = 0
    mounts: list[NodeMount] = field(default_factory=list)
    ports: list[PublishedPort] = field(default_factory=list)

    @property
    def capacity_text(self) -> str:
        """The capacity in the format of the kubelet's ``--capacity`` flag, such as ``cpu=1,memory=1Gi``."""
        return ",".join(f"{name}={amount}" for name, amount in self.capacity.items())

    @property
    def taint_texts(self) -> list[str]:
        """Each taint as ``KEY=VALUE:EFFECT``."""
        return [f"{key}={value}:{effect}" for (key, effect), value in self.taints.items()]

    @property
    def marks_text(self) -> str:
        """The labels and taints as a value of ``--node-spec``."""
        labels = (f"label={key}={value}" for key, value in self.labels.items())
        return ",".join((*labels, *(f"taint={text}" for text in self.taint_texts)))


def normalize(text: str) -> str:
    """Validate a ``--node-spec`` value, and strip the spaces around its commas. Raises ValueError."""
    text = ",".join(word.strip() for word in text.split(","))
    number, pairs = _split(text)
    spec = NodeSpec()
    _add(spec, pairs)
    if number is None and (spec.name or spec.ports):
        raise ValueError(f"a name or a port is for one node: begin {text!r} with its number, such as 2:")
    if number == 1 and spec.name:
        raise ValueError("the first node has the name of --node-name")
    return text


def spec_of(texts: Iterable[str], number: int) -> NodeSpec:
    """Merge the ``--node-spec`` values that apply to node ``number``, counted from 1. Raises ValueError."""
    spec = NodeSpec()
    for target, pairs in map(_split, texts):
        if target in (None, number):
            _add(spec, pairs)
    return spec


def check_numbers(texts: Iterable[str], count: int) -> None:
    """Raise ValueError if a ``--node-spec`` value refers to a node number outside 1 to ``count``."""
    for text in texts:
        if (number := _split(text)[0]) is not None and not 1 <= number <= count:
            nodes = f"the nodes 1 to {count}" if count > 1 else "only node 1"
            raise ValueError(f"the node spec {text} is for node {number}, but the cluster has {nodes}")


def _split(text: str) -> tuple[int | None, str]:
    match = re.fullmatch(r"([0-9]{1,9}):(.*)", text)
    return (int(match[1]), match[2]) if match else (None, text)


def _add(spec: NodeSpec, pairs: str) -> None:
    for word in filter(None, pairs.split(",")):
        name, _, value = word.partition("=")
        if name in ("cpu", "cpus", "memory"):
            resource = name.removesuffix("s")
            spec.capacity[resource] = _quantity(resource, value)
        elif name == "label":
            spec.labels.update([_label(value)])
        elif name == "taint":
            label, _, effect = value.partition(":")
            if effect not in EFFECTS:
                raise ValueError(f"{word!r} is not taint=KEY[=VALUE]:EFFECT; the effects are {', '.join(EFFECTS)}")
            key, value = _label(label)
            spec.taints[key, effect] = value
        elif name == "name":
            spec.name = check_node_name(value)
        elif name == "max-pods" and re.fullmatch(r"[1-9][0-9]{0,5}", value):
            spec.pods_max = int(value)
        elif name == "mount":
            spec.mounts.append(NodeMount.parse(value))
        elif name == "port":
            spec.ports.append(PublishedPort.parse(value))
        else:
            raise ValueError(f"{word!r} is not {FORMS}")


def check_node_name(text: str) -> str:
    """Return ``text`` if it is a valid node name. Raises ValueError otherwise."""
    if not re.fullmatch(NODE_NAME, text):
        raise ValueError(f'node name "{text}" is not an RFC 1123 name: {NODE_NAME_RULE}')
    return text


def _quantity(resource: str, text: str) -> str:
    try:
        amount = quantity.parse(text)
    except ValueError:
        amount = quantity.parse(0)
    if resource == "memory" and not MEMORY_BYTES_MIN <= amount <= CAPACITY_MAX:
        raise ValueError(f"{text!r} is not a memory size of {MEMORY_BYTES_MIN >> 20}Mi or more, such as 512Mi or 4Gi")
    if not 0 < amount <= CAPACITY_MAX:
        raise ValueError(f"{text!r} is not a number of CPUs, such as 2 or 500m")
    return text


def _label(text: str) -> tuple[str, str]:
    key, _, value = text.partition("=")
    if problems := qualified(key) + label_value(value):
        raise ValueError(f"{text!r} is not a valid KEY=VALUE: {problems[0]}")
    return key, value
