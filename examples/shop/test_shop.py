"""Tests the shop in a real cluster. The fixture ``knarr`` is a fresh namespace in it."""

from pathlib import Path
from urllib.request import urlopen


def test_an_order_is_stored(knarr, monkeypatch):
    monkeypatch.chdir(Path(__file__).parent)
    knarr.build("shop:test", ".")
    knarr.build("shop-db:test", "db")
    knarr.apply("k8s/")  # waits until the pods are ready
    url = knarr.url("service/shop")

    urlopen(url, b"item=rope").close()

    with urlopen(url) as response:
        assert "rope</li>" in response.read().decode()
