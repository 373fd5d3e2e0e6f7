"""The faults and their messages, which the proxy's process and the test's process share."""

MODES = {
    "refuse": "refused the request to {write} with status 500",
    "lose": "applied the request to {write}, and dropped the response",
    "crash": "applied the request to {write}, and then killed and restarted the program",
}
"""Maps the name of each fault to its description in a report."""

PREFIX = "knarr: fault "
"""Marks the lines that report a fault among the program's output. A number, a colon and a description follow."""

NO_FAULT = (
    "no fault was injected, so the test has shown nothing. "
    "Check that the program uses $KUBECONFIG, and that the test waits for one of its writes"
)

GRACE_S = 5.0
"""How long a program may take to exit after SIGTERM."""
