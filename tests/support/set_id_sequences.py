"""Run as root with ``python -c``: makes generated sequences of set-ID calls, and prints the IDs after each step."""

import errno
import os
import random
import sys
import threading

SEQUENCES, STEPS = 150, 8
CALLS = {f"set{ids}{kind}id": count for ids, count in {"": 1, "e": 1, "re": 2, "res": 3}.items() for kind in ("u", "g")}
WEIGHTS = {**dict.fromkeys(CALLS, 4), "fork": 3, "thread": 1, "exec": 1}


def play(seed, first):
    for step in range(first, STEPS):
        rng = random.Random(seed * STEPS + step)
        (name,), result = rng.choices([*WEIGHTS], WEIGHTS.values()), ""
        args = rng.choices((-1, 0, 0, 5, 5, 6), k=CALLS.get(name, 0))
        if name == "exec":
            os.execv(sys.executable, [sys.executable, "-Sc", sys.orig_argv[2], str(seed), str(step + 1)])
        elif name == "thread":
            threading.Thread(target=threading.Event().wait, daemon=True).start()
        elif name == "fork":
            if os.fork():
                os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
        else:
            try:
                getattr(os, name)(*args)
            except OSError as err:
                result = errno.errorcode[err.errno]
        ids = os.getresuid(), os.getresgid(), os.getuid(), os.geteuid(), os.getgid(), os.getegid()
        print(seed, name, args, result, *ids, flush=True)
    os._exit(0)


if __name__ == "__main__":
    if sys.argv[1:]:
        play(*map(int, sys.argv[1:]))
    for number in range(SEQUENCES):
        if not os.fork():
            play(number, 0)
        assert os.wait()[1] == 0
