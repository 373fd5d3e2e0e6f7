"""Generates kind configurations, pods and containers that use the host's paths. Pure."""

PROPAGATIONS = ("None", "HostToContainer", "Bidirectional", "Bidirectional")
SLEEP = "exec busybox sleep 3600"
DRIVER = "if busybox mkdir /scratch/bound; then busybox mount -o rbind {} /scratch/bound; fi"
"""What a storage driver does: it binds a tree of the host below a directory of the node, and never unmounts it."""


def kind_config(rng, data):
    mounts = [
        {"hostPath": data, "containerPath": "/given"},
        {
            "hostPath": data,
            "containerPath": "/mnt/other",
            "propagation": rng.choice(PROPAGATIONS),
            "readOnly": rng.random() < 0.3,
        },
    ]
    ports = [{"containerPort": 8000, "hostPort": 8080}]
    nodes = [{"role": "control-plane", "extraMounts": mounts, "extraPortMappings": ports}]
    if rng.random() < 0.3:
        nodes.append({"role": "worker", "extraMounts": mounts})
    return {"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4", "nodes": nodes}


def pod(rng, name, data, is_kind):
    """A privileged pod with several volumes. ``data`` is the user's directory on the host."""
    given = "/given" if is_kind else data
    paths = [("/", ""), ("/", ""), ("/dev", ""), ("/sys", ""), ("/var/lib/kubelet", ""), ("/mnt", ""), ("/", "dev")]
    paths += [(given, part) for part in ("", "", "disk", "plain", "plain/later", "plain/file")]
    volumes = [{"name": "scratch", "emptyDir": rng.choice([{}, {"medium": "Memory"}])}]
    mounts = [{"name": "scratch", "mountPath": "/scratch", "mountPropagation": "Bidirectional"}]
    script = []
    for number, (path, part) in enumerate(rng.sample(paths, 5)):
        volume = f"v{number}"
        propagation = rng.choice(PROPAGATIONS)
        volumes.append({"name": volume, "hostPath": {"path": path}})
        mounts.append({"name": volume, "mountPath": f"/{volume}", "subPath": part, "mountPropagation": propagation})
        if (path, part) == (given, ""):
            mounts.append({"name": "scratch", "mountPath": f"/{volume}/free"})
        if path in ("/dev", given) and not part and not script:
            script.append(DRIVER.format(f"/{volume}"))
        if is_kind and (path, part) == ("/", ""):  # a node of kind keeps these from the host
            script.append(f"busybox mount -t tmpfs agent /{volume}/given/free")
            script.append(f"busybox mount -t tmpfs agent /{volume}/dev/shm")
    container = {
        "name": "main",
        "image": "box:1",
        "command": ["busybox", "sh", "-ec", "; ".join([*script, "busybox touch /done", SLEEP])],
        "readinessProbe": {"exec": {"command": ["busybox", "test", "-e", "/done"]}, "periodSeconds": 1},
        "securityContext": {"privileged": True},
        "volumeMounts": mounts,
    }
    spec = {"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}
    spec["hostNetwork"] = rng.random() < 0.2
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def container_flags(rng, number, data):
    """Flags of ``ctl container run``. The runtime mounts a volume, a console and masks below the three binds."""
    propagation = rng.choice(["rprivate", "rslave", "rshared", "rshared"])
    flags = [
        f"-v {data}:/data:{propagation} -v own{number}:/data/free",
        f"-v /dev:/dev:{propagation} -t",
        f"-v /sys:/sys:{propagation}",
        f"-v /:/host:{propagation}",
        f"--mount dst=/bound,volume-opt=type=none,volume-opt=device={data}/plain,'\"volume-opt=o=bind,ro\"'",
        f"-p {9000 + number}:80",
        "--tmpfs /scratch",
        "--restart always",
    ]
    return " ".join(rng.sample(flags, 5))
