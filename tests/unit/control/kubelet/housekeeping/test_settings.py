"""Housekeeping settings use the names, defaults and formats of Kubernetes."""

import argparse
from pathlib import Path

import pytest

from knarr.control.kubelet.config.settings import (
    add_housekeeping_flags,
    parse_configuration,
    read_settings,
    settings_of,
)
from knarr.control.kubelet.config.thresholds import SettingError
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.housekeeping.image_gc_policy import target_free_bytes

HEAD = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n"


def read(*argv: str) -> object:
    parser = argparse.ArgumentParser()
    parser.add_argument("--root-dir", type=Path, default=Path("/none"))
    add_housekeeping_flags(parser)
    return read_settings(parser.parse_args(argv))


def test_defaults_are_kubernetes() -> None:
    settings = settings_of({}, {})
    assert (settings.logs.bytes_max, settings.logs.files_max, settings.logs.every_s) == (10 << 20, 5, 10)
    assert (settings.images.high_percent, settings.images.low_percent, settings.images.age_min_s) == (85, 80, 120)
    amounts = {threshold.signal: threshold.amount.of(1000 << 20) for threshold in settings.eviction.thresholds}
    assert amounts == {
        "memory.available": 100 << 20,
        "nodefs.available": 100 << 20,
        "nodefs.inodesFree": 50 << 20,
        "imagefs.available": 150 << 20,
        "imagefs.inodesFree": 50 << 20,
    }
    assert all(threshold.is_hard for threshold in settings.eviction.thresholds)
    assert settings.eviction.transition_s == 300


def test_a_flag_wins_over_the_file(tmp_path: Path) -> None:
    file = tmp_path / "kubelet.yaml"
    file.write_text(HEAD + "containerLogMaxSize: 1Mi\ncontainerLogMaxFiles: 3\nevictionHard: {memory.available: 5%}\n")
    settings = read(f"--config={file}", "--container-log-max-size=20Ki", "--image-gc-high-threshold=100")
    assert (settings.logs.bytes_max, settings.logs.files_max) == (20 << 10, 3)
    assert [(threshold.signal, threshold.amount.of(1000)) for threshold in settings.eviction.thresholds] == [
        ("memory.available", 50)
    ]


def test_the_configuration_in_the_root_directory_is_read_unless_another_is_named(tmp_path: Path) -> None:
    (tmp_path / "config.yaml").write_text(HEAD + "containerLogMaxFiles: 7\n")
    assert read(f"--root-dir={tmp_path}").logs.files_max == 7
    (tmp_path / "other.yaml").write_text("")
    assert read(f"--root-dir={tmp_path}", f"--config={tmp_path}/other.yaml").logs.files_max == 5


def test_on_a_shared_host_a_large_disk_may_be_fuller() -> None:
    settings = read("--shared-machine")
    minimums = {threshold.signal: threshold.amount for threshold in settings.eviction.thresholds}
    assert minimums["nodefs.available"].of(1000 << 30) == minimums["imagefs.available"].of(1000 << 30) == 1 << 30
    assert minimums["nodefs.available"].of(5 << 30) == 1 << 29
    nearly_full = Level(20 << 30, 1000 << 30)
    assert not target_free_bytes(settings.images, nearly_full)
    assert target_free_bytes(settings.images, Level(9 << 30, 1000 << 30)) == 20 << 30
    chosen = read("--shared-machine", "--eviction-hard=nodefs.available<10%", "--image-gc-high-threshold=85")
    assert chosen.eviction.thresholds[0].amount.of(1000 << 30) == 100 << 30
    assert target_free_bytes(chosen.images, nearly_full) == 200 << 30


def test_thresholds_as_flags() -> None:
    settings = read(
        "--eviction-hard=memory.available<1Gi,nodefs.available<0%",
        "--eviction-soft=imagefs.available<20%",
        "--eviction-soft-grace-period=imagefs.available=1m30s",
        "--eviction-minimum-reclaim=imagefs.available=2Gi",
    )
    hard, soft = settings.eviction.thresholds
    assert (hard.signal, hard.grace_s, hard.reclaim) == ("memory.available", 0, None)
    assert (soft.signal, soft.grace_s, soft.reclaim.of(0)) == ("imagefs.available", 90, 2 << 30)
    assert read("--eviction-hard=").eviction.thresholds == ()


def test_merged_defaults_and_settings_without_effect() -> None:
    fields = parse_configuration(
        HEAD + "evictionHard: {memory.available: 1Gi}\nmergeDefaultEvictionSettings: true\nstaticPodURL: x\n"
    )
    settings = settings_of(fields, {})
    assert len(settings.eviction.thresholds) == 5
    assert settings.unused == ("staticPodURL",)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("containerLogMaxFiles: 1", "containerLogMaxFiles"),
        ("containerLogMaxSize: lots", "containerLogMaxSize"),
        ("imageGCHighThresholdPercent: 70", "imageGCLowThresholdPercent 80"),
        ("imageMinimumGCAge: 5", "imageMinimumGCAge"),
        ("evictionHard: {memory.free: 1Gi}", "memory.available"),
        ("evictionHard: {memory.available: 1Q}", "100Mi"),
        ("evictionHard: {memory.available: 120%}", "100%"),
        ("evictionSoft: {memory.available: 1Gi}", "evictionSoftGracePeriod"),
        ("kind: Pod", "KubeletConfiguration"),
    ],
)
def test_an_invalid_setting_is_named(text: str, word: str) -> None:
    with pytest.raises(SettingError, match=word):
        settings_of(parse_configuration(text if text.startswith("kind") else HEAD + text), {})
