"""Container names. A generated name is an adjective and the surname of a notable person.

This module is pure (it does no I/O).
"""

import random
import re
from collections.abc import Collection, Mapping

from knarr.cri_runtime.engine.errors import BadRequest, Conflict

NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")

ADJECTIVES = """
able airy amber ample arctic avid balmy blithe bold brave breezy bright brisk calm candid civil clever cosy crisp
curious daring deft dapper eager earnest easy fair fearless fluent fond frank free fresh gentle glad golden grand handy
hardy hasty honest humble jolly jovial keen kind lively loyal lucid lucky mellow merry mighty mild modest neat nimble
noble patient placid plucky polite prompt proud quick quiet rapid ready robust rosy serene sharp shy silent silver smart
snug sober solid spry stable steady stoic subtle sunny swift tender tidy tranquil trusty upbeat vivid warm wary wise
witty young zesty
""".split()  # noqa: SIM905

PEOPLE = """
abel agnesi anning archimedes arendt avicenna babbage banneker bardeen bell bernoulli bhaskara bohr boole bose boyle
brahe carson carver cauchy chandra church coulomb crick curie cuvier dalton darwin descartes dijkstra dirac eratosthenes
erdos euclid euler faraday fermat fermi feynman fleming fourier franklin galileo galois gauss germain gibbs goodall
hamilton herschel hertz hilbert hopper hubble huygens hypatia joule jemison kepler khayyam kirch knuth kovalevskaya
lagrange lamarr laplace lavoisier leibniz linnaeus lister lovelace maxwell mayer meitner mendel mendeleev merian
mirzakhani montessori napier newton nightingale noether ohm pascal pasteur pauling payne planck poincare ptolemy
ramanujan ride riemann ritchie sagan salk shannon somerville tesla thales thompson torvalds turing volta wallace watt
wiles wu yalow
""".split()  # noqa: SIM905


def random_name(taken: Collection[str], rng: random.Random) -> str:
    """Generate an unused name of the form ``adjective_surname``, appending digits after a collision."""
    name = f"{rng.choice(ADJECTIVES)}_{rng.choice(PEOPLE)}"
    while name in taken:
        name += str(rng.randrange(10))
    return name


def check_name(name: str, taken: Mapping[str, str]) -> None:
    """Raise BadRequest for an invalid name, and Conflict for a name in use. ``taken`` maps names to IDs."""
    if not NAME.fullmatch(name):
        raise BadRequest(f"Invalid container name ({name}), only {NAME.pattern[:-1]} are allowed")
    if name in taken:
        raise Conflict(
            f'Conflict. The container name "/{name}" is already in use by container "{taken[name]}". '
            f"You have to remove (or rename) that container to be able to reuse that name."
        )
