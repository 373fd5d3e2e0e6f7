"""Generates DNS queries, and describes the responses."""

from ipaddress import ip_address
from random import Random
from typing import NamedTuple

from dnslib import EDNS0, QTYPE, RCODE, RR, DNSRecord

from support.traffic_twin.objects import LOCAL_PODS, REMOTE_PODS, ZONE, Case

TYPES = (*["A"] * 6, *["AAAA"] * 2, *["SRV"] * 4, "CNAME", "TXT", "MX")


class Query(NamedTuple):
    name: str
    kind: str
    is_tcp: bool = False
    subject: str = ""
    """The type of the Service that the name belongs to, if any."""


def queries(seed: int, cases: list[Case], count: int) -> set[Query]:
    """Return ``count`` different queries about these Services and other names."""
    rng = Random(seed)
    found: dict[tuple[str, str], Query] = {}
    while len(found) < count:
        name, kind, subject = _question(rng, rng.choice(cases))
        spelling = "".join(rng.choice([letter, letter.upper()]) for letter in name) if rng.random() < 0.1 else name
        found[name, kind] = Query(spelling, kind, rng.random() < 0.2, subject)
    return set(found.values())


def _question(rng: Random, case: Case) -> tuple[str, str, str]:
    address = rng.choice([endpoint["addresses"][0] for endpoint in case.endpoints] or [*LOCAL_PODS, *REMOTE_PODS])
    dashed = address.replace(".", "-")
    kind = rng.choice(TYPES)
    choice = rng.random()
    if choice < 0.1:
        return ip_address(rng.choice([address, f"10.0.0.{rng.randrange(15, 60)}"])).reverse_pointer, "PTR", ""
    if choice < 0.15:
        return rng.choice(["db.example.test", "www.example.test", "none.test", case.name]), kind, ""
    if choice < 0.3:
        namespace = rng.choice(["default"] * 4 + ["kube-public", "missing"])
        names = [f"{dashed}.{namespace}.pod", f"x.{namespace}.pod", f"{namespace}.svc", "svc", "dns-version"]
        searched = [f"{case.name}.default.{namespace}.svc", f"db.example.test.{namespace}.svc", f"{case.name}.svc"]
        return f"{rng.choice([*names, *searched])}.{ZONE}", kind, ""
    hosts = [f"{endpoint.get('hostname', dashed)}." for endpoint in case.endpoints]
    ports = ["_http._tcp.", "_http._udp.", "_peer._tcp.", "http.tcp.", "_tcp."]
    front = rng.choice(rng.choice([[""], [""], [*hosts, *hosts, f"{dashed}.", "pod-0.", "a.b.c."], ports]))
    return f"{front}{case.name}.default.svc.{ZONE}", kind, case.spec.get("type", "")


def ask(server: str, query: Query) -> str:
    """Return the status and the records of the response. TTLs and the order of addresses are left out."""
    question = DNSRecord.question(query.name, query.kind)
    question.add_ar(EDNS0(udp_len=1232))
    reply = DNSRecord.parse(question.send(server, tcp=query.is_tcp, timeout=10))
    if reply.header.tc:
        return ask(server, query._replace(is_tcp=True))
    aliases = [_describe(record) for record in reply.rr if record.rtype == QTYPE.CNAME]
    others = sorted(_describe(record) for record in reply.rr if record.rtype != QTYPE.CNAME)
    has_lost_case = reply.rr and str(reply.rr[0].rname) != f"{query.name}."
    return f"{RCODE[reply.header.rcode]} {[*aliases, *others]}{' in another case' if has_lost_case else ''}"


def _describe(record: RR) -> str:
    return f"{record.rname} {QTYPE[record.rtype]} {record.rdata}".lower()


def upstream_response(message: bytes) -> bytes:
    """Respond like a name server that knows only two names."""
    reply = DNSRecord.parse(message).reply()
    name = str(reply.q.qname)
    if name.lower() == "www.example.test.":
        reply.add_answer(*RR.fromZone(f"{name} 30 CNAME db.example.test."))
        name = "db.example.test."
    if name.lower() != "db.example.test.":
        reply.header.rcode = RCODE.NXDOMAIN
    elif data := {QTYPE.A: "A 192.0.2.7", QTYPE.TXT: "TXT hello"}.get(reply.q.qtype):
        reply.add_answer(*RR.fromZone(f"{name} 30 {data}"))
    return bytes(reply.pack())
