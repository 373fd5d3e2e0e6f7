"""How the engine reads requests: JSON, filters and times; and its events."""

import asyncio
import json
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.cri_runtime.engine import events
from knarr.cri_runtime.engine.errors import BadRequest, Unavailable, to_engine_error
from knarr.cri_runtime.engine.filters import Filters, parse_time
from knarr.cri_runtime.engine.images.registries import logins_of
from knarr.cri_runtime.engine.model.request_types import ContainerCreate
from knarr.formats.go_json import Map, Pointer, StringOrList, WrongType, conform, schema_of

CREATE_REQUEST = schema_of(ContainerCreate)

SHAPE = {"Name": str, "Count": int, "On": bool, "Cmd": StringOrList, "Labels": Map(str), "Limit": Pointer(int)}


def test_absent_fields_have_the_zero_values_of_go():
    assert conform(None, SHAPE) == {"Name": "", "Count": 0, "On": False, "Cmd": None, "Labels": None, "Limit": None}


def test_field_names_are_case_insensitive_and_unknown_ones_are_ignored():
    read = conform({"NAME": "a", "cmd": "sh", "limit": 0, "Labels": {"Key": None}, "other": 1}, SHAPE)
    assert read == {"Name": "a", "Count": 0, "On": False, "Cmd": ["sh"], "Labels": {"Key": ""}, "Limit": 0}


@pytest.mark.parametrize(
    ("body", "field"),
    [({"Count": "1"}, "Count"), ({"Count": True}, "Count"), ({"Count": 1 << 63}, "Count"), ({"Cmd": [1]}, "Cmd")],
)
def test_a_value_of_the_wrong_type_is_refused_with_its_field(body, field):
    with pytest.raises(WrongType, match=f"{field} must be") as caught:
        conform(body, SHAPE)
    assert isinstance(to_engine_error(caught.value), BadRequest)


def test_a_lone_surrogate_is_replaced():
    assert conform(json.loads('"a\\ud800"'), str).encode().startswith(b"a\xef\xbf\xbd")


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from([*CREATE_REQUEST]), inner, max_size=3),
    max_leaves=6,
)


@given(VALUES)
@settings(derandomize=True, max_examples=200, deadline=None)
def test_any_json_is_refused_or_read_to_a_fixed_point(value):
    try:
        read = conform(value, CREATE_REQUEST)
    except WrongType:
        return
    assert conform(read, CREATE_REQUEST) == read


@pytest.mark.parametrize("text", ['{"label": ["a=b", "c"]}', '{"label": {"a=b": true, "c": true}}'])
def test_filters_have_two_forms_and_all_labels_must_match(text):
    filters = Filters.parse(text, ["label"])
    assert filters.has_labels({"a": "b", "c": "d"})
    assert not filters.has_labels({"a": "b"}) and not filters.has_labels({"a": "x", "c": ""})


@pytest.mark.parametrize("text", ["[1]", '{"label": "a"}', '{"label": [1]}', '{"label": 1}', "{", '{"other": ["a"]}'])
def test_invalid_filters_are_refused(text):
    with pytest.raises(BadRequest, match="invalid filter"):
        Filters.parse(text, ["label"])


def test_names_are_regular_expressions_whose_time_is_bounded():
    assert Filters({"name": ["^/we.$"]}).matches_regex("name", "/web")
    assert not Filters({"name": ["^(a+)+$"]}).matches_regex("name", "a" * 5000 + "b")
    assert not Filters({"name": ["("]}).matches_regex("name", "web")


def test_times_are_seconds_dates_or_durations():
    assert parse_time("12.5") == 12_500_000_000
    assert parse_time("1970-01-01T00:01:00Z") == 60 * 10**9
    before = time.time_ns()
    assert before <= parse_time("1h") + 3600 * 10**9 <= time.time_ns()
    with pytest.raises(BadRequest, match="yesterday"):
        parse_time("yesterday")


async def past(log, since=0):
    return [event["Actor"]["ID"] async for event in log.follow(since, time.time_ns()) if event]


async def test_the_last_events_outlive_the_engine_and_the_file_stays_small(tmp_path):
    log = events.Events(path := tmp_path / "events")
    for number in range(5 * events.HISTORY_MAX):
        log.publish("volume", "create", str(number), {}, number + 1)
    assert await past(events.Events(path)) == [
        str(number) for number in range(4 * events.HISTORY_MAX, 5 * events.HISTORY_MAX)
    ]
    assert await past(log, since=5 * events.HISTORY_MAX) == [str(5 * events.HISTORY_MAX - 1)]
    assert len(path.read_text().splitlines()) <= 4 * events.HISTORY_MAX


async def test_a_client_that_does_not_read_loses_its_stream(tmp_path, monkeypatch):
    monkeypatch.setattr(events, "UNREAD_MAX", 2)
    log = events.Events(tmp_path / "events")
    stream = log.follow(None, None)
    assert await anext(stream) is None
    for name in "abcd":
        log.publish("volume", "create", name, {})
    assert [(await anext(stream))["Actor"]["ID"] for _ in range(2)] == ["a", "b"]
    with pytest.raises(Unavailable):
        await asyncio.wait_for(anext(stream), 30)


@pytest.mark.parametrize(
    ("filters", "is_wanted"),
    [
        ({"container": ["web"], "event": ["health_status"]}, True),
        ({"container": ["abc"], "image": ["nginx"], "label": ["team=a"]}, True),
        ({"type": ["network"]}, False),
        ({"container": ["db"]}, False),
        ({"image": ["nginx:2"]}, False),
    ],
)
def test_filters_of_events(filters, is_wanted):
    actor = {"ID": "abcdef", "Attributes": {"name": "web", "image": "nginx:1", "team": "a"}}
    event = {"Type": "container", "Action": "health_status: healthy", "Actor": actor, "scope": "local"}
    assert events.matches_filters(event, Filters(filters)) == is_wanted


@pytest.mark.parametrize("step", [1, -1])
def test_the_tokens_of_docker_hubs_browser_login_are_not_registry_logins(step):
    names = ["", "access-token", "refresh-token"][::step]
    configs = {f"https://index.docker.io/v1/{name}": {"username": "u", "password": f"<{name}>"} for name in names}
    assert logins_of(configs)["docker.io"].password == "<>"
    del configs["https://index.docker.io/v1/"]
    assert logins_of(configs) == {}
