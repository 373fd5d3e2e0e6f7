"""Traces errors in a container's log to mistakes in its arguments, environment or privileges.

A mistake is reported only if both the log error and the matching setting are found. This module is pure (it does no
I/O).
"""

import re
from collections.abc import Sequence
from difflib import get_close_matches

from knarr.control.insight.formatting import Finding
from knarr.control.insight.shared.files import matching
from knarr.control.insight.shared.programs import SHELL_FLAG, shell_script
from knarr.control.insight.shared.subject import Subject

REFERENCE = re.compile(r"\$(\w+|\{\w+\}|\(\w+\))")
REJECTED_VALUE = re.compile(r"invalid|error|not |no such|cannot|can.t|bad |unknown|illegal|fail", re.IGNORECASE)
UNSET = re.compile(
    r"KeyError|not (set|defined|specified|provided)|unset|undefined|missing|required|must (be|specify)", re.IGNORECASE
)
QUOTED = re.compile(r"\"[^\"\n]+\"|'[^'\n]+'")
UNICAST_ADDRESS = re.compile(r"(?<![\w.])(?!0\.|127\.)\d{1,3}(?:\.\d{1,3}){3}(?![\w.])")
LISTEN_SETTING = re.compile(r"bind|listen|(\b|APP_|HTTP_|SERVER_|RUN_)(host|addr)", re.IGNORECASE)
CAPABILITIES = {
    "CHOWN": r"chown|chgrp|ownership",
    "SETGID": r"set(res|e)?gid|(set|init) ?groups",
    "SETUID": r"set(res|e)?uid|switching to",
    "NET_BIND_SERVICE": r"bind|listen",
    "NET_RAW": r"ping|raw socket",
    "NET_ADMIN": r"iptables|RTNETLINK|SIOC|TUNSETIFF",
    "SYS_ADMIN": r"\bmount|sethostname",
}
"""For each Linux capability, a pattern for the operations that fail without the capability."""
OPTIONAL_CAPABILITIES = ("NET_ADMIN", "SYS_ADMIN")
"""The checked capabilities that containers do not get by default."""


def requested_variables(log: Sequence[str]) -> list[str]:
    """The variables that a log reports as missing."""
    return [name for line in log if UNSET.search(line) for name in re.findall(r"\b[A-Z][A-Z0-9]*_[A-Z0-9_]+\b", line)]


def _unexpanded_variable(subject: Subject, log: Sequence[str]) -> Finding | None:
    spec = subject.received()
    words = [*spec.command, *spec.args]
    has_shell = any(SHELL_FLAG.fullmatch(word) for word in words)
    texts = [variable.value for variable in spec.env]
    if not has_shell:  # a shell would expand the references in its script
        texts = [*words, *texts]
    references = [match for text in texts for match in REFERENCE.finditer(text)]
    for match in references:
        name = match[1].strip("{}()")
        if name.isdecimal():  # such as $1 in a regular expression's replacement
            continue
        if any(match[0] in line and REJECTED_VALUE.search(line) for line in log):
            rule = subject.term("Kubernetes expands only $(NAME), for variables in env", "no shell expands it")
            change = subject.term(f"write $({name}), and define {name} earlier in env", "write the value, or use sh -c")
            return f"it receives {match[0]} literally: {rule}", [subject.edit(change)]
    return None


def _joined_argument(subject: Subject, log: Sequence[str]) -> Finding | None:
    errors = [line for line in log if REJECTED_VALUE.search(line) or "unrecognized" in line]
    spec = subject.received()
    if shell_script(spec):
        return None
    for word in (*spec.command, *spec.args):
        if re.fullmatch(r"--?[\w.-]+ \S.*", word) and any(word.lstrip("-") in line for line in errors):
            step = subject.edit("make the flag and its value two items of the list")
            return f"it receives '{word}' as a single argument", [step]
    return None


def _misspelled_variable(subject: Subject, log: Sequence[str]) -> Finding | None:
    names = requested_variables(log)
    defined = subject.variables() if names else {}
    spellings = {other.upper().replace("-", "_").replace(".", "_"): other for other in sorted(defined)}
    for name in (name for name in names if name not in defined):
        for similar in get_close_matches(name, spellings, 1, 0.85):
            step = subject.edit(f"rename {spellings[similar]} to {name}")
            return f"its log asks for variable {name}, but it has {spellings[similar]}", [step]
    return None


def _missing_capability(subject: Subject, log: Sequence[str]) -> Finding | None:
    context = subject.spec.securityContext
    if context.privileged:
        return None
    added = _capability_names(context.capabilities.add)
    dropped = _capability_names(context.capabilities.drop)
    for name, pattern in CAPABILITIES.items():
        if not matching(log, "not permitted|permission denied|EPERM", rf"(?<![a-z])({pattern})"):
            continue
        user = subject.user()
        if user and name != "NET_BIND_SERVICE":
            setting = subject.term("runAsUser", "user")
            step = subject.edit(f"set {setting} to 0, or use an image that does not need root")
            return f"it needs the capability {name}, which it lacks because it runs as user {user}", [step]
        is_added = name in added or "ALL" in added
        is_dropped = name in dropped or "ALL" in dropped
        if not is_added and (is_dropped or name in OPTIONAL_CAPABILITIES):
            fields: dict[str, object] = {"securityContext": {"capabilities": {"add": sorted({*added, name})}}}
            step = subject.patch(fields, "add the capability, if the program should have it")
            setting = subject.term("its securityContext", "cap_drop" if is_dropped else "cap_add")
            verb = "drops" if is_dropped else "does not add"
            return f"it needs the capability {name}, which {setting} {verb}", [step]
    return None


def _capability_names(names: Sequence[str]) -> set[str]:
    """Normalize capability names to uppercase without the CAP_ prefix."""
    return {name.upper().removeprefix("CAP_") for name in names}


def _empty_variable(subject: Subject, log: Sequence[str]) -> Finding | None:
    for name in requested_variables(log):
        if subject.variables().get(name) == "":
            hint = subject.term("", "; Compose replaces a variable that is neither set nor in .env with nothing")
            return f"its log asks for variable {name}, which is empty", [subject.edit(f"give {name} a value{hint}")]
    return None


def _quoted_value(subject: Subject, log: Sequence[str]) -> Finding | None:
    errors = [line for line in log if REJECTED_VALUE.search(line)]
    for name, value in subject.variables().items() if errors else ():
        if value and QUOTED.fullmatch(value) and any(value in line.replace("\\", "") for line in errors):
            step = subject.edit(f"remove the quotation marks from the value of {name}")
            return f"the value of variable {name} includes its quotation marks", [step]
    return None


def _foreign_address(subject: Subject, log: Sequence[str]) -> Finding | None:
    """Report that a program is configured to listen on an IP address that the container does not have."""
    errors = " ".join(matching(log, "assign requested address|address not available|EADDRNOTAVAIL"))
    spec = subject.received()
    # connect(2) fails with the same error if it finds no local address or port to use.
    if not errors or "connect" in errors.lower():
        return None
    settings = {f"variable {variable.name}": variable.value for variable in spec.env}
    for source, text in (settings | {"its command": " ".join((*spec.command, *spec.args))}).items():
        for address in UNICAST_ADDRESS.findall(text):
            if address in errors or LISTEN_SETTING.search(f"{source} {text}"):
                step = subject.edit(f"replace {address} with 0.0.0.0")
                return f"it cannot listen on {address}, which {source} names: the container has no such address", [step]
    return None


CHECKS = (
    *(_unexpanded_variable, _joined_argument, _misspelled_variable, _empty_variable, _quoted_value),
    *(_foreign_address, _missing_capability),
)
