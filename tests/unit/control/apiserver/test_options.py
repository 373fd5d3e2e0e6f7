"""Invalid apiserver flags are reported before anything starts."""

import argparse

import pytest

from knarr.control.apiserver.options import add_arguments, options_of


@pytest.mark.parametrize("address", ["unix:///run/x.sock", "unix:/x:1", "localhost", "7443", "a:b", "a:70000"])
def test_listen_must_be_a_host_and_a_port(address: str) -> None:
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    store = ["--store-endpoints", "http://127.0.0.1:1"]
    with pytest.raises(SystemExit, match="--listen must be HOST:PORT, not"):
        options_of(parser.parse_args([*store, "--listen", address]))
    assert options_of(parser.parse_args([*store, "--listen", "127.0.0.1:0"])).listen == "127.0.0.1:0"
