"""Field sets: set operations and human-readable paths."""

from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api.fieldmanager.fieldsets import SELF, Tree, difference, has, intersection, paths, union

KEYS = ("f:a", "f:b", 'k:{"name":"x"}')


def tree_of(members: set[tuple[str, ...]]) -> Tree:
    """The FieldsV1 tree of these paths."""
    tree: Tree = {}
    for path in members:
        tree = union(tree, _path_tree(path))
    return tree


def _path_tree(path: tuple[str, ...]) -> Tree:
    return {path[0]: _path_tree(path[1:]) if len(path) > 1 else {}}


def members_of(tree: Tree, prefix: tuple[str, ...] = ()) -> set[tuple[str, ...]]:
    members = {(*prefix, key) for key, node in tree.items() if key != SELF and has(node)}
    return members.union(*(members_of(node, (*prefix, key)) for key, node in tree.items() if key != SELF))


sets = st.sets(st.lists(st.sampled_from(KEYS), min_size=1, max_size=3).map(tuple), max_size=8)


@given(sets, sets)
def test_field_sets_behave_like_sets(one: set[tuple[str, ...]], other: set[tuple[str, ...]]) -> None:
    a, b = tree_of(one), tree_of(other)
    assert members_of(a) == one
    assert members_of(union(a, b)) == one | other
    assert members_of(difference(a, b)) == one - other
    assert members_of(intersection(a, b)) == one & other
    assert difference(a, a) == {} and union(a, difference(b, a)) == union(b, a)


def test_paths_are_human_readable() -> None:
    ports = 'k:{"containerPort":80,"protocol":"TCP"}'
    tree: Tree = {"f:spec": {"f:ports": {ports: {".": {}, "f:name": {}}}, "f:replicas": {}}, 'v:"x"': {}}
    assert list(paths(tree)) == [
        '.spec.ports[containerPort=80,protocol="TCP"]',
        '.spec.ports[containerPort=80,protocol="TCP"].name',
        ".spec.replicas",
        '[="x"]',
    ]
