"""Each etcdctl release prints the same for our store as for the matching etcd release, in every output format."""

import os
import re
import shlex
import subprocess
from typing import Any

import grpc
import pytest
from etcd_members import PATIENT

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc

pytestmark = pytest.mark.timeout(300)

FORMATS = [["-w", form] for form in ("simple", "json", "fields", "table", "protobuf")] + [["--hex", "-w", "fields"]]
"""How etcdctl can print. Objects that are created for each format are named after it, see ``{form}``."""
Formats = list[list[str]]

KEYS = r"""
    put a 1
    put a 2 --prev-kv
    put b "x y" --lease=123
    put b --ignore-value
    put b z --ignore-lease --prev-kv
    put none --ignore-value
    put a 1 --lease=99
    put "" 1
    get a
    get a c
    get a --prefix --keys-only
    get "" --from-key --limit=1
    get "" --from-key --order=DESCEND --sort-by=VERSION
    get a --rev=2
    get a --rev=9999
    get none
    del none
    del a --prefix --prev-kv
    compaction 9
    compaction 9
    compaction 9999
    get a --rev=3
    watch a --rev=3
    lease timetolive 123 --keys
    lease timetolive 99
    lease keep-alive --once 123
    lease keep-alive --once 99
    lease list
    lease revoke 99
    lease grant 9000000001
    member list
    member remove 1234
    member promote 1234
    member update 1234 --peer-urls=http://127.0.0.1:1
    move-leader 1234
    endpoint health
    endpoint status
    defrag
"""

USERS = r"""
    user add ann{form}:pw
    user add ann{form}:pw
    user add certified{form} --no-password
    role add reader{form}
    role grant-permission reader{form} read a b
    role grant-permission reader{form} readwrite mine/ --prefix
    role grant-permission reader{form} write z --from-key
    role grant-permission nobody read a
    user grant-role ann{form} reader{form}
    user grant-role ann{form} nobody
    user get ann{form}
    user get ann{form} --detail
    user get nobody
    role get reader{form}
    role get nobody
    user list
    role list
"""

LOGINS = r"""
    get a
    get a --user=annjson:pw
    get a --user=annjson:wrong
    get other --user=annjson:pw
    put mine/1 v --user=annjson --password=pw
    put mine/1 v --user=certifiedjson:pw
    del mine/ --prefix --user=annjson:pw
    user list --user=annjson:pw
    user get annjson --user=annjson:pw
    user delete root --user=root:pw
    role revoke-permission reader{form} a b --user=root:pw
    role revoke-permission reader{form} mine/ --prefix --user=root:pw
    user revoke-role ann{form} reader{form} --user=root:pw
    role delete reader{form} --user=root:pw
    user delete ann{form} --user=root:pw
"""

TXNS = [
    'value("a") = "1"\nver("a") > "0"\n\nget a\nput a 2 --prev-kv\n\nget b\n\n',
    'mod("a") = "0"\nlease("a") = "0"\n\nput a 1\n\nget a --prefix\ndel a --prev-kv\n\n',
    "\n\nput a 1\nput a 2\n\n\n",
    'nonsense("a") = "1"\n\n\n\n',
]


class Etcdctl:
    """One etcdctl release, connected to one server."""

    def __init__(self, program: str, address: str) -> None:
        self.command = [program, "--endpoints", address, *PATIENT]
        self.environment = {**os.environ, "ETCDCTL_API": "3"}
        with grpc.insecure_channel(address) as channel:
            header = rpc.LeaseStub(channel).LeaseGrant(pb.LeaseGrantRequest(ID=0x123, TTL=5000), timeout=20).header
        self._names = {address.encode(): b"ADDRESS"}
        for name, id in ((b"CLUSTER", header.cluster_id), (b"MEMBER", header.member_id)):
            self._names |= {b"%x" % id: name, b"%d" % id: name, _varint(id): name}

    def prints(self, *words: str, stdin: str = "") -> tuple[int, bytes, bytes]:
        """Return the exit code, output and last error, without the values that differ between any two stores."""
        command = [*self.command, *words]
        result = subprocess.run(command, input=stdin.encode(), env=self.environment, capture_output=True, timeout=60)
        last_error = result.stderr.strip().rpartition(b"\n")[2]
        if last_error.startswith(b"{"):  # a line of its log
            last_error = b""
        output = (
            self.blank(text, numbers=words[0] == "endpoint" or "timetolive" in words)
            for text in (result.stdout, last_error)
        )
        return result.returncode, *output

    def blank(self, text: bytes, numbers: bool = False) -> bytes:
        """``text`` without ids, and without ``numbers`` if those depend on time and size."""
        for id, name in self._names.items():
            text = text.replace(id, name)
        text = re.sub(rb"127\.0\.0\.1:\d\d\d+", b"PEER", text)
        text = re.sub(rb"(?s).(?=\x08CLUSTER|\x08MEMBER)", b"", text)  # a message's length
        if numbers:
            text = re.sub(rb"[\d.]+( ?[mk\xc2\xb5]*[sB]\b)?", b"~", text)
        return re.sub(rb"[ -]+", b" ", text)  # tables are as wide as ids are long


def _varint(number: int) -> bytes:
    groups = []
    while number:
        groups.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*groups[:-1], groups[-1] & 0x7F])


@pytest.fixture
def pair(any_etcdctl: str, start_knarr: Any, etcd_beside: Any) -> tuple[Etcdctl, Etcdctl]:
    """The same etcdctl for both stores."""
    return Etcdctl(any_etcdctl, start_knarr().address), Etcdctl(any_etcdctl, etcd_beside.address)


@pytest.fixture(
    params=[pytest.param(FORMATS[:2], id="sample"), pytest.param(FORMATS, id="all", marks=pytest.mark.long)]
)
def formats(request: pytest.FixtureRequest) -> Formats:
    """The sample has the default format, and JSON, which shows all fields of a response."""
    return request.param


def compare(pair: tuple[Etcdctl, Etcdctl], formats: Formats, lines: str) -> None:
    for line in filter(None, map(str.strip, lines.splitlines())):
        for form in formats:
            args = [*shlex.split(line.format(form=form[-1])), *form]
            if "timetolive" in args and "protobuf" in args:
                continue  # the remaining time cannot be blanked in that format
            actual, reference = (etcdctl.prints(*args) for etcdctl in pair)
            assert actual == reference, shlex.join(args)
            if actual[0]:
                break  # an error is printed the same in all formats


def test_the_output_for_keys_leases_and_members_matches_etcd(pair: tuple[Etcdctl, Etcdctl], formats: Formats) -> None:
    compare(pair, formats, KEYS)


def test_the_output_for_users_and_roles_matches_etcd(pair: tuple[Etcdctl, Etcdctl], formats: Formats) -> None:
    compare(pair, formats, USERS)
    for command_line in ("user add root:pw", "user grant-role root root", "auth enable"):
        actual, reference = (etcdctl.prints(*command_line.split()) for etcdctl in pair)
        assert actual == reference and not actual[0]
    compare(pair, formats, LOGINS)
    actual, reference = (etcdctl.prints("auth", "disable", "--user=root:pw") for etcdctl in pair)
    assert actual == reference and not actual[0]


def test_the_output_for_transactions_matches_etcd(pair: tuple[Etcdctl, Etcdctl], formats: Formats) -> None:
    for txn in TXNS:
        for form in formats:
            actual, reference = (etcdctl.prints("txn", *form, stdin=txn) for etcdctl in pair)
            assert actual == reference, txn


def test_the_output_for_watches_matches_etcd(pair: tuple[Etcdctl, Etcdctl]) -> None:
    for etcdctl in pair:
        for command_line in ("put w 1", "put w 2", "del w", "put wx last"):
            assert etcdctl.prints(*command_line.split())[0] == 0
    for flags in ([], ["--prev-kv"]):
        for form in ("simple", "json", "fields"):
            actual, reference = (
                watch_output(etcdctl, "watch", "w", "--prefix", "--rev=2", *flags, "-w", form) for etcdctl in pair
            )
            assert actual == reference


def watch_output(etcdctl: Etcdctl, *words: str) -> bytes:
    """The output of a watch, up to the last value."""
    text = b""
    with subprocess.Popen([*etcdctl.command, *words], env=etcdctl.environment, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        for line in process.stdout:
            text += line
            if b"last" in line or b"bGFzdA==" in line:
                break
        process.kill()
    return etcdctl.blank(text)
