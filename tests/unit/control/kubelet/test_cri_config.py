"""From specs to CRI messages: environment, resources, security, DNS, mounts."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.cri_config import container_config, sandbox_config
from knarr.control.kubelet.decisions.cri_inputs import Inputs, Node
from knarr.control.kubelet.decisions.cri_mounts import subpath_of
from knarr.control.kubelet.decisions.dns import DNS, dns_config, hostname_of, parse_resolv_conf
from knarr.control.kubelet.decisions.env import ConfigError, Sources, environment, expand
from knarr.control.kubelet.decisions.state import container_of
from knarr.control.kubelet.main import own_cgroup
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

NODE = Node("n1", "192.0.2.1", "/logs", memory_bytes=8 << 30)


def inputs(**more: Any) -> Inputs:
    return Inputs(**{"environment": {}, "volumes": {}, "image_ref": "sha256:abc", **more})


def service(name: str, ip: str = "10.96.0.7", namespace: str = "default", *ports: tuple[str, int]) -> core.Service:
    obj = core.Service(metadata={"name": name, "namespace": namespace})
    obj.spec.clusterIP = ip
    for port_name, number in ports or (("", 80),):
        obj.spec.ports.add(name=port_name, port=number, protocol="TCP")
    return obj


def test_an_image_is_a_volume(pod: Any) -> None:
    mounts = [{"name": "tools", "mountPath": "/tools", "subPath": "bin"}, {"name": "data", "mountPath": "/data"}]
    web = pod({"name": "main", "image": "i", "volumeMounts": mounts})
    tools = cri.ImageSpec(image="sha256:def", user_specified_image="tools:1")
    prepared = inputs(images={"tools": tools}, volumes={"data": "/host/data"})
    actual = container_config(web, web.spec.containers[0], 0, 0.0, NODE, prepared).mounts
    assert actual[0] == cri.Mount(container_path="/tools", image=tools, image_sub_path="bin", readonly=True)
    assert (actual[1].host_path, actual[1].readonly) == ("/host/data", False)


def test_expansion() -> None:
    variables = {"A": "1", "B": b"2"}
    assert expand("$(A)-$(B)-$(C)-$$(A)-$", variables) == "1-2-$(C)-$(A)-$"


def test_environment_in_order_with_references(pod: Any) -> None:
    env = [
        {"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1m"}}},
        {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
        {"name": "BOTH", "value": "$(NAME)/$(FROM_MAP)"},
        {"name": "GONE", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "k", "optional": True}}},
    ]
    spec = {
        "name": "main",
        "image": "i",
        "env": env,
        "envFrom": [{"prefix": "FROM_", "configMapRef": {"name": "c"}}],
        "resources": {"limits": {"cpu": "1500m"}},
    }
    web = pod(spec)
    sources = Sources(
        config_maps={"c": core.ConfigMap(data={"MAP": "m"})},
        secrets={"s": core.Secret(data={"k": b"\xff"})},
        pod_ips=("10.0.0.5",),
    )
    variables = environment(web, web.spec.containers[0], sources)
    assert variables == {
        "FROM_MAP": "m", "NAME": "web", "IP": "10.0.0.5", "CPU": "1500", "KEY": b"\xff", "BOTH": "web/m",
    }  # fmt: skip


def test_service_variables(pod: Any) -> None:
    web = pod()
    services = [
        service("kubernetes", "10.96.0.1", "default", ("https", 443)),
        service("my-db", "10.96.0.7", "default", ("", 5432)),
        service("other", "10.96.0.8", "elsewhere"),
        service("headless", "None"),
    ]
    variables = environment(web, web.spec.containers[0], Sources(services=services))
    assert variables["KUBERNETES_SERVICE_HOST"] == "10.96.0.1"
    assert variables["KUBERNETES_SERVICE_PORT_HTTPS"] == "443"
    assert variables["MY_DB_PORT"] == "tcp://10.96.0.7:5432"
    assert variables["MY_DB_PORT_5432_TCP_ADDR"] == "10.96.0.7"
    assert not any(name.startswith(("OTHER", "HEADLESS")) for name in variables)
    web.spec.enableServiceLinks = False
    lean = environment(web, web.spec.containers[0], Sources(services=services))
    assert "KUBERNETES_SERVICE_HOST" in lean and "MY_DB_PORT" not in lean


def test_missing_objects_are_named(pod: Any) -> None:
    web = pod({"name": "main", "image": "i", "envFrom": [{"secretRef": {"name": "nope"}}]})
    with pytest.raises(ConfigError, match='secret "nope" not found'):
        environment(web, web.spec.containers[0], Sources())


def test_qos_classes(pod: Any) -> None:
    def of(**resources: Any) -> str:
        return qos.assigned_qos_class(pod({"name": "main", "image": "i", "resources": resources}))

    both = {"cpu": "1", "memory": "1Gi"}
    assert of() == "BestEffort"
    assert of(limits=both) == of(limits=both, requests={"cpu": "1000m"}) == "Guaranteed"
    assert of(limits=both, requests={"cpu": "500m"}) == of(requests={"cpu": "1"}) == "Burstable"


def test_resources_become_kernel_numbers(pod: Any) -> None:
    resources = {"requests": {"cpu": "250m", "memory": "1Gi"}, "limits": {"cpu": "500m", "memory": "2Gi"}}
    web = pod({"name": "main", "image": "i", "resources": resources})
    actual = qos.container_resources(web, web.spec.containers[0], 8 << 30)
    assert (actual.cpu_shares, actual.cpu_quota, actual.cpu_period) == (256, 50_000, 100_000)
    assert (actual.memory_limit_in_bytes, actual.oom_score_adj) == (2 << 30, 875)
    assert qos.cgroup_parent(web) == "/kubepods/burstable/podu1"
    assert qos.cgroup_parent(web, systemd=True) == "kubepods-burstable-podu1.slice"


def test_sidecars_and_critical_pods_are_not_killed_first(pod: Any) -> None:
    main = {"name": "main", "image": "i", "resources": {"requests": {"memory": "1Gi"}}}
    web = pod(main, init=("setup", {"name": "proxy", "image": "i", "restartPolicy": "Always"}))
    assert [qos.oom_score_adj(web, spec, 8 << 30) for spec in web.spec.initContainers] == [999, 875]
    critical = pod(priorityClassName="system-node-critical")
    assert qos.oom_score_adj(critical, critical.spec.containers[0], 8 << 30) == -997


def test_pod_cgroups_are_below_the_configured_root(pod: Any) -> None:
    web = pod()
    assert qos.cgroup_parent(web, root="/knarr_1/a-b") == "/knarr_1/a-b/kubepods/besteffort/podu1"
    assert qos.cgroup_parent(web, True, "/knarr_1/a-b") == "knarr_1-a_b-kubepods-besteffort-podu1.slice"
    assert qos.cgroup_parent(web, root="/knarr_1") in qos.cgroups_of("u1", "/knarr_1")
    assert sandbox_config(web, 0, replace(NODE, cgroup_root="/x")).linux.cgroup_parent.startswith("/x/kubepods/")


def test_an_oom_kills_the_whole_container_on_cgroup_v2(pod: Any) -> None:
    web = pod({"name": "main", "image": "i"})
    configs = [
        container_config(web, web.spec.containers[0], 0, 0.0, replace(NODE, unified_cgroups=unified), inputs())
        for unified in (True, False)
    ]
    assert [dict(config.linux.resources.unified) for config in configs] == [{"memory.oom.group": "1"}, {}]


def test_two_nodes_on_one_host_share_no_cgroup() -> None:
    one, other = own_cgroup(Path("/var/lib/one/kubelet")), own_cgroup(Path("/var/lib/other/kubelet"))
    assert one != other and "-" not in one
    assert one == own_cgroup(Path("/var/lib/one/kubelet"))


def test_sandbox(pod: Any) -> None:
    web = pod(
        {"name": "main", "image": "i", "ports": [{"containerPort": 80, "hostPort": 8080, "protocol": "UDP"}]},
        securityContext={"sysctls": [{"name": "net.core.somaxconn", "value": "9"}], "fsGroup": 5},
    )
    config = sandbox_config(web, 3, NODE)
    meta = config.metadata
    assert (meta.name, meta.namespace, meta.uid, meta.attempt) == ("web", "default", "u1", 3)
    assert config.log_directory == "/logs/default_web_u1"
    (mapping,) = config.port_mappings
    assert (mapping.protocol, mapping.container_port, mapping.host_port) == (cri.UDP, 80, 8080)
    assert dict(config.linux.sysctls) == {"net.core.somaxconn": "9"}
    assert config.linux.cgroup_parent == "/kubepods/besteffort/podu1"
    host = sandbox_config(pod(hostNetwork=True), 0, NODE)
    assert host.linux.security_context.namespace_options.network == cri.NODE
    assert host.hostname == ""


def test_pod_annotations_cannot_control_the_runtime(pod: Any) -> None:
    web = pod()
    web.metadata.annotations.update({"dev.knarr/network": "none", "dev.knarr.example/a": "b", "c": "d"})
    annotations = dict(sandbox_config(web, 0, NODE).annotations)
    assert "dev.knarr/network" not in annotations
    assert annotations["dev.knarr.example/a"] == "b" and annotations["c"] == "d"


def test_container_security_comes_from_container_then_pod_then_image(pod: Any) -> None:
    web = pod(
        {"name": "main", "image": "i", "securityContext": {"capabilities": {"drop": ["ALL"]}, "runAsUser": 7}},
        {"name": "other", "image": "i", "securityContext": {"privileged": True}},
        securityContext={"runAsUser": 5, "runAsGroup": 6, "seccompProfile": {"type": "RuntimeDefault"}},
    )
    first, second = (container_config(web, spec, 0, 0.0, NODE, inputs()) for spec in web.spec.containers)
    one = first.linux.security_context
    two = second.linux.security_context
    assert (one.run_as_user.value, one.run_as_group.value, list(one.capabilities.drop_capabilities)) == (7, 6, ["ALL"])
    assert one.seccomp.profile_type == cri.SecurityProfile.RuntimeDefault
    assert "/proc/kcore" in one.masked_paths
    assert (two.run_as_user.value, two.privileged, len(two.masked_paths)) == (5, True, 0)
    plain = pod()
    named = container_config(plain, plain.spec.containers[0], 0, 0.0, NODE, inputs(image_user="www-data"))
    assert named.linux.security_context.run_as_username == "www-data"


def test_run_as_non_root_is_verified(pod: Any) -> None:
    web = pod({"name": "main", "image": "i", "securityContext": {"runAsNonRoot": True}})
    for user, message in ((None, "will run as root"), (2**32, "invalid user id"), ("www-data", "non-numeric user")):
        with pytest.raises(ConfigError, match=message):
            container_config(web, web.spec.containers[0], 0, 0.0, NODE, inputs(image_user=user))
    container_config(web, web.spec.containers[0], 0, 0.0, NODE, inputs(image_user=1000))


def test_kubelet_state_is_recorded_in_container_annotations(pod: Any) -> None:
    web = pod()
    config = container_config(web, web.spec.containers[0], 4, 80.0, NODE, inputs(message_path="/m"))
    assert config.metadata.attempt == 4
    assert config.log_path == "main/4.log"
    assert config.annotations["knarr.dev/restart-backoff-seconds"] == "80.0"
    assert config.annotations["io.kubernetes.container.restartCount"] == "4"
    status = cri.ContainerStatus(metadata=config.metadata, annotations=config.annotations)
    assert container_of(cri.Container(), status).limits == qos.limits_of(web.spec.containers[0])
    assert config.labels["io.kubernetes.pod.uid"] == "u1"


def test_mounts(pod: Any) -> None:
    mounts = [
        {"name": "data", "mountPath": "/data", "readOnly": True},
        {"name": "data", "mountPath": "part", "subPath": "a/b"},
        {"name": "conf", "mountPath": "/conf"},
    ]
    volumes = [{"name": "data", "emptyDir": {}}, {"name": "conf", "configMap": {"name": "c"}}]
    web = pod({"name": "main", "image": "i", "volumeMounts": mounts}, volumes=volumes)
    prepared = inputs(volumes={"data": "/v", "conf": "/c"}, subpaths={1: "/held/1"})
    config = container_config(web, web.spec.containers[0], 0, 0.0, NODE, prepared)
    actual = [(mount.container_path, mount.host_path, mount.readonly) for mount in config.mounts]
    assert actual == [("/data", "/v", True), ("/part", "/held/1", False), ("/conf", "/c", True)]
    with pytest.raises(ConfigError, match="no volume conf"):
        container_config(web, web.spec.containers[0], 0, 0.0, NODE, inputs(volumes={"data": "/v"}))


def test_subpath_stays_inside_the_volume() -> None:
    assert subpath_of(core.VolumeMount(mountPath="/m", subPathExpr="logs/$(POD)"), {"POD": "web"}) == "logs/web"
    for path in ("../../etc", "/etc", "a/.."):
        with pytest.raises(ConfigError, match="stay inside the volume"):
            subpath_of(core.VolumeMount(mountPath="/m", subPath=path), {})


def test_dns_policies(pod: Any) -> None:
    node = parse_resolv_conf("# c\nnameserver 192.0.2.53\nsearch a.example b.example\noptions ndots:2\n")
    assert node == DNS(("192.0.2.53",), ("a.example", "b.example"), ("ndots:2",))
    cluster = DNS(node.servers, node.searches, node.options, ("10.96.0.10",))
    first = dns_config(pod(), cluster)
    assert list(first.servers) == ["10.96.0.10"]
    assert list(first.searches)[:2] == ["default.svc.cluster.local", "svc.cluster.local"]
    assert list(dns_config(pod(dnsPolicy="Default"), cluster).servers) == ["192.0.2.53"]
    assert list(dns_config(pod(), node).servers) == ["192.0.2.53"]
    own = pod(dnsPolicy="None", dnsConfig={"nameservers": ["1.1.1.1"], "options": [{"name": "ndots", "value": "1"}]})
    config = dns_config(own, cluster)
    assert (list(config.servers), list(config.options)) == (["1.1.1.1"], ["ndots:1"])
    fewer = pod(dnsConfig={"options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]})
    assert list(dns_config(fewer, cluster).options) == ["ndots:2", "edns0"]


def test_hostname_is_truncated_to_the_kernel_limit() -> None:
    obj = from_json({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a" * 62 + "-" + "b" * 20}})
    assert hostname_of(obj) == "a" * 62


def test_a_pod_may_use_its_fqdn_as_hostname(pod: Any) -> None:
    node = replace(NODE, dns=DNS(domain="example.org"))
    own = {"hostname": "db-0", "subdomain": "db"}
    assert sandbox_config(pod(**own), 0, node).hostname == "db-0"
    assert sandbox_config(pod(**own, setHostnameAsFQDN=True), 0, node).hostname == "db-0.db.default.svc.example.org"
    assert sandbox_config(pod(setHostnameAsFQDN=True), 0, node).hostname == "web", "without a subdomain"
    with pytest.raises(ConfigError, match="has 87 characters, but the kernel allows 64"):
        sandbox_config(pod(hostname="a" * 60, subdomain="db", setHostnameAsFQDN=True), 0, node)


def test_host_network_pods_use_the_resolver_of_the_node(pod: Any) -> None:
    local = DNS(("127.0.0.53",), ("lan",), ("trust-ad",))
    dns = DNS(("192.0.2.53",), ("lan",), (), ("10.96.0.10",), shared=local)
    inside = pod(dnsPolicy="Default")
    outside = pod(dnsPolicy="Default", hostNetwork=True)
    assert [list(dns_config(item, dns).servers) for item in (inside, outside)] == [["192.0.2.53"], ["127.0.0.53"]]
    assert list(dns_config(outside, dns).options) == ["trust-ad"]
    assert list(dns_config(pod(hostNetwork=True), dns).servers) == ["127.0.0.53"]  # ClusterFirst is for pod networks


def security_of(pod: core.Pod) -> cri.LinuxContainerSecurityContext:
    node = replace(NODE, seccomp_root="/kubelet/seccomp")
    return container_config(pod, pod.spec.containers[0], 0, 0.0, node, inputs()).linux.security_context


def test_a_local_seccomp_profile_is_in_the_kubelet_directory(pod: Any) -> None:
    web = pod(securityContext={"seccompProfile": {"type": "Localhost", "localhostProfile": "team/audit.json"}})
    assert security_of(web).seccomp.localhost_ref == "/kubelet/seccomp/team/audit.json"
    sandbox = sandbox_config(web, 0, NODE).linux.security_context
    assert sandbox.seccomp.localhost_ref == "/var/lib/kubelet/seccomp/team/audit.json"
    assert security_of(pod()).seccomp.localhost_ref == ""


def test_the_apparmor_annotation_ranks_between_the_fields_of_container_and_pod(pod: Any) -> None:
    assert not security_of(pod()).HasField("apparmor")
    web = pod(securityContext={"appArmorProfile": {"type": "Unconfined"}})
    assert security_of(web).apparmor.profile_type == cri.SecurityProfile.Unconfined
    web.metadata.annotations["container.apparmor.security.beta.kubernetes.io/main"] = "localhost/strict"
    assert security_of(web).apparmor == cri.SecurityProfile(profile_type="Localhost", localhost_ref="strict")
    web.spec.containers[0].securityContext.appArmorProfile.type = "RuntimeDefault"
    assert security_of(web).apparmor == cri.SecurityProfile(profile_type="RuntimeDefault")


def test_selinux_labels_reach_the_runtime(pod: Any) -> None:
    assert not security_of(pod(securityContext={"seLinuxOptions": {}})).HasField("selinux_options")
    web = pod(securityContext={"seLinuxOptions": {"level": "s0:c1"}})
    assert security_of(web).selinux_options.level == "s0:c1"
    assert sandbox_config(web, 0, NODE).linux.security_context.selinux_options.level == "s0:c1"
    web.spec.containers[0].securityContext.seLinuxOptions.type = "spc_t"
    assert security_of(web).selinux_options == cri.SELinuxOption(type="spc_t")


def test_a_privileged_init_container_needs_a_privileged_sandbox(pod: Any) -> None:
    web = pod(init=({"name": "setup", "image": "i", "securityContext": {"privileged": True}},))
    assert sandbox_config(web, 0, NODE).linux.security_context.privileged
