"""Input files are read the same in all common encodings and line endings."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import DecodeError, from_yaml_documents, yaml_documents
from knarr.control.client.config import ConfigError, read_target
from knarr.cri_runtime.build import parser
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.errors import BuildError, DockerfileError
from knarr.ctl.client.images.credentials import read_config
from knarr.ctl.client.objects.manifests import read_objects
from knarr.ctl.kubectl.create.configuration import entries
from knarr.ctl.kubectl.modify.patch import parse_patch
from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.interpolation import parse_env_file
from knarr.formats.text import decode_source
from knarr.formats.toml import load_toml

MANIFEST = """# Grüße 🚀
apiVersion: v1
kind: ConfigMap
metadata:
  name: a
data:
  text: |
    one
    two é
"""
FORMS = {
    "marked": MANIFEST.encode("utf-8-sig"),
    "utf-16": MANIFEST.encode("utf-16"),
    "utf-16, big-endian": f"\ufeff{MANIFEST}".encode("utf-16-be"),
    "comment in a code page": "# Größe … €\n".encode("cp1252") + MANIFEST.encode().replace(b"v1", b"v1 # \xe4"),
    "windows": MANIFEST.replace("\n", "\r\n").encode(),
    "old mac": MANIFEST.replace("\n", "\r").encode(),
    "trailing blanks": MANIFEST.replace(":\n", ":  \t\n").encode(),
    "empty parts": f"---\n---\n# nothing\n--- # more\n{MANIFEST}...\n---\n\n---\n".encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_manifest_is_read_in_any_encoding_and_layout(form: str, tmp_path: Path) -> None:
    (tmp_path / "a.YAML").write_bytes(FORMS[form])
    [obj] = read_objects([str(tmp_path)])
    assert dict(obj.data) == {"text": "one\ntwo é\n"}


def test_concatenated_files_with_byte_order_marks_are_read(tmp_path: Path) -> None:
    (tmp_path / "all.yaml").write_bytes(MANIFEST.encode("utf-8-sig") + b"---\n" + MANIFEST.encode("utf-8-sig"))
    assert len(read_objects([str(tmp_path / "all.yaml")])) == 2


def test_a_value_in_a_code_page_is_refused_with_its_line(tmp_path: Path) -> None:
    (tmp_path / "a.yml").write_bytes(MANIFEST.replace("🚀", "").encode("cp1252"))
    with pytest.raises(
        CtlError, match=r"a\.yml:\s+the value that begins in line 7 is not UTF-8 text: save the file as UTF-8"
    ):
        read_objects([str(tmp_path / "a.yml")])


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (lambda data: yaml_documents(decode_source(data)), "a: 'b%s' # %s\n"),
        (lambda data: yaml_documents(decode_source(data)), '{"a": "b%s"} # %s\n'),
        (lambda data: yaml_documents(decode_source(data)), "a%s: | # %s\n  b\n"),
        (lambda data: parse_env_file(decode_source(data), {}, print), "A=b%s # %s\n"),
        (lambda data: parse_env_file(decode_source(data), {}, print), 'A="b #%s"\n# %s\n'),
        (lambda data: list(env_lines(data)), "A=b #%s\n # %s\n"),
        (lambda data: vars(Ignore.read(data))["_rules"], "a%s\n# %s\n"),
        (load_toml, "a = 'b%s' # %s\n"),
    ],
)
def test_a_letter_in_a_code_page_is_ignored_in_a_comment_and_refused_in_a_value(read: Any, text: str) -> None:
    assert read((text % ("", "Größe")).encode("cp1252")) == read((text % ("", "")).encode())
    with pytest.raises((ValueError, DecodeError, BuildError), match="not UTF-8 text: save the file as UTF-8"):
        read((text % ("ö", "")).encode("cp1252"))


def test_json_in_a_code_page_is_refused() -> None:
    with pytest.raises(DecodeError, match="line 1 is not UTF-8"):
        yaml_documents(decode_source(b'{"a": "\xf6"}'))


@pytest.mark.parametrize("start", ["", "é"])
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize(
    "read",
    [
        lambda path: read_objects([str(path)]),
        lambda path: list(env_lines(path.read_bytes())),
        lambda path: read_config(str(path)),
        read_target,
        lambda path: parser.parse(path.read_bytes()),
    ],
    ids=["manifest", "env file", "docker config", "kubeconfig", "Dockerfile"],
)
def test_another_encoding_is_refused_with_the_cause(read: Any, encoding: str, start: str, tmp_path: Path) -> None:
    (tmp_path / "a.yml").write_text(start + HEAD, encoding)
    with pytest.raises(
        (CtlError, ConfigError, DockerfileError, ValueError), match="UTF-16 without a byte order mark: save the file as"
    ):
        read(tmp_path / "a.yml")


def test_an_empty_file_is_an_error_only_if_it_is_the_only_input(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(MANIFEST, encoding="utf-8")
    (tmp_path / "b.yaml").write_text("# to be written\n")
    assert len(read_objects([str(tmp_path / "*.yaml")])) == 1
    with pytest.raises(CtlError, match=r"^no objects in .*b\.yaml$"):
        read_objects([str(tmp_path / "b.yaml")])


@pytest.mark.parametrize("between", ["", "\n", "\n---\n", " \r\n\n"])
def test_concatenated_json_documents_are_read(between: str) -> None:
    documents = [{"a": "🚀 é", "b": [1.5, None]}, {"c": {}}, {"d": "\u2028"}]
    assert yaml_documents(between.join(map(json.dumps, documents)) + "\n") == documents


@pytest.mark.parametrize("items", ["", "[]", "\n-\n- ~\n"])
def test_a_list_may_be_empty_or_have_null_items(items: str) -> None:
    assert from_yaml_documents(f"apiVersion: v1\nkind: List\nitems: {items}") == []


def test_an_unpaired_surrogate_is_rejected() -> None:
    with pytest.raises(DecodeError, match=r"\\ud800 is an unpaired surrogate"):
        yaml_documents('{"a": "\\ud800"}')


HEAD = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"


@pytest.mark.parametrize(
    ("typed", "kind"),
    [
        ("1.10", "number"),
        ("0755", "number"),
        ("1_000", "number"),
        ("yes", "boolean"),
        ("NO", "boolean"),
    ],
)
def test_a_hint_has_the_value_as_it_was_typed(typed: str, kind: str) -> None:
    message = rf'data\[version\]: expected a string, got the {kind} {typed}; quote it: "{typed}"$'
    item = f"{{apiVersion: v1, kind: ConfigMap, data: {{a.b: x, version: {typed}}}}}"
    for text in (item, f"{HEAD}---\napiVersion: v1\nkind: List\nitems:\n- {item}"):
        with pytest.raises(DecodeError, match=message):
            from_yaml_documents(text)


def test_a_hint_about_a_secret_names_no_value() -> None:
    with pytest.raises(DecodeError, match=r"stringData\[pin\]: expected a string: put the value in quotes$"):
        from_yaml_documents("apiVersion: v1\nkind: Secret\nmetadata: {name: a}\nstringData: {pin: 0042}")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("data:\n\ta: b\n", "line 2 is indented with a tab: YAML requires spaces"),
        ("data:\n  a: b\n\tc: d\n", "line 3 is indented with a tab: YAML requires spaces"),
        ("data:\n\u00a0\u00a0a: b\n", r"line 2 is indented with a no-break space \(U\+00A0\)"),
        ("kind:\u00a0A\nb: c\n", "line 1 has a no-break space after the colon"),
        ("data:\n  a:\u00a0b\n", "line 2 has a no-break space after the colon"),
        ("```yaml\na: b\n```\n", "line 1 is a Markdown code fence"),
        ('// why\n{"a": 1}\n', "line 1 is a comment in another language"),
        ("a: 1\nb: c: d\n", "line 2, column 5: mapping values are not allowed in this context"),
    ],
)
def test_a_yaml_error_is_reported_with_its_line(text: str, message: str) -> None:
    with pytest.raises(DecodeError, match=message):
        yaml_documents(text)


def test_a_kubeconfig_may_have_a_bom_and_be_in_utf_16(tmp_path: Path) -> None:
    clusters = "[{name: é, cluster: {server: 'a:1'}}]"
    contexts = "[{name: c, context: {cluster: é}}]"
    text = f"clusters: {clusters}\r\ncontexts: {contexts}\r\ncurrent-context: c\r\n"
    for encoding in ("utf-8-sig", "utf-16"):
        (tmp_path / "config").write_bytes(text.encode(encoding))
        assert read_target(tmp_path / "config").server == "a:1"


def test_a_date_in_a_patch_stays_a_string() -> None:
    assert parse_patch("metadata: {annotations: {at: 2024-01-01}}", "merge") == {
        "metadata": {"annotations": {"at": "2024-01-01"}}
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"LC_ALL": "POSIX"}, {"LANG": "C"}, {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}]
)
def test_any_locale_reads_and_prints_utf_8(settings: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(MANIFEST, encoding="utf-8")
    command = [sys.executable, "-m", "knarr.ctl", "create", "-f", "a.yaml", "--dry-run=client", "-o", "json"]
    path = {"PATH": os.environ["PATH"]}
    result = subprocess.run(command, cwd=tmp_path, env=path | settings, capture_output=True, timeout=60, check=True)
    assert "two é" in result.stdout.decode()
    command = [
        sys.executable,
        "-m",
        "knarr.ctl",
        "create",
        "configmap",
        "x",
        "--from-literal=é=🚀",
        "--dry-run=client",
        "-o",
    ]
    result = subprocess.run([*command, "yaml"], cwd=tmp_path, env=path | settings, capture_output=True, timeout=60)
    assert 'é: "\\U0001F680"' in result.stdout.decode()


def test_a_literal_may_have_any_bytes() -> None:
    assert entries([os.fsdecode(b"password=caf\xe9")], [], []) == {"password": b"caf\xe9"}
