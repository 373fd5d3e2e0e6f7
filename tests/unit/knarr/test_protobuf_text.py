"""Strings that are not UTF-8 are repaired wherever they are in a message, and nothing else changes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.client.http.messages import PROTOBUF, Reply
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Pod
from knarr.protos.k8s.runtime_pb2 import Unknown
from knarr.rpc.protobuf_text import repair_text


def pod(text: str) -> Pod:
    container = {"name": "c", "args": ["é", text, "x" * 120 + text]}
    return Pod(metadata={"annotations": {text: text}}, spec={"containers": [container], "activeDeadlineSeconds": -1})


@pytest.mark.parametrize("invalid", [b"\xe9!!", b"!\xe2\x82", b"\xed\xa0\x80", b"\xf0\x9f\x98", b"\xc0\x80!"])
def test_each_invalid_byte_is_replaced(invalid: bytes) -> None:
    sent = pod("###").SerializeToString().replace(b"###", invalid)
    expected = "".join("!" if byte == ord("!") else "\ufffd" for byte in invalid)
    assert Pod.FromString(repair_text(Pod, sent)) == pod(expected)


def test_bytes_and_unknown_fields_stay() -> None:
    unknown = b"\xfa\x01\x01\xff" + b"\xfd\x01\xff\xff\xff\xff"
    sent = ConfigMap(binaryData={"a": b"\xff"}).SerializeToString() + unknown
    assert repair_text(ConfigMap, sent) == sent


@given(st.binary(max_size=40))
def test_any_data_is_repaired_in_one_pass(data: bytes) -> None:
    repaired = repair_text(Pod, data)
    assert repair_text(Pod, repaired) == repaired


def test_the_client_reads_what_kube_apiserver_has_stored() -> None:
    body = b"k8s\0" + Unknown(raw=pod("###").SerializeToString().replace(b"###", b"ca\xe9")).SerializeToString()
    assert Reply(status=200, content_type=PROTOBUF, body=body).message(Pod) == pod("ca\ufffd")
