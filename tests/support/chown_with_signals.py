"""A program for containers, which makes calls that cannot fail on Docker while signals arrive."""

import os
import signal
import time
from pathlib import Path

signals, failures = [], []
target = Path("/target")
target.touch()
signal.signal(signal.SIGALRM, lambda *_: signals.append(1))  # Python does not set SA_RESTART
# Each signal takes about as long as a call, so a fixed interval could keep a slow machine from making progress.
started = time.monotonic()
for _ in range(100):
    os.chown(target, 1, 0)
interval_s = max(0.0005, (time.monotonic() - started) / 100 * 4)
signal.setitimer(signal.ITIMER_REAL, interval_s, interval_s)
calls = 0
while len(signals) < 500:
    calls += 1
    try:
        os.chown(target, calls, 0)
        target.stat()
        os.setresgid(0, 0, 0)
    except OSError as err:
        failures.append(err)
signal.setitimer(signal.ITIMER_REAL, 0)
print("failures:", failures[:3])
