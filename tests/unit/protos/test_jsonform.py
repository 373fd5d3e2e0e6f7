"""The table of JSON forms: the annotations in .proto comments, and the errors for invalid ones."""

from pathlib import Path

import pytest
from grpc_tools import protoc

from knarr.control.api.serialization.scalars import DECODE, ENCODE
from knarr.protos import jsonform


def table(directory: Path, body: str) -> str:
    """The table of a file that has ``body`` from line 5 on."""
    (directory / "x.proto").write_text(f'syntax = "proto2";\n\npackage k8s.io.x;\n\n{body}')
    arguments = [f"-I{directory}", f"--descriptor_set_out={directory / 'out'}", "--include_source_info", "x.proto"]
    assert protoc.main(["protoc", *arguments]) == 0
    jsonform.write(directory / "out", directory / "fields.tsv")
    return (directory / "fields.tsv").read_text()


def field(directory: Path, declaration: str, comment: str = "") -> list[str]:
    """The columns of a field: json, written, strategy, merge key, list type."""
    text = table(directory, f"message M {{\n  {declaration} = 1;{comment and f'  // {comment}'}\n}}\n")
    return text.splitlines()[1].split("\t")[1:6]


@pytest.mark.parametrize(
    ("declaration", "columns"),
    [
        ("optional string a", ["a", "", "", "", ""]),
        ("optional M a", ["a", "pointer", "", "", ""]),
        ("optional M status", ["status", "always", "", "", ""]),
        ("optional string status", ["status", "", "", "", ""]),
        ("repeated string a", ["a", "", "", "", "atomic"]),
        ("repeated M items", ["items", "", "", "", "atomic"]),
        ("map<string, M> a", ["a", "", "", "", ""]),
    ],
)
def test_most_fields_need_no_comment(tmp_path: Path, declaration: str, columns: list[str]) -> None:
    assert field(tmp_path, declaration) == columns
    assert field(tmp_path, declaration, "Prose about it.") == columns


def test_items_of_a_list_are_always_written(tmp_path: Path) -> None:
    assert table(tmp_path, "message MList {\n  repeated MList items = 2;\n}\n") == (
        "k8s.io.x.MList\nitems\titems\talways\t\t\t\t\t\t\n"
    )


@pytest.mark.parametrize(
    ("declaration", "comment", "columns"),
    [
        ("optional int32 a", "json: always", ["a", "always", "", "", ""]),
        ("optional int32 a", "How many. json: null; named $a", ["$a", "null", "", "", ""]),
        ("optional M spec", "json: pointer", ["spec", "pointer", "", "", ""]),
        ("optional M a", "json: unless zero", ["a", "", "", "", ""]),
        ("optional M a", "json: inline", ["", "inline", "", "", ""]),
        ("repeated M a", "json: merge by id", ["a", "", "merge", "id", "map:id"]),
        ("repeated M a", "json: map by id, port; merge by id", ["a", "", "merge", "id", "map:id,port"]),
        ("repeated M a", "json: merge by id and retain keys", ["a", "", "merge,retainKeys", "id", "map:id"]),
        ("repeated string a", "json: merge;set", ["a", "", "merge", "", "set"]),
        ("map<string, string> a", "json: atomic", ["a", "", "", "", "map-atomic"]),
    ],
)
def test_annotations_override_the_defaults(tmp_path: Path, declaration: str, comment: str, columns: list[str]) -> None:
    assert field(tmp_path, declaration, comment) == columns


def test_an_annotation_may_precede_the_field(tmp_path: Path) -> None:
    text = table(tmp_path, "message M {\n  // json: always\n  optional string a = 1;\n  optional string b = 2;\n}\n")
    assert text.splitlines()[1:] == ["a\ta\talways\t\t\t\t\t\t", "b\tb\t\t\t\t\t\t\t"]


def test_a_message_may_be_encoded_as_a_scalar(tmp_path: Path) -> None:
    text = table(tmp_path, "message M {\n  message T {  // json: time\n    optional int64 s = 1;\n  }\n}\n")
    assert text == "k8s.io.x.M\n\nk8s.io.x.M.T\ttime\n"
    assert set(ENCODE) == set(DECODE) == set(jsonform.ENCODINGS)


@pytest.mark.parametrize(
    ("declaration", "comment", "message"),
    [
        (
            "optional string a",
            "json: alway",
            '"alway" is not valid for a scalar field; expected always; pointer; null; ',
        ),
        ("map<string, string> a", "json: always; set", '"set" is not valid for a map field; expected always; atomic; '),
        ("optional string a", "json:", '"" is not valid for a scalar field; expected always; '),
        ("optional string a", "json: always; pointer", '"always; pointer" contradict each other: remove one'),
    ],
)
def test_an_invalid_annotation_is_reported_with_its_location(
    tmp_path: Path, declaration: str, comment: str, message: str
) -> None:
    with pytest.raises(SystemExit) as caught:
        field(tmp_path, declaration, comment)
    assert str(caught.value).startswith(f"x.proto:6: json: {message}")


def test_an_unknown_encoding_is_reported_with_its_location(tmp_path: Path) -> None:
    with pytest.raises(SystemExit) as caught:
        table(tmp_path, "message M {  // json: tme\n}\n")
    assert str(caught.value).startswith(
        'x.proto:5: json: "tme" is not valid for a message; expected one of either, duration, '
    )


def test_comments_without_their_json_form_are_descriptions(tmp_path: Path) -> None:
    body = """// A thing.
message M {
  // Above it,
  // on two lines.
  optional string a = 1;  // json: always
  optional string b = 2;  // Beside it. json: pointer
  optional string c = 3;  // json: always
  // Not a field.
  reserved 4;
  message Inner {
    optional string d = 1;  // Nested.
  }
}
"""
    table(tmp_path, body)
    assert (tmp_path / "descriptions.tsv").read_text().splitlines() == [
        "k8s.io.x.M\tA thing.",
        "k8s.io.x.M.a\tAbove it, on two lines.",
        "k8s.io.x.M.b\tBeside it.",
        "k8s.io.x.M.Inner.d\tNested.",
    ]
