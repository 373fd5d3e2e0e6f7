"""Manifests, indexes, configs."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.images.errors import InvalidManifest
from knarr.cri_runtime.images.oci import manifest
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    DOCKER_CONFIG,
    DOCKER_MANIFEST,
    OCI_CONFIG,
    OCI_INDEX,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    HistoryEntry,
    ImageConfig,
    Index,
    Manifest,
    Platform,
    chain_ids,
    parse_config,
    parse_descriptor,
    parse_document,
)
from knarr.cri_runtime.images.oci.variants import amd64_level

A, B, C = (Digest.of(x) for x in (b"a", b"b", b"c"))


def test_chain_ids_follow_the_image_specification() -> None:
    """config.md: ChainID(L0|…|Ln) = Digest(ChainID(L0|…|Ln-1) + " " + DiffID(Ln))."""
    chain = chain_ids([A, B, C])
    assert chain[0] == A
    assert chain[1] == Digest.of(f"{A} {B}".encode())
    assert chain[2] == Digest.of(f"{chain[1]} {C}".encode())
    assert chain_ids([]) == []


def test_a_manifest_round_trips() -> None:
    manifest = Manifest(OCI_MANIFEST, Descriptor(OCI_CONFIG, A, 3), (Descriptor(OCI_LAYER, B, 4),))
    assert parse_document(manifest.to_bytes()) == manifest


words = st.text(alphabet="abc=", max_size=5)


@given(
    st.builds(
        ImageConfig,
        user=words,
        env=st.lists(words).map(tuple),
        entrypoint=st.none() | st.lists(words).map(tuple),
        cmd=st.none() | st.lists(words).map(tuple),
        working_dir=words,
        labels=st.dictionaries(words, words),
        volumes=st.sets(words).map(lambda s: tuple(sorted(s))),
        diff_ids=st.lists(st.sampled_from([A, B])).map(tuple),
        history=st.lists(st.builds(HistoryEntry, st.just("2020-01-01T00:00:00Z"), words, words, st.booleans())).map(
            tuple
        ),
        extra=st.dictionaries(st.just("moby.buildkit"), words),
    )
)
def test_a_config_round_trips(config: ImageConfig) -> None:
    assert parse_config(config.to_bytes()) == config
    assert parse_config(config.to_bytes()).to_bytes() == config.to_bytes()


def index(*platforms: str | None) -> Index:
    """An index with one manifest per platform, whose digest is that of the platform's name."""
    return Index(
        OCI_INDEX,
        tuple(
            Descriptor(OCI_MANIFEST, Digest.of(str(p).encode()), 1, Platform.parse(p) if p else None) for p in platforms
        ),
    )


@pytest.mark.parametrize(
    ("offered", "requested", "chosen"),
    [
        (("linux/arm64", "linux/amd64"), "linux/amd64", "linux/amd64"),
        (("linux/arm/v6", "linux/arm/v7"), "linux/arm/v7", "linux/arm/v7"),
        (("linux/arm64/v8",), "linux/arm64", "linux/arm64/v8"),
        (("linux/arm64/v8",), "linux/arm64/8", "linux/arm64/v8"),
        (("linux/arm64/v8.3", "linux/arm64/v8"), "linux/arm64/v8.2", "linux/arm64/v8"),
        (("linux/arm64/v8", "linux/arm64/v8.6", "linux/arm64/v8.5"), "linux/arm64/v9.0", "linux/arm64/v8.5"),
        (("linux/arm/v6", "linux/arm/v7"), "linux/arm/7", "linux/arm/v7"),
        ((None,), "linux/amd64", None),
        (("linux/s390x", None), "linux/amd64", None),
        (("linux/amd64/v3", "linux/amd64"), "linux/amd64", "linux/amd64"),
        (("linux/amd64/v4", "linux/amd64", "linux/amd64/v2"), "linux/amd64/v3", "linux/amd64/v2"),
        (("linux/arm/v5", "linux/arm/v7", "linux/arm/v6"), "linux/arm", "linux/arm/v7"),
        (("linux/arm/v5", "linux/arm/v7", "linux/arm/v6"), "linux/arm/v6", "linux/arm/v6"),
        (("linux/arm/v7", "linux/arm"), "linux/arm/v6", "linux/arm"),
    ],
)
def test_the_best_matching_platform_is_chosen(
    offered: tuple[str | None, ...], requested: str, chosen: str | None
) -> None:
    assert index(*offered).choose(Platform.parse(requested)).digest == Digest.of(str(chosen).encode())


@pytest.mark.parametrize(("level", "chosen"), [("v3", "linux/amd64/v3"), ("v4", "linux/amd64/v3"), ("v2", None)])
def test_an_image_for_a_newer_cpu_level_is_chosen_only_on_hosts_that_support_it(
    monkeypatch: pytest.MonkeyPatch, level: str, chosen: str | None
) -> None:
    monkeypatch.setattr(manifest, "host_cpu_level", lambda: level)
    monkeypatch.setattr(Platform, "host", lambda: Platform("linux", "amd64"))
    offered = index("linux/amd64/v3", "linux/arm64")
    if chosen:
        assert offered.choose(Platform("linux", "amd64")).digest == Digest.of(chosen.encode())
        return
    with pytest.raises(InvalidManifest, match="no variant for linux/amd64; it offers linux/amd64/v3, linux/arm64"):
        offered.choose(Platform("linux", "amd64"))


@pytest.mark.parametrize(
    ("features", "level"),
    [
        ("sse2", "v1"),
        ("cx16 lahf_lm popcnt ssse3 sse4_1 sse4_2 avx", "v2"),
        ("cx16 lahf_lm popcnt ssse3 sse4_1 sse4_2 abm avx avx2 bmi1 bmi2 f16c fma movbe xsave", "v3"),
        ("abm avx avx2 bmi1 bmi2 f16c fma movbe xsave", "v1"),
    ],
)
def test_the_cpu_level_is_the_highest_whose_features_are_all_present(features: str, level: str) -> None:
    assert amd64_level(features.split()) == level


def test_a_missing_platform_is_reported_with_the_available_ones() -> None:
    with pytest.raises(InvalidManifest, match="no variant for linux/riscv64; it offers linux/amd64, linux/arm64"):
        index("linux/amd64", "linux/arm64").choose(Platform.parse("linux/riscv64"))


def test_attestations_are_never_chosen() -> None:
    with pytest.raises(InvalidManifest):
        index("unknown/unknown").choose(Platform.parse("linux/amd64"))


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"{}",
        b'{"schemaVersion":1}',
        b'{"schemaVersion":2}',
        b'{"schemaVersion":2,"config":{"mediaType":"x","digest":"sha256:x","size":1}}',
        b'{"schemaVersion":2,"config":{"mediaType":"x","digest":"sha256:%s","size":-1}}' % (b"a" * 64),
        b'{"schemaVersion":2,"manifests":{}}'.replace(b"{}", b'{"a":1}'),
        b"[" * 100_000,
    ],
)
def test_broken_manifests_are_refused(body: bytes) -> None:
    with pytest.raises(InvalidManifest):
        parse_document(body)


keys = st.sampled_from(
    ["config", "rootfs", "diff_ids", "Env", "Volumes", "history", "manifests", "layers", "schemaVersion"]
)
values = st.none() | st.integers(1, 3) | st.text(max_size=3)
documents = st.recursive(values, lambda inner: st.dictionaries(keys, inner) | st.lists(inner), max_leaves=8)


@given(st.binary(max_size=60) | documents.map(lambda value: json.dumps(value).encode()))
def test_the_parsers_raise_only_invalid_manifest(body: bytes) -> None:
    for parser in (parse_document, parse_config):
        try:
            parser(body)
        except InvalidManifest:
            pass


@pytest.mark.parametrize(("urls", "kept"), [(["http://a/b"], ("http://a/b",)), (5, ()), ("http://a/b", ()), (None, ())])
def test_layer_urls_are_ignored_unless_they_are_a_list(urls: object, kept: tuple[str, ...]) -> None:
    layer = {"mediaType": "x", "digest": "sha256:" + "a" * 64, "size": 1, "urls": urls}
    assert parse_descriptor(layer).urls == kept


def test_lone_surrogates_in_json_are_replaced() -> None:
    config = parse_config(b'{"config":{"User":"\\ud800","Labels":{"\\u00e9":"\\udc00x"}}}')
    assert (config.user, config.labels) == ("\ufffd", {"\u00e9": "\ufffdx"})
    assert parse_config(config.to_bytes()) == config


@pytest.mark.parametrize("user", ["4294967295", "9" * 30, "9" * 5000 + ":1"])
def test_an_out_of_range_user_id_is_refused(user: str) -> None:
    with pytest.raises(InvalidManifest, match="not a valid user ID"):
        parse_config(json.dumps({"config": {"User": user}}).encode())
    assert parse_config(b'{"config":{"User":"4294967294"}}').user == "4294967294"


def test_more_layers_than_can_be_mounted_are_refused_before_they_are_unpacked() -> None:
    body = {"rootfs": {"diff_ids": [Digest.of(b"x")] * 500}}
    assert len(parse_config(json.dumps(body).encode()).diff_ids) == 500
    body["rootfs"]["diff_ids"].append(Digest.of(b"y"))
    with pytest.raises(InvalidManifest, match="501 layers"):
        parse_config(json.dumps(body).encode())


def test_docker_manifests_keep_their_type() -> None:
    manifest = Manifest(DOCKER_MANIFEST, Descriptor(DOCKER_CONFIG, A, 1), ())
    assert parse_document(manifest.to_bytes(), DOCKER_MANIFEST) == manifest


@pytest.mark.parametrize(
    ("artifact_type", "is_image"), [(OCI_CONFIG, True), (DOCKER_CONFIG, True), ("application/spdx+json", False)]
)
def test_an_index_entry_with_the_artifact_type_of_an_image_config_is_an_image(
    artifact_type: str, is_image: bool
) -> None:
    entry = Descriptor(OCI_MANIFEST, Digest.of(b""), 0, Platform.host(), artifact_type=artifact_type)
    assert Index(OCI_INDEX, (entry,)).images == ([entry] if is_image else [])
