"""Defines the faults that can be injected and their messages, for both the proxy and the test process."""

MODES = {
    "refuse": "refused the request to {write} with status 500",
    "lose": "applied the request to {write}, and dropped the response",
    "crash": "applied the request to {write}, and then killed and restarted the program",
}
"""Maps the name of each fault to its description in a report."""

PREFIX = "knarr: fault "
"""The prefix of output lines that report an injected fault. It is followed by a number, a colon and a description."""

NO_FAULT = (
    "no fault was injected, so the test has shown nothing. "
    "Check that the program uses $KUBECONFIG, and that the test waits for one of its writes"
)

GRACE_S = 5.0
"""How long a program may take to exit after SIGTERM."""
