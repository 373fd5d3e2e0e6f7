"""Snapshots of test clusters: their metadata, their images, and how objects are adapted to a copy."""

import json
from ipaddress import ip_address, ip_network
from pathlib import Path
from random import Random
from typing import Any

import pytest

from knarr.control.api.codec import from_envelope, from_json, to_envelope, to_json
from knarr.control.api.kinds import by_name
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_MANIFEST, Descriptor
from knarr.cri_runtime.images.storage import catalog
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.images import share_images
from knarr.ctl.local.state.ranges import NETWORKS
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.ctl.testkit.snapshots.metadata import FORMAT, Snapshot, check_destination, write_metadata
from knarr.ctl.testkit.snapshots.objects import Adaptation, move_ports


def network(number: int) -> Settings:
    return Settings("a", "", network=number)


def adapt(plural: str, **fields: Any) -> Any:
    kind = by_name(plural)
    value = to_envelope(from_json(fields, kind.message))
    edited = Adaptation(network(0), network(2), {30001: 31001})(f"{kind.registry_prefix}x".encode(), value)
    return edited and to_json(from_envelope(edited[1]))


@pytest.mark.parametrize("seed", range(20))
def test_addresses_stay_distinct_and_move_to_the_ranges_of_the_copy(seed: int) -> None:
    random = Random(seed)
    old, new = (network(random.randrange(NETWORKS)) for _ in range(2))
    there = Adaptation(old, new, {})
    back = Adaptation(new, old, {})
    for before, after in zip(map(ip_network, old.ranges), map(ip_network, new.ranges), strict=True):
        address = str(before[random.randrange(before.num_addresses)])
        assert ip_address(there.translate(address)) in after
        assert back.translate(there.translate(address)) == address
    assert (there.translate(old.kubernetes), there.translate(old.pod_cidr)) == (new.kubernetes, new.pod_cidr)
    assert [there.translate(text) for text in ("None", "192.0.2.1", "fd00::1")] == ["None", "192.0.2.1", "fd00::1"]
    used = random.sample(range(30000, 32768), random.choice([3, 2000]))
    ports = move_ports(used, random)
    assert len({ports.get(port, port) for port in used}) == len(used) and not set(ports.values()) & set(used)


@pytest.mark.parametrize(("owned", "port"), [("f:port", 31001), ("f:nodePort", 30001)])
def test_a_node_port_stays_only_if_a_manifest_has_set_it(owned: str, port: int) -> None:
    metadata = {"managedFields": [{"fieldsV1": {"f:spec": {"f:ports": {'k:{"port":80}': {owned: {}}}}}}]}
    spec = adapt("services", metadata=metadata, spec={"clusterIP": "10.96.3.4", "ports": [{"nodePort": 30001}]})["spec"]
    assert (spec["clusterIP"], spec["ports"][0]["nodePort"]) == ("10.102.3.4", port)


def test_nothing_describes_the_processes_of_the_original() -> None:
    status = {"podIP": "10.244.0.2", "conditions": [{"type": "Ready", "status": "True"}]}
    assert adapt("pods", status={**status, "phase": "Running"})["status"] == {"phase": "Pending"}
    assert adapt("pods", status={"phase": "Succeeded"})["status"] == {"phase": "Succeeded"}
    assert not adapt("deployments", status={"replicas": 1, "readyReplicas": 1})["status"].get("readyReplicas")
    assert not adapt("daemonsets", status={"numberReady": 1})["status"].get("numberReady")
    assert adapt("leases", spec={"holderIdentity": "operator"}) is None
    assert not adapt("endpointslices", endpoints=[{"targetRef": {"kind": "Pod"}}]).get("endpoints")
    assert adapt("endpointslices", endpoints=[{"addresses": ["192.0.2.1"]}])["endpoints"]


def test_the_images_of_a_snapshot_are_added_to_the_users(tmp_path: Path) -> None:
    for directory, names in (("user", ["base", "app"]), ("snapshot", ["app", "db"])):
        store = tmp_path / directory / "cri/images"
        table = catalog.Table()
        (store / "blobs/sha256").mkdir(parents=True)
        for name in names:
            digest = Digest("sha256:" + f"{directory}-{name}".encode().hex().ljust(64, "0"))
            (store / "blobs/sha256" / digest.hex).write_text(directory)
            manifest = Descriptor(OCI_MANIFEST, digest, 1)
            table = table.with_image(digest, manifest, {name: manifest})
        catalog.save(store / "catalog.json", table)
        share_images(tmp_path / directory, tmp_path / "copy")
    store = tmp_path / "copy/cri/images"
    names = catalog.load(store / "catalog.json").names
    origins = {name: (store / "blobs/sha256" / row.image_id.hex).read_text() for name, row in names.items()}
    assert origins == {"base": "user", "app": "snapshot", "db": "snapshot"}


@pytest.mark.parametrize(
    ("changes", "arguments", "why"),
    [
        ({"format": FORMAT + 1, "nodes": None}, {}, f"has format {FORMAT + 1}.*upgrade knarr"),
        ({"nodes": "two"}, {}, "snapshot.json is damaged"),
        ({"files": {"backup.tar": 1}}, {}, "snapshot.json is damaged"),
        ({"ready": [1]}, {}, "snapshot.json is damaged"),
        ({"nodes": 3}, {"nodes": 2}, "has 3 nodes"),
        ({"containers": True}, {"containers": False}, "is of a cluster with containers"),
    ],
)
def test_a_snapshot_that_does_not_fit_is_refused(tmp_path: Path, changes: Any, arguments: Any, why: str) -> None:
    with pytest.raises(CtlError, match="there is no snapshot in"):
        TemporaryCluster(snapshot=tmp_path)
    write_metadata(tmp_path, Snapshot(containers=False, nodes=2))
    file = tmp_path / "snapshot.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"later": 1}))
    cluster = TemporaryCluster(snapshot=tmp_path)
    assert (cluster.nodes, cluster.containers) == (2, False)
    file.write_text(json.dumps(json.loads(file.read_text()) | changes))
    with pytest.raises(CtlError, match=why):
        TemporaryCluster(snapshot=tmp_path, **arguments)


def test_saving_replaces_nothing_but_a_snapshot(tmp_path: Path) -> None:
    check_destination(tmp_path)
    write_metadata(tmp_path, Snapshot(containers=False, nodes=1))
    check_destination(tmp_path)
    (tmp_path / "notes").touch()
    for path in (tmp_path, tmp_path / "notes", tmp_path / "snapshot.json"):
        with pytest.raises(CtlError, match="is not just a snapshot"):
            check_destination(path)
