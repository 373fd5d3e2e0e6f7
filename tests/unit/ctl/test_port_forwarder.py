"""The ports that are forwarded between a rootless cluster and the host, in both directions."""

from knarr.network.forwarded_ports import Port, plan_borrowed, plan_inward, plan_ipv6_aliases, plan_outward

OWN = ["192.0.2.5"]


def ports(*texts: str) -> list[Port]:
    return [Port(6, text.partition(":")[0], int(text.partition(":")[2])) for text in texts]


def inward(*texts: str, lowest: int = 1024) -> dict[str, str]:
    return {str(port): str(target) for port, target in plan_inward(ports(*texts), OWN, lowest).items()}


def test_ports_keep_their_address_and_those_of_pods_and_cluster_ips_stay_inside() -> None:
    forwarded = ["127.0.0.1:6443", "0.0.0.0:30080", "192.0.2.5:10250"]
    assert inward(*forwarded, "10.96.0.1:443", "10.244.0.1:6443") == {address: address for address in forwarded}


def test_the_lowest_load_balancer_gets_localhost_and_each_gets_an_address() -> None:
    assert inward("10.98.0.10:8080", "10.98.0.2:8080") == {
        "127.0.0.1:8080": "10.98.0.2:8080",
        "127.98.0.2:8080": "10.98.0.2:8080",
        "127.98.0.10:8080": "10.98.0.10:8080",
    }


def test_a_load_balancer_does_not_take_the_port_of_a_component_or_a_published_one() -> None:
    assert inward("10.98.0.1:6443", "127.0.0.1:6443")["127.0.0.1:6443"] == "127.0.0.1:6443"
    assert inward("10.98.0.1:8080", "0.0.0.0:8080") == {
        "0.0.0.0:8080": "0.0.0.0:8080",
        "127.98.0.1:8080": "10.98.0.1:8080",  # it keeps its own address
    }


def test_a_privileged_port_is_shifted_unless_it_is_permitted_or_the_shifted_port_is_taken() -> None:
    assert inward("0.0.0.0:80") == {"0.0.0.0:20080": "0.0.0.0:80"}
    assert inward("0.0.0.0:80", lowest=80) == {"0.0.0.0:80": "0.0.0.0:80"}
    assert inward("0.0.0.0:80", "0.0.0.0:20080") == {"0.0.0.0:20080": "0.0.0.0:20080"}


def test_a_wildcard_port_of_the_host_is_not_bound_on_service_addresses() -> None:
    plan = plan_outward(ports("0.0.0.0:53", "127.0.0.53:53", "198.51.100.1:53"), OWN)
    assert sorted(map(str, plan)) == ["127.0.0.1:53", "127.0.0.53:53", "169.254.1.2:53", "192.0.2.5:53"]


def test_ipv6_loopback_leads_where_localhost_does_except_to_components() -> None:
    listening = [*ports("0.0.0.0:80", "10.98.0.1:8080", "127.0.0.1:5000"), Port(6, "::1", 80), Port(6, "::1", 9000)]
    plan = plan_inward(listening, OWN, 1024)
    assert {
        str(port): str(target) for port, target in (plan_ipv6_aliases(plan) | plan).items() if ":" in port.address
    } == {
        "[::1]:20080": "0.0.0.0:80",
        "[::1]:8080": "10.98.0.1:8080",
        "[::1]:9000": "[::1]:9000",
    }


def test_a_borrowed_port_is_published_only_if_nothing_else_needs_it() -> None:
    borrowed = ports("127.0.0.1:5000")
    unrelated = [*ports("192.0.2.5:5000", "127.0.0.1:5001"), Port(17, "127.0.0.1", 5000)]
    assert plan_borrowed(borrowed, unrelated, [5001]) == {*borrowed}
    assert not plan_borrowed(borrowed, ports("0.0.0.0:5000"), [])
    assert not plan_borrowed(borrowed, ports("127.0.0.1:5000"), [])
    assert not plan_borrowed(borrowed, [], [5000])


def test_the_mirror_of_a_port_that_another_cluster_has_borrowed_leaves_it_free() -> None:
    plan = plan_outward(ports("127.0.0.1:5000", "127.0.0.1:5001"), OWN, borrowed=[5000])
    mirrors = {str(relay): str(port) for relay, port in plan.items()}
    assert mirrors == {"127.0.0.1:63001": "127.0.0.1:5000", "127.0.0.1:5001": "127.0.0.1:5001"}
