"""The generated comparison with kube-controller-manager covers every controller."""

import inspect

from support.controller_histories.families import FAMILIES, NOT_COMPARED

from knarr.control.apiserver.options import CONTROLLERS
from knarr.control.controllers import main
from knarr.control.controllers.controller import Controller


def test_each_controller_has_a_family_or_a_reason_why_it_cannot_be_compared():
    classes = inspect.getmembers(main, inspect.isclass)
    managed = {name for name, cls in classes if issubclass(cls, Controller) and cls is not Controller}
    embedded = {*CONTROLLERS, "service-cidr"}  # the last one always runs, so the API server's options omit it
    compared = {name for family in FAMILIES for name in family.controllers.split()}
    assert compared | NOT_COMPARED.keys() == managed | embedded
    assert not compared & NOT_COMPARED.keys()
