"""Label and field selectors, against a naive reading of their grammar."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api import selectable
from knarr.control.api.formats import selectors
from knarr.control.api.kinds import by_name
from knarr.protos.k8s.core_v1_pb2 import NodeSelector, Pod
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

LABELS = {"app": "web", "tier": "front", "empty": ""}


@pytest.mark.parametrize(
    ("text", "matches"),
    [
        ("", True),
        ("app=web", True),
        ("app == web", True),
        ("app!=web", False),
        ("missing!=x", True),
        ("app=web,tier=front", True),
        ("app=web , tier=back", False),
        ("app in (web, api)", True),
        ("app in (api)", False),
        ("app notin (api)", True),
        ("missing notin (api)", True),
        ("app notin (web)", False),
        ("app", True),
        ("!app", False),
        ("!missing", True),
        ("missing", False),
        ("empty=", True),
        ("app=", False),
        ("example.com/x", False),
        ("in=x", False),
    ],
)
def test_label_selectors(text: str, matches: bool) -> None:
    assert selectors.parse_labels(text).matches(LABELS) is matches


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a in b", "unable to parse requirement: found 'b' expected: '('"),
        ("a in (x", "unable to parse requirement: found '', expected: ',' or ')'"),
        ("a in (x y)", "unable to parse requirement: found 'y', expected: ',' or ')'"),
        ("a b", "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt"),
        ("a=(", "unable to parse requirement: found '(', expected: identifier"),
        ("!", "unable to parse requirement: found '', expected: identifier"),
        ("a=b c", "found 'c', expected: ',' or 'end of string'"),
        ("!a=b", "found '=', expected: ',' or 'end of string'"),
        ("a,", "found '', expected: identifier after ','"),
        ("=x", "found '=', expected: !, identifier, or 'end of string'"),
    ],
)
def test_invalid_selectors_are_rejected_with_the_kubernetes_message(text: str, message: str) -> None:
    with pytest.raises(selectors.SelectorError) as caught:
        selectors.parse_labels(text)
    assert str(caught.value) == message


def test_values_of_field_selectors_can_be_escaped() -> None:
    assert selectors.parse_fields(r"a=b\,c\=d,e!=").terms == (("a", True, "b,c=d"), ("e", False, ""))
    for text, message in (("a=b=c", "unescaped character in value: 61"), (r"a=b\c", r"invalid escape sequence: \c")):
        with pytest.raises(selectors.SelectorError) as caught:
            selectors.parse_fields(text)
        assert str(caught.value) == f"invalid field selector: {message}"


names = st.sampled_from(["a", "b", "c"])
requirement = st.builds(
    selectors.Requirement,
    names,
    st.sampled_from(["In", "NotIn", "Exists", "DoesNotExist"]),
    st.frozensets(names, min_size=1, max_size=2),
)


@given(st.lists(requirement, max_size=3), st.dictionaries(names, names))
def test_a_selector_round_trips_through_its_text(terms: list[selectors.Requirement], labels: dict[str, str]) -> None:
    selector = selectors.Selector(tuple(terms))
    assert selectors.parse_labels(str(selector)).matches(labels) is selector.matches(labels)


def test_selectors_of_objects() -> None:
    assert not selectors.from_labels({}).matches({"a": "b"})
    assert selectors.from_labels({"a": "b"}).matches({"a": "b", "c": "d"})
    message = LabelSelector(matchLabels={"a": "b"})
    message.matchExpressions.add(key="c", operator="In", values=["d", "e"])
    assert selectors.from_message(message).matches({"a": "b", "c": "e"})
    assert selectors.from_message(LabelSelector()).matches({})
    message.matchExpressions.add(key="c", operator="Like")
    with pytest.raises(selectors.SelectorError, match="unknown operator 'Like'"):
        selectors.from_message(message)


def test_a_node_selector_matches_if_all_conditions_of_any_term_match() -> None:
    selector = NodeSelector()
    selector.nodeSelectorTerms.add()
    assert not selectors.node_selector_matches(selector, {}, {})
    term = selector.nodeSelectorTerms.add()
    term.matchExpressions.add(key="cores", operator="Gt", values=["4"])
    term.matchFields.add(key="metadata.name", operator="In", values=["n1"])
    assert selectors.node_selector_matches(selector, {"cores": "8"}, {"metadata.name": "n1"})
    assert not selectors.node_selector_matches(selector, {"cores": "2"}, {"metadata.name": "n1"})
    for non_numeric in ("many", "²", "9" * 5000):
        assert not selectors.node_selector_matches(selector, {"cores": non_numeric}, {"metadata.name": "n1"})
    term.matchExpressions.add(key="cores", operator="Like", values=["8"])
    assert not selectors.node_selector_matches(selector, {"cores": "8"}, {"metadata.name": "n1"})


def test_field_selectors_accept_only_the_fields_of_the_kind() -> None:
    pods = by_name("pods")
    pod = Pod()
    pod.metadata.name = "web"
    pod.spec.nodeName = "n1"
    pod.status.phase = "Running"
    for text, matches in (
        ("spec.nodeName=n1", True),
        ("spec.nodeName==n1,status.phase!=Running", False),
        ("spec.nodeName!=", True),
        ("metadata.name=other", False),
    ):
        assert selectable.matches(pods, selectable.parse_for(pods, text), pod) is matches
    with pytest.raises(selectors.SelectorError, match=r'"spec\.nodeName" is not a known field selector'):
        selectable.parse_for(by_name("configmaps"), "spec.nodeName=n1")
    with pytest.raises(selectors.SelectorError, match=r"can't understand 'spec\.nodeName'"):
        selectable.parse_for(pods, "spec.nodeName")


def test_numbers_have_64_bits() -> None:
    assert selectors.number("9223372036854775807") == 2**63 - 1 and selectors.number("-9223372036854775808") == -(2**63)
    assert (
        selectors.number("9223372036854775808") is None
        and selectors.number("1e3") is None
        and selectors.number("") is None
    )
