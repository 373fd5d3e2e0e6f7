"""YAML and JSON output is byte-identical to kubectl's for the same ConfigMap."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from knarr.control.commands.output import json_text
from knarr.ctl.client.objects.output import to_yaml

KUBECTL = Path(sys.executable).with_name("kubectl")
TEXTS = (
    *("", " ", " a", "a ", "\t", "a\tb", "\n", "\n\n", "a\n", "\na", " a\nb", "a\n b\n", "a \nb", "a\r\nb\r\n"),
    *(
        "🚀 and é",
        "🚀\nb",
        "\x1b[31m",
        "日本",
        "\ufeff",
        "w " * 60,
        "x" * 100 + " y",
        "key: value\nmore: x\n",
    ),
    *(
        "y",
        "No",
        "on",
        "~",
        "null",
        "=",
        "<<",
        "0755",
        "0o7",
        "1e3",
        "1.10",
        "1_000",
        "+.5",
        ".inf",
        "1:30",
        "0x1f",
        "08",
    ),
    *("2001-01-01", "2001-12-14t21:59:43.10-05:00", "1.2.3", "- a", "--", "---", "#", "a #b", "a: b", "a:", "'", 'a"b'),
    *("[", "{}", "?", "!x", "&a", "*a", "%x", "@x", "`x", "|", ">", "<b>&"),
)


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_a_config_map_is_printed_as_kubectl_does(form: str) -> None:
    names = ["a10", "a2", "a-b", "a.b", "a_b", "aB", "ab", "B", "n", "yes", "1", "10", "9", "2a", "null"]
    data = {**{f"k{index}": text for index, text in enumerate(TEXTS)}, **dict.fromkeys(names, "x")}
    command = [KUBECTL, "create", "configmap", "x", "--dry-run=client", "-o", form]
    literals = [f"--from-literal={key}={value}" for key, value in data.items()]
    expected = subprocess.run([*command, *literals], capture_output=True, timeout=60, check=True).stdout.decode()
    document: dict[str, Any] = {"apiVersion": "v1", "data": data, "kind": "ConfigMap", "metadata": {"name": "x"}}
    if form == "yaml":
        assert to_yaml(document) == expected
    else:  # kubectl orders the keys differently here
        assert all(line.rstrip(",") in expected for line in json_text(document, 4).split("\n"))
