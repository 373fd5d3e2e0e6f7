"""Classifies single lines of a log, by the conventions of common languages and logging libraries.

Logs are untrusted, so lines are truncated before they are searched. This module is pure (it does no I/O).
"""

import json
import re
from enum import IntEnum

SCANNED_MAX = 1000
"""How many characters of a line are searched."""
RECORD_MAX = 16_000
"""The length of the longest JSON record that is parsed. A record may contain a whole stack trace."""


class Rank(IntEnum):
    """How well a line explains a failure, from worst to best."""

    DETAIL = 0
    """A stack frame, a hint or another addition to an earlier line."""
    ROUTINE = 1
    """A message of low severity, or an entry of an access log."""
    PLAIN = 2
    CONSEQUENCE = 3
    """A message that says that the program is giving up, but does not say why."""
    COMPLAINT = 4
    """A message that sounds like a failure, but that a healthy program may print too."""
    ERROR = 5


_LOW_LEVELS = "trace|debug|dbg|info|inf|information|notice|note|system"
_WARNING_LEVELS = "warn|warning|wrn|log"  # PostgreSQL reports some causes at the level LOG
_ERROR_LEVELS = "error|err|severe|crit|critical|alert|emerg|fatal|ftl|panic"
_LEVELS = f"{_LOW_LEVELS}|{_WARNING_LEVELS}|{_ERROR_LEVELS}"
_LEVEL = re.compile(
    rf"(?<![\w=/-])({_LEVELS.upper()})(?![\w=/.-]| (?:is|must|setting|variable) )"
    rf"|(?i:(?:^|^npm |^\S+: |\[|\[\w+:|\blevel=\"?|\d:\d\d\S{{0,20}} +)({_LEVELS})(?=[]:\" ]))"
    r"|^([IWEF])\d{4} |\d ([DINWEC]) \| "  # klog and etcd
)
_LETTERS = {"d": "debug", "i": "info", "n": "notice", "w": "warn", "e": "error", "c": "crit", "f": "fatal"}
_NUMBERS = {"10": "trace", "20": "debug", "30": "info", "40": "warn", "50": "error", "60": "fatal"}
"""Maps the numeric log levels of the Node.js libraries pino and Bunyan to their names."""

_EXCEPTION = re.compile(
    r"(?:^|: |\] |\" )(?:[\w$]+[.\\])*(?:[A-Z]\w*)?(?:Error|Exception)(?: \[\w+])?(?::|$)"
    r"|^(?:[a-z_]\w*\.)+[A-Z]\w+: "  # a qualified class with any name, as in Python
    r"|\((?:[\w:]*Error|[A-Z]\w*::[\w:]+)\)$"  # Ruby
    r"|^Caused by: | panicked at |^ +what\(\): |^\S+ aborted!$"
    r"|^Description:$"  # Spring Boot's analysis of a failed start
)
_NESTED_EXCEPTION = re.compile(r" +(?:\| |\[cause]: )?(?:[\w.]*(?:Error|Exception)|what\(\)): [^'\"[]")
_DETAIL = re.compile(
    r"^(?!  [A-Z][a-z]* [a-z]+ )\s"  # indented lines, except the sentences that console libraries indent
    r"|^\W*$|^#\d+ |^\d+: 0x|^Stack trace:|^stack backtrace:|^-+ .* -+$|Traceback \(most recent"
    r"|^goroutine \d|^created by |^runtime stack:|^\[signal |^[\w./*()[\]-]+\(.*\)$|^\.\.\.\d"  # Go
    r"|^\S+:\d+:in [`'][^']*'$|^Tasks: TOP"  # Ruby
    r"|^Node\.js v\d|^Require stack:|^Emitted '|^npm (?:error|ERR!)(?:$|  | (?:code|errno|syscall|path|To see) )"
    r"|complete log of this run|This is related to npm|^npm \S+ \w+$"
    r"|^\(.*\)$|^\[(?:SQL|parameters): |\b(?:DETAIL|HINT|CONTEXT|STATEMENT):  |^(?:\S+: )?(?:note|hint|detail): "
    r"|^[Uu]sage\b|^(?i:try|see|run|use) .*--help|^Did you mean|[Tt]he above exception(?:,| was)"
)
_SERVED_REQUEST = re.compile(r"\b(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) /\S*(?: HTTP/[\d.]+)?\"? [1-4]\d\d\b")
_HARMLESS = re.compile(
    r"TLS handshake error.*(?:EOF|reset)"  # port checks cause these in Go servers
    r"|(?:open\(\) \S+ failed|is not found) \(2: .*, client: "  # nginx logs each 404 as an error
    r"|the database system is starting up|due to administrator command"
)
_NOT_A_MESSAGE = re.compile(
    r"(?<!\S)[/-]\S+|\b(?:0|no|without|on) (?:error|exception|fail)\w*"
    r"|\b(?:err|exception|fail)\w*['\"]? ?[=:] ?(?:0|null|none|<?nil|false|\"\")(?![\w.])"
    r"|\b(?:error|exception|panic) (?:log|page|handler|reporting|tracking|rate|recovery)s?\b",
    re.IGNORECASE,
)
"""Matches paths, flags and phrases that contain a word such as "error", but do not report one."""
_CONSEQUENCE = re.compile(
    r"(?:failed with )?exit(?:ed)?(?: with)? (?:code|status):? \d+\W*$"
    r"|(?:\bfailed\b[^:]{0,40}|^|[]:] +)(?:aborting|exiting|shutting down(?:: \w+)?)\W*$"
    r"|(?:startup|test|run|command|script \S+) failed(?: with error)?\W*$|failed to (?:boot|load|start)\W*\d*\W*$"
    r"|still could not|contains errors$|BEGIN failed|compilation failed|app crashed|shutting down due to.*"
    r"|error\(s\) found in|check (?:the |server )?logs|is unusable\. You can|can't connect to \("
    r"|fatal (?:exception has occurred|errors found)|could not create the java|^make\S* \*\*\* \[|^npm \S+ command ",
    re.IGNORECASE,
)
_ERROR = re.compile(
    r"(?<![\w./=-])(?:error|exception|fatal|panic|errno|refused|timed out)(?![\w/-]|\.\w)|: (?:command )?not found$"
    r"|failure in name resolution|no address associated|unknown host|host not found|NXDOMAIN|EAI_AGAIN"
    r"|segmentation fault|bad address|no such host|not known$|(?:n.t|not|to) resolve|\bE(?:NOTFOUND|CONNREFUSED)\b",
    re.IGNORECASE,
)
_COMPLAINT = re.compile(
    r"\b(?:fail(?:ed|ure)|cannot|can.t|could(?: no|n.)t|unable|denied|invalid|missing|required|no such|no space|bad"
    r"|un(?:known|defined|bound|expected|supported|resolved|recogni[sz]ed)|already in use|out of memory|read-only"
    r"|not (?:found|set|defined|permitted|allowed|exist|specified)|must be set)\b",
    re.IGNORECASE,
)


def clean(line: str) -> str:
    """Truncate a line, and remove its colors and control characters."""
    line = re.sub(r"\x1b\[[0-9;]*m", "", line[:SCANNED_MAX])
    if not line.isprintable():
        line = "".join(char if char.isprintable() else " " for char in line)
    return line.rstrip()


def classify(line: str) -> tuple[Rank, str]:
    """Return the rank of a line, and its printable text. A JSON record is reduced to its message and its error."""
    level, text = _read_record(line) or _read_text(line)
    return _rank(_LETTERS.get(level) or _NUMBERS.get(level, level), text), text


def _rank(level: str, text: str) -> Rank:
    if _NESTED_EXCEPTION.match(text):
        return Rank.ERROR
    if _DETAIL.search(text):
        return Rank.DETAIL
    if re.fullmatch(_LOW_LEVELS, level) or _HARMLESS.search(text) or (not level and _SERVED_REQUEST.search(text)):
        return Rank.ROUTINE
    message = _NOT_A_MESSAGE.sub("", text)
    remainder, is_consequence = _CONSEQUENCE.subn("", text)
    if is_consequence and not _COMPLAINT.search(remainder):
        return Rank.CONSEQUENCE
    is_error = _EXCEPTION.search(message) or _ERROR.search(message)
    if re.fullmatch(_WARNING_LEVELS, level):
        return Rank.COMPLAINT if is_error or _COMPLAINT.search(message) else Rank.ROUTINE
    if is_error or re.fullmatch(_ERROR_LEVELS, level):
        return Rank.ERROR
    return Rank.COMPLAINT if _COMPLAINT.search(message) else Rank.PLAIN


def _read_text(line: str) -> tuple[str, str]:
    """Return the first severity level in a line ("" if there is none), and the printable line."""
    text = clean(line)
    match = _LEVEL.search(text)
    if match is None:
        return "", text
    start, end = match.span(match.lastindex or 0)
    is_in_message = _NOT_A_MESSAGE.match(text, start) or _EXCEPTION.search(text[:start])
    return "" if is_in_message else text[start:end].lower(), text


def _read_record(line: str) -> tuple[str, str] | None:
    """Return the severity level and the message of a JSON record, or None if the line is something else."""
    if not line.startswith("{"):
        return None
    try:
        record = json.loads(line[:RECORD_MAX])
    except ValueError, RecursionError:
        return None
    level = _field(record, "level_name", "levelname", "level", "severity", "log.level", "LogLevel", "@level", "s")
    message = _field(record, "msg", "message", "Message", "@message", "event")
    error = _field(record.get("attr", record), "error", "err", "exception")  # MongoDB has its fields in attr
    error = _field(error, "message", "errmsg") or error
    text = ": ".join(dict.fromkeys(str(part) for part in (message, error) if part))
    return str(level).lower(), clean(text if level and message else line).strip()


def _field(record: object, *names: str) -> object:
    """Return the first of these fields that has a value, or an empty string."""
    return next((record[name] for name in names if isinstance(record, dict) and record.get(name)), "")
