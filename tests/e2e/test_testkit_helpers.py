"""How the test kit's ``apply``, ``wait`` and ``delete`` handle races, missing objects and timeouts."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from knarr import CtlError, TemporaryCluster

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def cluster():
    with TemporaryCluster(containers=False) as started:
        yield started


@pytest.fixture
def kit(cluster):
    with cluster.namespace() as namespace:
        yield namespace


def config_map(step="1", **metadata):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", **metadata}, "data": {"step": step}}


def definition(name):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": f"{name}s", "kind": name.title()}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{name}s.example.test"},
        "spec": {"group": "example.test", "scope": "Namespaced", "names": names, "versions": [version]},
    }


def test_parallel_tests_can_apply_the_same_definitions(kit):
    definitions = [definition(f"hat{number}") for number in range(15)]

    def apply(name):
        hat = {"apiVersion": "example.test/v1", "kind": "Hat14", "metadata": {"name": name}}
        return len(kit.apply(definitions, hat, wait=False))

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(apply, "abc")) == [16, 16, 16]


@pytest.mark.parametrize("until", [lambda pods: pods[0], lambda pods: next(iter(pods))])
def test_an_empty_list_ends_a_wait_only_by_a_timeout(kit, until):
    with pytest.raises(CtlError, match=r"timed out .* \((IndexError|StopIteration).*; the list is empty"):
        kit.wait("pods", until, timeout=0)


def test_other_errors_of_the_function_are_raised(kit):
    with pytest.raises(AttributeError):
        kit.wait("pods", lambda pods: pods.items)


def test_a_wait_outlasts_the_deletion_of_its_object(kit):
    kit.apply(config_map(), wait=False)
    with pytest.raises(CtlError, match="waiting for configmap/b; it does not exist"):
        kit.wait("configmap/b", lambda _: True, timeout=0)
    with pytest.raises(CtlError, match="timed out"):
        kit.wait("configmap/a", lambda _: kit.delete("configmap/a", wait=False), timeout=2)


def test_a_timeout_shows_the_last_value_unless_it_is_secret(kit):
    kit.apply(config_map(), config_map("c2VjcmV0") | {"kind": "Secret"}, wait=False)
    with pytest.raises(CtlError, match=r'{.data.step} is "1"'):
        kit.wait("configmap/a", "jsonpath={.data.step}=2", timeout=0)
    with pytest.raises(CtlError, match=r'data: {"step": "1"}'):
        kit.wait("configmap/a", lambda obj: obj["data"]["step"] == "2", timeout=0)
    with pytest.raises(CtlError, match=r"(?s)Secret a.*step") as caught:
        kit.wait("secrets", lambda secrets: not secrets, timeout=0)
    assert "c2VjcmV0" not in str(caught.value)


def test_a_timeout_names_the_finalizer_that_blocks_a_deletion(kit):
    kit.apply(config_map(finalizers=["example.test/hold"]), wait=False)
    with pytest.raises(CtlError, match=r"finalizer example\.test/hold"):
        kit.delete("configmap/a", timeout=0)
    assert "finalizer example.test/hold" in kit.run("delete", "configmap/a", "--timeout=1ms").stderr
    namespace = f"namespace/{kit.namespace}"
    kit.delete(namespace, wait=False)
    kit.wait(namespace, "condition=NamespaceFinalizersRemaining")
    with pytest.raises(CtlError, match=r"example\.test/hold"):
        kit.wait(namespace, "delete", timeout=0)
