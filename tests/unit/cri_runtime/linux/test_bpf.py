"""The seccomp assembler, checked by an independent classic BPF interpreter that follows the kernel's rules."""

import json
import re
import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.linux import bpf, seccomp_profiles
from knarr.cri_runtime.linux.bpf import ALLOW, ENOSYS, EPERM, ERRNO, KILL_PROCESS, Arg, Op, Profile, Rule
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.linux.syscalls import NUMBERS, number_of

MACHINES = ("x86_64", "aarch64")
ABIS = {"x86_64": "x86_64", "x86": "x86_64", "x32": "x86_64", "aarch64": "aarch64", "arm": "aarch64"}
"""The machine of each ABI."""


def run(program: bytes, number: int, args: tuple[int, ...] = (), arch: int = bpf.AUDIT_ARCH["x86_64"]) -> int:
    """The verdict that the kernel would give. Source: seccomp(2) and bpf's classic instruction set."""
    padded = [*args, *(0,) * (6 - len(args))]
    data = struct.pack("<iIQ6Q", number, arch, 0, *padded)
    code = list(struct.iter_unpack("<HBBI", program))
    accumulator = at = 0
    while True:
        op, yes, no, k = code[at]
        at += 1
        if op == 0x20:
            (accumulator,) = struct.unpack_from("<I", data, k)
        elif op == 0x54:
            accumulator &= k
        elif op == 0x06:
            return int(k)
        elif op == 0x05:
            at += k
        else:
            holds = {0x15: accumulator == k, 0x25: accumulator > k, 0x35: accumulator >= k}[op]
            at += yes if holds else no


def call(program: bytes, abi: str, name: str | int, *args: int) -> int:
    """The verdict for a call through an ABI, by name or number."""
    number = numbers_of(abi)[name] if isinstance(name, str) else name
    if abi == "x32":
        return run(program, number | bpf.X32_BIT, args)
    return run(program, number, args, bpf.AUDIT_ARCH[abi])


def compile_profile(*rules: dict, capabilities: tuple[str, ...] = (), **fields: object) -> bytes:
    """The program of a JSON profile for x86-64 and Linux 6.1, which allows calls by default."""
    text = json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": rules, **fields})
    return bpf.assemble(seccomp_profiles.parse_profile(text, set(capabilities), "x86_64", "6.1.0-amd64"), "x86_64")


@pytest.mark.parametrize("machine", MACHINES)
def test_the_default_profile_allows_exactly_the_listed_calls(machine: str) -> None:
    program = seccomp_profiles.default_program(frozenset(), machine)
    always = set(seccomp_profiles.ALWAYS.split())
    for name in NUMBERS:
        number = number_of(name, machine)
        if number is None or name in ("personality", "socket", "clone", "clone3", "open_tree_attr"):
            continue
        expected = ALLOW if name in always else ERRNO | EPERM
        assert run(program, number, arch=bpf.AUDIT_ARCH[machine]) == expected, name


CONTAINERD = [
    line.split("\t")
    for line in (Path(__file__).parent / "containerd-seccomp.tsv").read_text().splitlines()
    if line[0] != "#"
]


@pytest.mark.slow
@pytest.mark.parametrize("abi", ABIS)
def test_the_default_profile_allows_the_same_calls_as_containerds(abi: str) -> None:
    names = numbers_of(abi).keys() - {"personality", "socket", "clone"}
    only_arm = {"arm_fadvise64_64", "arm_sync_file_range", "breakpoint", "cacheflush", "set_tls"}
    for capability in {row[0] for row in CONTAINERD} | seccomp_profiles.BY_CAPABILITY.keys():
        program = seccomp_profiles.default_program(frozenset({capability}), ABIS[abi])
        expected = {row[1] for row in CONTAINERD if row[0] in ("always", capability)} | only_arm
        assert {name for name in names if call(program, abi, name) == ALLOW} == expected & names, capability


@pytest.mark.parametrize("abi", ABIS)
def test_unknown_calls_are_enosys_and_refused_ones_eperm(abi: str) -> None:
    program = seccomp_profiles.default_program(frozenset(), ABIS[abi])
    assert {call(program, abi, name) for name in ("open_tree_attr", 500, 999, 1 << 24)} == {ERRNO | ENOSYS}
    assert {call(program, abi, name) for name in ("kexec_load", "unshare", "io_uring_setup")} == {ERRNO | EPERM}
    assert call(program, abi, "clone", 0x10000000) == call(program, abi, "socket", 1 << 32 | 40) == ERRNO | EPERM


@pytest.mark.parametrize(("abi", "header"), [("x86", "unistd_32.h"), ("x32", "unistd_x32.h")])
@pytest.mark.needs("/usr/include/x86_64-linux-gnu/asm")
def test_32_bit_numbers_are_those_of_the_kernels_headers(abi: str, header: str) -> None:
    path = Path("/usr/include/x86_64-linux-gnu/asm", header)
    rows = re.findall(r"__NR_(\w+) (?:\(__X32_SYSCALL_BIT \+ )?(\d+)", path.read_text())
    old = {name: int(number) for name, number in rows if not 424 <= int(number) < 512 and int(number) not in (335, 336)}
    assert len(old) > 300 and old.items() <= numbers_of(abi).items()


@pytest.mark.parametrize("machine", MACHINES)
def test_two_socket_families_are_refused_regardless_of_the_upper_32_bits(machine: str) -> None:
    program = seccomp_profiles.default_program(frozenset(), machine)
    number = number_of("socket", machine) or 0
    for family in (38, 40, 1 << 32 | 38, 1 << 32 | 40):  # AF_ALG, AF_VSOCK; the kernel takes an int
        assert run(program, number, (family,), bpf.AUDIT_ARCH[machine]) == ERRNO | EPERM
    for family in (1, 2, 10, 16, 17, 37, 39, 41):
        assert run(program, number, (family,), bpf.AUDIT_ARCH[machine]) == ALLOW


@pytest.mark.parametrize("machine", MACHINES)
def test_personalities_are_those_that_containerd_allows(machine: str) -> None:
    program = seccomp_profiles.default_program(frozenset(), machine)
    number = number_of("personality", machine) or 0
    allowed = (0, 8, 0x20000, 0x20008, 0xFFFFFFFF)
    for value in (*allowed, 0x40000, 0x400000, 1, 0x20001, 1 << 32):  # ADDR_NO_RANDOMIZE, READ_IMPLIES_EXEC
        expected = ALLOW if value in allowed else ERRNO | EPERM
        assert run(program, number, (value,), bpf.AUDIT_ARCH[machine]) == expected


def test_names_of_the_default_profile_exist() -> None:
    named = " ".join(
        [seccomp_profiles.ALWAYS, seccomp_profiles.ALWAYS_32_BIT, *seccomp_profiles.BY_CAPABILITY.values()]
    ).split()
    assert set(named) <= {name for abi in ABIS for name in numbers_of(abi)}


def test_new_namespaces_need_a_capability() -> None:
    program = seccomp_profiles.default_program(frozenset(), "x86_64")
    clone, clone3, unshare = (number_of(name, "x86_64") or 0 for name in ("clone", "clone3", "unshare"))
    assert run(program, clone, (0x3D0F00,)) == ALLOW  # a thread
    assert run(program, clone, (0x10000000,)) == ERRNO | EPERM  # CLONE_NEWUSER
    assert run(program, clone3) == ERRNO | ENOSYS
    assert run(program, unshare) == ERRNO | EPERM
    admin = seccomp_profiles.default_program(frozenset({"SYS_ADMIN"}), "x86_64")
    assert run(admin, clone, (0x10000000,)) == run(admin, clone3) == run(admin, unshare) == ALLOW


@pytest.mark.parametrize(
    ("fields", "allowed"),
    [
        ({}, set()),
        ({"architectures": ["SCMP_ARCH_X86", "SCMP_ARCH_ARM"]}, {"x86"}),
        ({"archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X32"]}]}, {"x32"}),
        ({"archMap": [{"architecture": "SCMP_ARCH_AARCH64", "subArchitectures": ["SCMP_ARCH_X86"]}]}, set()),
    ],
)
def test_rules_apply_to_the_abis_of_a_profile_and_others_are_killed(fields: dict, allowed: set[str]) -> None:
    program = compile_profile({"names": ["ptrace"], "action": "SCMP_ACT_ERRNO"}, **fields)
    for abi in ABIS:
        expected = (ALLOW, ERRNO | EPERM) if abi in {"x86_64", *allowed} else (KILL_PROCESS, KILL_PROCESS)
        assert (call(program, abi, "read"), call(program, abi, "ptrace")) == expected
    assert run(program, -1) == ALLOW


def test_socketcall_and_ipc_follow_the_rules_for_their_operations() -> None:
    vsock = {"names": ["socket"], "action": "SCMP_ACT_ERRNO", "args": [{"index": 0, "op": "SCMP_CMP_EQ", "value": 40}]}
    refusals = {"names": ["connect", "shmget", "accept"], "action": "SCMP_ACT_ERRNO"}
    program = compile_profile(vsock, refusals, architectures=["SCMP_ARCH_X86"])
    assert [number for number in range(25) if call(program, "x86", "socketcall", number) != ALLOW] == [1, 3, 5]
    assert call(program, "x86", "socketcall", 1 << 32 | 3) == call(program, "x86", "ipc", 1 << 16 | 23) == ERRNO | EPERM
    assert call(program, "x86", "ipc", 21) == ALLOW
    allowed = {"names": ["bind"], "action": "SCMP_ACT_ALLOW"}
    program = compile_profile(allowed, architectures=["SCMP_ARCH_X86"], defaultAction="SCMP_ACT_ERRNO")
    assert [number for number in range(25) if call(program, "x86", "socketcall", number) == ALLOW] == [2]
    assert call(seccomp_profiles.default_program(frozenset(), "x86_64"), "x86", "socketcall", 1) == ALLOW


@pytest.mark.parametrize(
    ("conditions", "included", "excluded"),
    [
        ({"caps": ["CAP_KILL"]}, True, True),
        ({"caps": ["CAP_BPF"]}, False, False),
        ({"caps": ["CAP_KILL", "CAP_BPF"]}, False, True),
        ({"arches": ["arm64", "amd64"]}, True, True),
        ({"arches": ["x86"]}, False, False),
        ({"minKernel": "5.15"}, True, True),
        ({"minKernel": "6.1"}, True, True),
        ({"minKernel": "6.10"}, False, False),
        ({"minKernel": "4.8", "arches": ["s390"]}, False, True),
        ({}, True, False),
    ],
)
def test_includes_need_all_conditions_and_excludes_any(conditions: dict, included: bool, excluded: bool) -> None:
    program = compile_profile(
        {"names": ["read"], "action": "SCMP_ACT_LOG", "includes": conditions},
        {"names": ["write"], "action": "SCMP_ACT_LOG", "excludes": conditions},
        capabilities=("KILL",),
    )
    assert (call(program, "x86_64", "read") != ALLOW, call(program, "x86_64", "write") == ALLOW) == (included, excluded)


def test_two_tests_of_one_argument_are_alternatives() -> None:
    args = [{"index": 0, "op": "SCMP_CMP_EQ", "value": value} for value in (1, 2)]
    program = compile_profile({"names": ["read"], "action": "SCMP_ACT_ERRNO", "args": args})
    assert [call(program, "x86_64", "read", value) for value in (1, 2, 3)] == [ERRNO | EPERM, ERRNO | EPERM, ALLOW]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"names": "read"}, "names must be a list"),
        ({"name": "write"}, "both name and names"),
        ({"action": "SCMP_ACT_NOTIFY"}, "SCMP_ACT_NOTIFY is not supported"),
        ({"errnoRet": ALLOW}, "errnoRet must be"),
        ({"args": [{"index": 6, "op": "SCMP_CMP_EQ", "value": 1}]}, "index must be"),
        ({"includes": {"minKernel": "new"}}, "minKernel must"),
    ],
)
def test_an_invalid_rule_is_explained(change: dict, message: str) -> None:
    with pytest.raises(seccomp_profiles.InvalidProfile, match=message):
        compile_profile({"names": ["read"], "action": "SCMP_ACT_ERRNO", **change})


HOLDS = {
    Op.EQ: lambda a, v, w: a == v,
    Op.NE: lambda a, v, w: a != v,
    Op.LT: lambda a, v, w: a < v,
    Op.LE: lambda a, v, w: a <= v,
    Op.GT: lambda a, v, w: a > v,
    Op.GE: lambda a, v, w: a >= v,
    Op.MASKED_EQ: lambda a, v, w: a & v == w,
}
WORD = st.one_of(st.integers(0, 2**64 - 1), st.sampled_from([0, 1, 2**32 - 1, 2**32, 2**32 + 1, 2**63, 2**64 - 1]))


@given(st.sampled_from(list(Op)), WORD, WORD, WORD, st.integers(0, 5))
def test_arguments_compare_in_64_bits(op: Op, value: int, two: int, actual: int, index: int) -> None:
    rule = Rule(("read",), ALLOW, (Arg(index, op, value, two),))
    program = bpf.assemble(Profile(ERRNO | EPERM, (rule,)), "x86_64")
    args = tuple(actual if at == index else 7 for at in range(6))
    assert (run(program, 0, args) == ALLOW) == HOLDS[op](actual, value, two)


@given(st.dictionaries(st.sampled_from(sorted(NUMBERS)), st.integers(1, 4000), max_size=80))
def test_bisection_finds_every_call(actions: dict[str, int]) -> None:
    rules = tuple(Rule((name,), ERRNO | action) for name, action in actions.items())
    program = bpf.assemble(Profile(ALLOW, rules), "x86_64")
    for name in NUMBERS:
        number = number_of(name, "x86_64")
        if number is not None:
            assert run(program, number) == (ERRNO | actions[name] if name in actions else ALLOW)


def test_all_arguments_of_a_rule_must_hold_and_rules_are_alternatives() -> None:
    both = Rule(("ioctl",), ALLOW, (Arg(0, Op.EQ, 1), Arg(1, Op.GE, 10)))
    other = Rule(("ioctl",), ERRNO | 9, (Arg(2, Op.NE, 0),))
    program = bpf.assemble(Profile(ERRNO | EPERM, (both, other)), "x86_64")
    assert run(program, 16, (1, 10, 0)) == ALLOW
    assert run(program, 16, (1, 9, 0)) == ERRNO | EPERM
    assert run(program, 16, (2, 10, 5)) == ERRNO | 9


def test_oci_profiles() -> None:
    text = json.dumps(
        {
            "defaultAction": "SCMP_ACT_ERRNO",
            "defaultErrnoRet": 38,
            "architectures": ["SCMP_ARCH_X86_64"],
            "syscalls": [
                {"names": ["read", "no_such_call"], "action": "SCMP_ACT_ALLOW"},
                {
                    "names": ["write"],
                    "action": "SCMP_ACT_ERRNO",
                    "errnoRet": 5,
                    "args": [{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}],
                },
            ],
        }
    )
    program = bpf.assemble(seccomp_profiles.parse_profile(text), "x86_64")
    assert (run(program, 0), run(program, 1, (1,)), run(program, 1, (2,))) == (ALLOW, ERRNO | 5, ERRNO | 38)
    for broken in ("{", "[]", '{"defaultAction": "SCMP_ACT_NONSENSE"}', '{"defaultAction": 3}'):
        with pytest.raises(seccomp_profiles.InvalidProfile):
            seccomp_profiles.parse_profile(broken)
