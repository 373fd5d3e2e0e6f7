"""``commit --change``: instructions of a Dockerfile that change only an image's config."""

from typing import Any

import pytest

from ctl.container.commit import changed
from ctl.errors import CtlError

BASE: dict[str, Any] = {"Env": ["A=1", "B=1"], "Labels": {"k": "v"}, "Cmd": ["sh"]}


@pytest.mark.parametrize(
    ("line", "change"),
    [
        ('CMD ["a", "b"]', {"Cmd": ["a", "b"]}),
        ("cmd a b", {"Cmd": ["/bin/sh", "-c", "a b"]}),
        ("CMD [ -e /x ] && y", {"Cmd": ["/bin/sh", "-c", "[ -e /x ] && y"]}),
        ("ENTRYPOINT []", {"Entrypoint": []}),
        ('ENTRYPOINT ["x"]', {"Entrypoint": ["x"]}),
        ('ENV A=2 C="3 4"', {"Env": ["B=1", "A=2", "C=3 4"]}),
        ("ENV C 3 4", {"Env": ["A=1", "B=1", "C=3 4"]}),
        ("LABEL x=y", {"Labels": {"k": "v", "x": "y"}}),
        ("EXPOSE 80 53/udp", {"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}),
        ("VOLUME /data", {"Volumes": {"/data": {}}}),
        ("WORKDIR /app", {"WorkingDir": "/app"}),
        ("ONBUILD RUN make", {"OnBuild": ["RUN make"]}),
    ],
)
def test_changes(line: str, change: dict[str, Any]) -> None:
    assert changed(BASE, [line]) == {**BASE, **change}


def test_other_instructions_need_a_build() -> None:
    with pytest.raises(CtlError, match="RUN is not a valid change command"):
        changed(BASE, ["RUN true"])


@pytest.mark.parametrize("line", ["", "ENV", "CMD", "LABEL a='b"])
def test_an_invalid_instruction_is_refused(line: str) -> None:
    with pytest.raises(CtlError, match="--change"):
        changed(BASE, [line])
