"""The inputs that a build requests from a BuildKit client."""

import pytest

from knarr.cri_runtime.build import parser
from knarr.cri_runtime.build.inputs import EVERYTHING, BuildInputs
from knarr.cri_runtime.build.instructions import read
from knarr.cri_runtime.build.plan import plan_build
from knarr.cri_runtime.images.oci.manifest import ImageConfig

BASES = {"base": ImageConfig(env=("DIR=src",)), "hooked": ImageConfig(on_build=("COPY hook /",))}


def inputs_of(text: str, **args: str) -> BuildInputs:
    inputs = BuildInputs()
    inputs.add(plan_build(read(parser.parse(text.encode())), args), BASES, args, "\\")
    return inputs


@pytest.mark.parametrize(
    ("dockerfile", "paths"),
    [
        ("FROM base\nRUN true", set()),
        ("FROM base\nCOPY ./a /b/../c/ ../d *.json /to/", {"a", "c", "d", "*.json"}),
        ("FROM base\nCOPY $DIR/main.c /", {"src/main.c"}),
        ("FROM base AS a\nENV F=one\nFROM a\nCOPY $F /", {"one"}),
        ("FROM hooked", {"hook"}),
        ("FROM base\nCOPY unused /\nFROM base\nCOPY --from=other a /", set()),
        ("FROM base\nADD https://host/a git@host:a.git b /to/", {"b"}),
        ("FROM base\nRUN --mount=source=go.mod,target=/m true", {"go.mod"}),
        ("FROM base\nRUN --mount=target=/m true", {EVERYTHING}),
        ("FROM base\nCOPY . /", {EVERYTHING}),
        ("FROM base\nCOPY !a /", {EVERYTHING}),
        ("FROM base\nCOPY --parents **/a /", {EVERYTHING}),
    ],
)
def test_only_the_paths_that_steps_use_are_requested(dockerfile: str, paths: set[str]) -> None:
    assert inputs_of(dockerfile).paths == paths


def test_ids_of_secrets_and_agents_may_come_from_arguments() -> None:
    inputs = inputs_of("FROM base\nARG N\nRUN --mount=type=secret,id=$N --mount=type=ssh true", N="key")
    assert (inputs.secrets, inputs.agents, inputs.steps) == ({"key"}, {"default"}, {"0": 2})
