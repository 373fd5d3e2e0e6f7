"""The changes of commit and import: instructions of a Dockerfile that change only an image's config."""

from dataclasses import replace
from typing import Any

import pytest

from knarr.cri_runtime.build.commit import apply_changes
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.oci.manifest import ImageConfig

BASE = ImageConfig(env=("A=1", "B=1"), labels={"k": "v"}, cmd=("sh",))


@pytest.mark.parametrize(
    ("line", "change"),
    [
        ('CMD ["a", "b"]', {"cmd": ("a", "b")}),
        ("cmd a b", {"cmd": ("/bin/sh", "-c", "a b")}),
        ("CMD [ -e /x ] && y", {"cmd": ("/bin/sh", "-c", "[ -e /x ] && y")}),
        ('ENTRYPOINT ["x"]', {"entrypoint": ("x",), "cmd": None}),
        ('CMD ["a"]\nENTRYPOINT ["x"]', {"entrypoint": ("x",), "cmd": ("a",)}),
        ('ENV A=2 C="3 $B"', {"env": ("A=2", "B=1", "C=3 1")}),
        ("ENV C 3 4", {"env": ("A=1", "B=1", "C=3 4")}),
        ("LABEL x=y", {"labels": {"k": "v", "x": "y"}}),
        ("EXPOSE 80 53/udp", {"exposed_ports": ("53/udp", "80/tcp")}),
        ("VOLUME /data", {"volumes": ("/data",)}),
        ("WORKDIR /app", {"working_dir": "/app"}),
        ("ONBUILD RUN make", {"on_build": ("RUN make",)}),
        ("HEALTHCHECK NONE", {"healthcheck": {"Test": ["NONE"]}}),
    ],
)
def test_a_change_has_the_effect_of_its_instruction(line: str, change: dict[str, Any]) -> None:
    assert apply_changes(BASE, [line]) == replace(BASE, **change)


@pytest.mark.parametrize("line", ["RUN true", "USER a\nRUN true"])
def test_other_instructions_need_a_build(line: str) -> None:
    with pytest.raises(ImageInputError, match="RUN is not a valid change command"):
        apply_changes(BASE, [line])


@pytest.mark.parametrize("line", ["ENV", "CMD [1]", "LABEL a='b", "EXPOSE web"])
def test_an_invalid_instruction_is_refused(line: str) -> None:
    with pytest.raises(ImageInputError, match=r"^--change [^:]*: (?!Dockerfile)"):
        apply_changes(BASE, [line])
