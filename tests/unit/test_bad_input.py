"""No input makes a parser crash or hang.

``KNARR_TEST_BAD_INPUT=SEED:SECONDS`` sets the seed, and about how long each parser is tried.
"""

import copy
import os
import random
import signal
import traceback

import pytest
from support.bad_input.damage import damage
from support.bad_input.parsers import PARSERS

SEED, _, SECONDS = os.environ.get("KNARR_TEST_BAD_INPUT", "0:0.4").partition(":")
HANG_S = 10
"""The CPU time after which one input counts as a hang. Other programs' load does not add to it."""


class Hang(BaseException):
    pass


def interrupt(*_):
    raise Hang


@pytest.fixture
def cpu_timer():
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0), "an earlier test has left the CPU timer running"
    previous = signal.signal(signal.SIGVTALRM, interrupt)
    yield lambda: signal.setitimer(signal.ITIMER_VIRTUAL, HANG_S)
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    signal.signal(signal.SIGVTALRM, previous)


@pytest.mark.parametrize("name", PARSERS)
def test_damaged_input_is_accepted_or_gets_the_documented_error(name, cpu_timer):
    parser = PARSERS[name]
    for example in parser.examples:
        parser.parse(copy.deepcopy(example))
    rng = random.Random(f"{name} {SEED}")
    crashes = {}
    for _ in range(int(float(SECONDS) * 10_000 / parser.cost)):
        value = damage(rng, rng.choice(parser.examples))
        cpu_timer()
        try:
            parser.parse(copy.deepcopy(value))
        except parser.errors:
            pass
        except (Exception, Hang) as err:
            frame = [frame for frame in traceback.extract_tb(err.__traceback__) if frame.name != "interrupt"][-1]
            place = f"{type(err).__name__} at {frame.filename}:{frame.lineno}"
            crashes[place] = min(ascii(value), crashes.get(place, ascii(value)), key=len)
    assert not crashes, "\n".join(f"{place}: {value}" for place, value in crashes.items())
