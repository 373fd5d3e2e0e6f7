"""Compiles rules about system calls to the classic BPF program that seccomp runs.

The kernel runs the program before each system call of a container. The input is ``struct seccomp_data``: the call's
number, the architecture and six arguments. The result decides about the call: allow it, fail it with an errno, kill.
The machine has one register of 32 bits. LD loads a word of the input into it, AND masks it, jumps compare it with a
constant and skip instructions, and RET ends the program.

Layout: one section per ABI of the profile, such as x86_64, x86 and x32; a call through any other ABI kills the process.
A section is a binary search for the call's number, then per call a result or the tests of its arguments. So a call
costs about eight comparisons, however many rules there are.
Source: seccomp(2), ``struct seccomp_data``; linux/bpf_common.h.
"""

import struct
from dataclasses import dataclass, replace
from enum import Enum

from knarr.cri_runtime.linux.syscalls32 import FIRST_SPECIAL, IPC, SOCKETCALL, numbers_of, parse_numbers

KILL_PROCESS = 0x80000000
KILL_THREAD = 0x00000000
TRAP = 0x00030000
ERRNO = 0x00050000
USER_NOTIF = 0x7FC00000
TRACE = 0x7FF00000
LOG = 0x7FFC0000
ALLOW = 0x7FFF0000

EPERM = 1
ENOSYS = 38

AUDIT_ARCH = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7, "x86": 0x40000003, "arm": 0x40000028}
COMPAT_ABIS = {"x86_64": ("x86", "x32"), "aarch64": ("arm",)}
"""The 32-bit ABIs that each 64-bit architecture also supports."""
WORD = 0xFFFFFFFF
X32_BIT = 0x40000000

# Opcodes: BPF_LD|W|ABS, BPF_JMP|{JA,JEQ,JGT,JGE,JSET}|K, BPF_ALU|AND|K, BPF_RET|K
_LD, _JA, _JEQ, _JGT, _JGE, _AND, _RET = 0x20, 0x05, 0x15, 0x25, 0x35, 0x54, 0x06
# Offsets in struct seccomp_data.
_NR, _ARCH, _ARGS = 0, 4, 16


class Op(Enum):
    """A comparison operator for system call arguments, named as in the OCI runtime specification."""

    NE = "SCMP_CMP_NE"
    LT = "SCMP_CMP_LT"
    LE = "SCMP_CMP_LE"
    EQ = "SCMP_CMP_EQ"
    GE = "SCMP_CMP_GE"
    GT = "SCMP_CMP_GT"
    MASKED_EQ = "SCMP_CMP_MASKED_EQ"


@dataclass(frozen=True)
class Arg:
    """A condition on one system call argument. MASKED_EQ tests whether ``arg & value == value_two``."""

    index: int
    op: Op
    value: int
    value_two: int = 0


@dataclass(frozen=True)
class Rule:
    """A seccomp rule, which applies an action to the named system calls if all argument conditions hold."""

    names: tuple[str, ...]
    action: int = ALLOW
    args: tuple[Arg, ...] = ()


@dataclass(frozen=True)
class Profile:
    """A seccomp profile, consisting of rules and a default action."""

    default_action: int
    rules: tuple[Rule, ...] = ()
    abis: tuple[str, ...] = ()
    """The 32-bit ABIs that programs may use. The rules apply to them, too."""


Instruction = tuple[int, int, int, int]
"""A classic BPF instruction, as (opcode, jump offset if true, jump offset if false, operand)."""


def assemble(profile: Profile, machine: str) -> bytes:
    """Compile a seccomp profile to an array of ``struct sock_filter``, for "x86_64" or "aarch64".

    Unknown system call names are skipped. Rules with argument conditions are tried first, in order. Raises ValueError
    if the program exceeds the kernel's limit of 4096 instructions.
    """
    program = _sections(profile, machine)
    if len(program) > 4096:
        raise ValueError(f"the seccomp profile needs {len(program)} instructions; the kernel allows 4096")
    return b"".join(struct.pack("<HBBI", *instruction) for instruction in program)


def _sections(profile: Profile, machine: str) -> list[Instruction]:
    """Return the complete BPF program, with one section for each ABI."""
    kill: _Body = ((_RET, 0, 0, KILL_PROCESS),)
    abis = [machine, *(abi for abi in COMPAT_ABIS[machine] if abi in profile.abis)]
    ranges = {abi: _ranges(profile, abi) for abi in abis}
    # x32 calls have the architecture value of x86_64, and are marked by a bit in the call number.
    if machine == "x86_64":
        x32 = [(X32_BIT + first, body) for first, body in ranges.pop("x32", [(0, kill)])]
        # A tracer skips a call by setting its number to -1, which is not a call of x32.
        ranges[machine] += [*x32, (2 * X32_BIT, ranges[machine][-1][1])]
    program = [(_LD, 0, 0, _ARCH)]
    for abi, numbers in ranges.items():
        section = [(_LD, 0, 0, _NR), *_bisect(numbers)]
        program += [(_JEQ, 1, 0, AUDIT_ARCH[abi]), (_JA, 0, 0, len(section)), *section]
    return [*program, *kill]


_Body = tuple[Instruction, ...]


def _ranges(profile: Profile, abi: str) -> list[tuple[int, _Body]]:
    """Group consecutive system call numbers that are handled alike, as ``(first number, instructions)``.

    If the profile denies by default, calls that are unknown or newer than the profile fail with ENOSYS, as in runc.
    This makes C libraries fall back to older calls.
    """
    numbers = numbers_of(abi)
    rules = _rules_by_name(profile, abi)
    default = profile.default_action
    is_permissive = default in (ALLOW, LOG) or default & ~0xFFFF == TRACE
    refused: _Body = ((_RET, 0, 0, default),)
    unknown: _Body = refused if is_permissive else ((_RET, 0, 0, ERRNO | ENOSYS),)
    newest = max((numbers[name] for name in rules if numbers[name] < FIRST_SPECIAL), default=FIRST_SPECIAL)
    bodies = {number: refused for number in numbers.values() if not newest < number < FIRST_SPECIAL}
    bodies |= {numbers[name]: _body(named, default, abi in COMPAT_ABIS) for name, named in rules.items()}
    ranges: list[tuple[int, _Body]] = []
    for number in sorted({0, *bodies, *(number + 1 for number in bodies)}):
        body = bodies.get(number, unknown)
        if not ranges or body != ranges[-1][1]:
            ranges.append((number, body))
    return ranges


def _rules_by_name(profile: Profile, abi: str) -> dict[str, list[Rule]]:
    """Group a profile's rules by system call name, for the calls that exist in an ABI."""
    rules: dict[str, list[Rule]] = {}
    for rule in profile.rules:
        for name in rule.names:
            rules.setdefault(name, []).append(rule)
    if abi == "x86":
        for name, operations, mask in (("socketcall", SOCKETCALL, WORD), ("ipc", IPC, 0xFFFF)):
            if derived := _multiplexer_rules(rules, name, parse_numbers(operations), mask):
                rules[name] = derived + rules.get(name, [])
    return {name: named for name, named in rules.items() if name in numbers_of(abi)}


def _multiplexer_rules(
    rules: dict[str, list[Rule]], multiplexer: str, operations: dict[str, int], mask: int
) -> list[Rule]:
    """Derive rules for socketcall(2) or ipc(2) from the rules for the calls that they multiplex.

    A filter cannot see the arguments of a multiplexed call. Conditional denials therefore become unconditional, and
    conditional permissions are dropped, unless the profile has a rule for the multiplexer itself.
    """
    own = rules.get(multiplexer, [])
    derived = []
    for name, number in operations.items():
        plain = [rule for rule in rules.get(name, ()) if not rule.args]
        refusals = [rule for rule in rules.get(name, ()) if rule.args and rule.action not in (ALLOW, LOG)]
        deciding = [rule for rule in plain[:1] if rule.action != ALLOW] if own else [*refusals, *plain][:1]
        derived += [replace(rule, args=(Arg(0, Op.MASKED_EQ, mask, number),)) for rule in deciding]
    return derived


def _body(rules: list[Rule], default_action: int, is_64_bit: bool) -> _Body:
    program: list[Instruction] = []
    for rule in rules:
        if rule.args:
            program += _conjunction(rule, is_64_bit)
    plain = [rule.action for rule in rules if not rule.args]
    return (*program, (_RET, 0, 0, plain[0] if plain else default_action))


def _conjunction(rule: Rule, is_64_bit: bool) -> list[Instruction]:
    """Compile a rule with argument conditions. If any condition fails, execution continues after the rule."""
    tail: list[Instruction] = [(_RET, 0, 0, rule.action)]
    for arg in reversed(rule.args):
        high, low = _test(arg)
        # A 32-bit call ignores the upper half of a register, which a 64-bit process can fill with anything.
        tail = _resolve(high + low if is_64_bit else low, len(tail)) + tail
    return tail


_PASS = -1
_FAIL = -2


def _test(arg: Arg) -> tuple[list[Instruction], list[Instruction]]:
    """Return the instructions that test the upper and the lower 32 bits of an argument.

    Jump targets are left symbolic.
    """
    low, high = arg.value & WORD, arg.value >> 32
    load_high, load_low = (_LD, 0, 0, _ARGS + 8 * arg.index + 4), (_LD, 0, 0, _ARGS + 8 * arg.index)
    if arg.op is Op.MASKED_EQ:
        low_two, high_two = arg.value_two & WORD, arg.value_two >> 32
        upper = [load_high, (_AND, 0, 0, high), (_JEQ, 0, _FAIL, high_two)]
        return upper, [load_low, (_AND, 0, 0, low), (_JEQ, _PASS, _FAIL, low_two)]
    if arg.op in (Op.EQ, Op.NE):
        yes, no = (_PASS, _FAIL) if arg.op is Op.EQ else (_FAIL, _PASS)
        return [load_high, (_JEQ, 0, no, high)], [load_low, (_JEQ, yes, no, low)]
    yes, no = (_PASS, _FAIL) if arg.op in (Op.GT, Op.GE) else (_FAIL, _PASS)
    compare = _JGT if arg.op in (Op.GT, Op.LE) else _JGE
    return [load_high, (_JGT, yes, 0, high), (_JEQ, 0, no, high)], [load_low, (compare, yes, no, low)]


def _resolve(test: list[tuple[int, int, int, int]], trailing: int) -> list[Instruction]:
    """Replace symbolic jump targets with offsets. A failed test also skips the next ``trailing`` instructions."""
    resolved: list[Instruction] = []
    for index, (code, yes, no, k) in enumerate(test):
        left = len(test) - index - 1
        distance = {_PASS: left, _FAIL: left + trailing}
        resolved.append((code, distance.get(yes, yes), distance.get(no, no), k))
    return resolved


def _bisect(ranges: list[tuple[int, _Body]]) -> list[Instruction]:
    """Generate a binary search over system call numbers, which takes about 8 comparisons instead of up to 150."""
    if len(ranges) == 1:
        return list(ranges[0][1])
    middle = len(ranges) // 2
    below = _bisect(ranges[:middle])
    above = _bisect(ranges[middle:])
    start = ranges[middle][0]
    if len(below) < 256:
        return [(_JGE, len(below), 0, start), *below, *above]
    # A conditional jump can skip 255 instructions; JA can skip more.
    return [(_JGE, 0, 1, start), (_JA, 0, 0, len(below)), *below, *above]
