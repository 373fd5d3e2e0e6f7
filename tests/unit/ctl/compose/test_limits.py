"""A few small files must not expand without bound, and large real projects must still load."""

import pytest

from knarr.ctl.lib.errors import CtlError

APP = "services: {app: {image: a}}\n"
MANY = ", ".join(f"V{n}: x" for n in range(2000))


def doubling(count):
    return "V0=xx\n" + "".join(f"V{n + 1}=$V{n}$V{n}\n" for n in range(count))


def services(count, fields):
    return "services:\n" + "".join(f"  s{n}: {{{fields.replace('@', str(n + 1))}}}\n" for n in range(count))


def includes(count, times):
    return {f"{n}.yaml": f"include: [{f'{n + 1}.yaml, ' * times}]" for n in range(count)} | {f"{count}.yaml": APP}


REFUSED = {
    "cycle by a later path": ("include: [{path: [b.yaml, compose.yaml]}]", {"b.yaml": APP}, "include cycle"),
    "includes that double": ("include: [0.yaml]", includes(30, 2), "more than 1000 Compose files"),
    "deep includes": ("include: [0.yaml]", includes(60, 1), "include is nested more than 50"),
    "deep extends": (services(60, "extends: s@") + "  s60: {image: a}", {}, "extends is nested more than 50"),
    "wide extends": (services(300, "extends: b") + f"  b: {{image: a, labels: {{{MANY}}}}}", {}, "500,000 values"),
    "variables that double": (APP, {".env": doubling(40)}, "line 22: variables expand to more than 4 MiB"),
    "copies in an env file": (APP, {".env": doubling(18) + "A=$V18\n" * 99}, "variables expand to more than 4 MiB"),
    "copies in a value": (f"x-a: {'$V18' * 99}", {".env": doubling(18)}, "x-a: variables expand to more than 4 MiB"),
    "copies in values": (services(200, "image: $V18"), {".env": doubling(18)}, "500,000 values"),
    "copies by name": (services(200, "image: a, environment: [V18]"), {".env": doubling(18)}, "500,000 values"),
    "copies by env_file": (services(200, "image: a, env_file: e"), {"e": doubling(18)}, "500,000 values"),
    "nested defaults": (f"x-a: {'${A:-' * 5000}{'}' * 5000}", {}, "nested more than 50"),
    "many documents": (f"x-a: {{{MANY}}}" + "\n---\nx-b: 1" * 500, {}, "500,000 values"),
    "port ranges": (services(9, "image: a, ports: ['1-65535']"), {}, "500,000 values"),
    "endless file": ("include: [/dev/zero]", {}, "/dev/zero is larger than 4 MiB"),
    "endless env file": (services(1, "image: a, env_file: /dev/zero"), {}, "/dev/zero is larger than 4 MiB"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", REFUSED)
def test_a_project_beyond_a_limit_is_refused(project, case):
    text, others, error = REFUSED[case]
    with pytest.raises(CtlError, match=error):
        project(text, others)


@pytest.mark.slow
def test_a_large_project_loads(project):
    labels = ", ".join(f"l{n}: x" for n in range(40))
    files = {"base.yaml": f"services: {{base: {{image: a, env_file: e, labels: {{{labels}}}}}}}", "e": "A=b\n" * 100}
    for part in range(100):
        text = services(5, "extends: {file: base.yaml, service: base}, hostname: h@")
        files[f"{part}.yaml"] = text.replace("  s", f"  p{part}s")
    text = f"include: [{', '.join(f'{part}.yaml' for part in range(100))}]\n"
    loaded = project(text + "services: {rtp: {image: a, ports: ['10000-20000:10000-20000/udp']}}", files)
    assert len(loaded.services) == 501 and len(loaded.services["rtp"]["ports"]) == 10001
    assert loaded.services["p99s4"]["environment"] == {"A": "b"} and loaded.services["p99s4"]["hostname"] == "h5"
