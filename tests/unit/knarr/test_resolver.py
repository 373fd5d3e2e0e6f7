"""The name servers of pods, derived from the node's own files."""

from pathlib import Path

import pytest

from knarr.linux import resolver
from knarr.linux.resolver import for_pods, options, searches, servers

STUB = "# managed by systemd-resolved\nnameserver 127.0.0.53\noptions edns0 trust-ad\nsearch lan.example\n"
UPLINK = "# uplink\nnameserver 192.0.2.53\nnameserver fe80::1%eth0\nsearch lan.example\n"


def test_reachable_servers_are_kept_as_written() -> None:
    text = "; mine\nsearch a.example b.example\nnameserver 192.0.2.1\nnameserver fe80::1%eth0\noptions ndots:2 rotate\n"
    assert for_pods(text, [UPLINK]) == resolver.PodResolvConf(text)
    mixed = for_pods("nameserver 127.0.0.1\nnameserver 192.0.2.1\n", [UPLINK])
    assert mixed == resolver.PodResolvConf("nameserver 192.0.2.1\n")


@pytest.mark.parametrize("local", ["127.0.0.53", "127.0.0.1", "::1", "0.0.0.0"])
def test_a_local_server_is_replaced_by_its_upstream_servers(local: str) -> None:
    result = for_pods(STUB.replace("127.0.0.53", local), ["", UPLINK])
    # trust-ad is for the local server alone
    assert result.text == UPLINK + "options edns0\n" and not result.missing


def test_search_and_options_of_the_node_survive() -> None:
    result = for_pods("search corp.example\noptions ndots:3\nnameserver 127.0.0.1\n", ["nameserver 192.0.2.1\n"])
    assert (servers(result.text), searches(result.text), options(result.text)) == (
        ["192.0.2.1"],
        ["corp.example"],
        ["ndots:3"],
    )


@pytest.mark.parametrize("node, why", [("nameserver 127.0.0.1\n", "only 127.0.0.1"), ("", "no name server")])
def test_a_missing_name_server_is_reported_with_its_remedy(node: str, why: str) -> None:
    result = for_pods(node + "search a.example\n", ["", "nameserver 127.0.0.1\n"])
    assert why in result.missing and "with 'nameserver ADDRESS'" in result.missing
    assert result.text == f"# {result.missing}\nsearch a.example\n"


def test_the_last_search_or_domain_line_wins() -> None:
    assert searches("search a b\ndomain c.example\n") == ["c.example"]


def test_unusual_encodings_and_missing_files_are_tolerated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = tmp_path / "resolv.conf"
    upstream = tmp_path / "behind"
    monkeypatch.setattr(resolver, "UPSTREAM_FILES", (tmp_path / "none", upstream))
    node.write_bytes(b"\xef\xbb\xbfnameserver 127.0.0.53\r\n# caf\xe9\r\n")
    upstream.write_bytes(b"nameserver\t192.0.2.7\r\n")
    assert resolver.read_for_pods(node).text == "nameserver\t192.0.2.7\n"
    assert resolver.read(tmp_path / "none") == ""


@pytest.mark.parametrize(
    "lines, expected",
    [
        ("search .\n", []),
        ("domain .\n", []),
        ("domain old.example\nsearch .\n", []),
        ("search a.example. . b.example\n", ["a.example", "b.example"]),
    ],
)
def test_the_root_domain_reaches_no_container(tmp_path: Path, lines: str, expected: list[str]) -> None:
    stub = f"nameserver 127.0.0.53\n{lines}"
    uplink = f"nameserver 192.0.2.53\n{lines}"
    (tmp_path / "stub").write_text(stub)
    assert searches(stub) == expected
    texts = [for_pods(stub, [uplink]).text, for_pods(uplink, []).text, for_pods(stub, []).text]
    for text in (*texts, resolver.read_for_host_network(tmp_path / "stub")):
        written = [line.split()[1:] for line in text.splitlines() if line.startswith(("search", "domain"))]
        assert written == ([expected] if expected else [])
