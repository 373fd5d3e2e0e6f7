"""The comparison of the two kubelets excuses a race in Kubernetes, but not one in knarr."""

import pytest
from support.pod_twin.outcome import is_excused, of_log

UP = {"phase": "Running"}
DOWN = {"phase": "Failed"}


@pytest.mark.parametrize(
    ("attempts", "expected"),
    [
        pytest.param([[(UP, DOWN)], [(UP, UP)]], True, id="Kubernetes varies"),
        pytest.param([[(DOWN, UP)], [(UP, UP)], [(UP, UP)]], False, id="knarr varies"),
        pytest.param([[(DOWN, UP)], [(DOWN, UP)]], False, id="neither varies"),
        pytest.param([[(DOWN, UP)], [(UP | {"a": 1}, UP | {"a": 1})]], False, id="another value varies"),
        pytest.param([[(DOWN, UP)], [(UP, UP), (DOWN, DOWN)]], False, id="a later step has that value"),
        pytest.param([[(UP | {"log": [1]}, UP | {"log": [2]})], [(UP, DOWN)]], False, id="a log was not read"),
    ],
)
def test_only_a_variation_of_kubernetes_is_an_excuse(attempts, expected):
    assert is_excused(attempts) is expected


def test_the_namespace_of_an_attempt_is_no_variation():
    assert not is_excused([[({"log": []}, {"log": of_log(f"search twin{number}.svc")})] for number in (1, 2)])
