"""The operator of orders.py for kopf, with a finalizer."""

import kopf
from orders import Official, fulfill


@kopf.on.startup()
def configure(settings, **_):
    settings.execution.default_backoff = 0.2


@kopf.on.create("orders")
def create(body, namespace, patch, **_):
    fulfill(Official(namespace), body)
    patch.status["phase"] = "Done"


@kopf.on.delete("orders")
def delete(name, **_):
    print("cleaned up", name)
