"""Tests the operator under each fault: ``pytest --knarr-no-containers examples/operator``."""

import sys
from pathlib import Path

import pytest

from knarr import Namespace

HERE = Path(__file__).parent


def cron_tab(name: str, schedule: str) -> dict:
    spec = {"cronSpec": schedule, "command": ["true"]}
    return {"apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": name}, "spec": spec}


@pytest.mark.parametrize("fault", [None, "refuse", "lose", "crash"])
def test_a_cron_tab_keeps_its_cron_job(knarr: Namespace, fault: str | None) -> None:
    knarr.apply(HERE / "definition.yaml")
    knarr.start(sys.executable, HERE / "crontabs.py", knarr.kubeconfig, knarr.namespace, fault=fault)

    # The API server rejects a CronJob for hour 25, which must not keep the operator from its other work.
    knarr.apply(cron_tab("mistyped", "0 25 * * *"), cron_tab("yearly", "0 3 1 1 *"))
    knarr.wait("crontab/yearly", "jsonpath={.status.job}=yearly")
    [job] = knarr.get("cronjobs")
    assert job["spec"]["schedule"] == "0 3 1 1 *"

    knarr.delete("cronjob/yearly", wait=False)
    restored = knarr.wait("cronjob/yearly", "create")
    assert restored["metadata"]["uid"] != job["metadata"]["uid"]
