"""An operator that creates one Secret for an Order: ``orders.py CLIENT NAMESPACE``.

$BUG selects a bug that shows only under the fault of that name.
"""

import asyncio
import json
import os
import subprocess
import sys
import time
from pathlib import Path

BUG = os.environ.get("BUG")
started_here = set()


def fulfill(client, order):
    name = order["metadata"]["name"]
    if BUG == "crash" and "phase" in order.get("status", {}) and name not in started_here:
        return  # assumes that an earlier process has finished what it started
    started_here.add(name)
    client.set_phase(name, "Started")
    try:
        client.create_secret(f"{name}-{os.urandom(4).hex()}" if BUG == "lose" else name)
    except Exception as err:
        if "already exists" not in str(err) and BUG != "refuse":
            raise


class Official:
    def __init__(self, namespace):
        from kubernetes import client, config

        config.load_kube_config()
        self.namespace = namespace
        self.where = ("example.test", "v1", namespace, "orders")
        self.core = client.CoreV1Api()
        self.custom = client.CustomObjectsApi()

    def orders(self):
        return self.custom.list_namespaced_custom_object(*self.where)["items"]

    def set_phase(self, name, phase):
        self.custom.patch_namespaced_custom_object_status(*self.where, name, {"status": {"phase": phase}})

    def create_secret(self, name):
        self.core.create_namespaced_secret(self.namespace, {"metadata": {"name": name}})


class Knarr:
    def __init__(self, namespace):
        from knarr import Client
        from knarr.control.api import kinds

        self.namespace = namespace
        self.run = asyncio.Runner().run
        self.client = self.run(self.connect(Client))
        self.order = kinds.by_name("orders").message
        self.secret = kinds.by_name("secrets").message

    async def connect(self, client_class):
        client = client_class.from_config(Path(os.environ["KUBECONFIG"]))
        await client.learn("orders")
        return client

    def orders(self):
        from knarr.control.api.codec import to_json

        return map(to_json, self.run(self.client.list(self.order, self.namespace)).items)

    def set_phase(self, name, phase):
        self.run(
            self.client.patch(self.order, name, {"status": {"phase": phase}}, self.namespace, subresource="status")
        )

    def create_secret(self, name):
        self.run(self.client.create(self.secret(metadata={"name": name, "namespace": self.namespace})))


class Kubectl:
    """Uses client-go, which sends the Secret as protobuf."""

    def __init__(self, namespace):
        self.namespace = namespace

    def run(self, *words):
        result = subprocess.run(["kubectl", "-n", self.namespace, *words], capture_output=True, text=True)
        if result.returncode:
            raise RuntimeError(result.stderr)
        return result.stdout

    def orders(self):
        return json.loads(self.run("get", "orders", "-o", "json"))["items"]

    def set_phase(self, name, phase):
        self.run(
            "patch",
            "order",
            name,
            "--subresource=status",
            "--type=merge",
            "-p",
            json.dumps({"status": {"phase": phase}}),
        )

    def create_secret(self, name):
        self.run("create", "secret", "generic", name)


def main(client):
    while True:
        for order in client.orders():
            try:
                if order.get("status", {}).get("phase") != "Done":
                    fulfill(client, order)
                    client.set_phase(order["metadata"]["name"], "Done")
            except Exception as err:
                print("retrying:", err)
        time.sleep(0.2)


if __name__ == "__main__":
    main({"official": Official, "knarr": Knarr, "kubectl": Kubectl}[sys.argv[1]](sys.argv[2]))
