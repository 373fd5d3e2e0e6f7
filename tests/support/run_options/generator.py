"""Generates the options of ``docker run``: one or two at a time, valid and invalid. Pure.

In a template, ``<a|b>`` stands for one of the alternatives. A line may occur twice to make it more likely. The runner
replaces ``$FILES`` and ``$CGROUP``, and provides the container ``donor`` and the network ``custom``.

No option may change the host. The container only reads, each engine has its own network, host name and IPC, and the
only files that are mounted are those of the test.
"""

import random
import re
import shlex

TARGET = "</data|/data|/srv|/srv/inner|/tmp|/run|/run/lock|/new/deep|/data/|/dev/shm>"
GROUPS = {
    "mounts": f"""
        -v $FILES/<directory|directory|missing>:{TARGET}<||:ro|:rw|:z|:ro,Z|:rslave|:rshared|:private|:cached>
        -v $FILES/file:</etc/motd|/etc/hosts|/etc/resolv.conf|/etc/passwd.new|/srv/file|/srv><|:ro>
        -v named:{TARGET}<||:ro|:nocopy|:ro,nocopy|:z|:rw>
        -v <{TARGET[1:-1]}>
        -v <named:data|named:/|named:/data:ro,rw|named:/data:rshared|no/name:/data|/data:ro|named:/d:z,Z|named:/d:up>
        -v $FILES/directory:</etc/passwd|/proc|/proc/sys|/data:nocopy|/data:slave,shared|/data:ro,ro|/data:>
        --tmpfs {TARGET}
        --tmpfs {TARGET}:<ro|rw|exec|suid,dev|noatime|strictatime|nodiratime|sync|size=1m|size=10%|mode=700|uid=7,gid=8>
        --tmpfs {TARGET}:<rw,noexec|exec,ro|nr_inodes=100|rshared|rprivate|defaults>,<size=64k|mode=770|nosuid|relatime>
        --tmpfs <data|/|/data:size=big|/data:color=red|/data:mode=9|/data:bind|/etc/passwd>
        --mount type=bind,src=$FILES/<directory|directory|missing>,dst={TARGET}<||,ro|,consistency=cached>
        --mount type=bind,src=$FILES/directory,dst={TARGET},bind-propagation=<shared|rshared|slave|rslave|private|up>
        --mount type=bind,src=$FILES/directory,dst={TARGET},ro,bind-recursive=<enabled|disabled|writable>
        --mount type=volume<|,src=named>,dst={TARGET}<||,ro|,volume-nocopy|,volume-label=a=b|,volume-driver=local>
        --mount type=volume,src=<shared|shared|named>,dst={TARGET},volume-subpath=<inner|inner|missing|../up>
        --mount type=volume,dst={TARGET},volume-opt=type=tmpfs,volume-opt=device=tmpfs<|,volume-opt=o=size=1m>
        --mount type=tmpfs,dst={TARGET}<||,ro|,tmpfs-size=1m|,tmpfs-mode=700|,tmpfs-size=2m,tmpfs-mode=1770>
        --mount <type=tmpfs,src=a,dst=/data|type=cloud,dst=/data|type=volume,dst=data|type=bind,dst=/data>
        --volumes-from <donor|donor:ro|donor:rw|donor:z|donor:up|absent>
        --volume-driver local
        --read-only
        --read-only
        --shm-size <1m|128m|64m|100k|1000000|0>
        --workdir </srv|/data|/new/deep|/srv/|/srv/../tmp|/etc/passwd|relative>
    """,
    "limits": """
        --memory <64m|100m|1g|10000000|4m|0>
        --memory <64m|100m> --memory-swap <-1|64m|200m|0>
        --memory-swap <-1|128m>
        --memory-reservation <32m|80m|2g|1m>
        --memory-swappiness <0|60|100|101|-1>
        --oom-kill-disable<|=false>
        --oom-score-adj <0|1|500|1000|1001|-1001>
        --cpus <0.5|1|1.5|0.01|0.001|0|999>
        --cpu-shares <2|512|1024|4096|1|300000|-1>
        --cpu-period <50000|1000|1000000|999|1000001>
        --cpu-quota <25000|200000|-1|999>
        --cpuset-cpus <0|0|0-0|0,0|999|a|1-0>
        --cpuset-mems <0|0|99|x>
        --pids-limit <50|1000|0|-1>
        --blkio-weight <0|300|5>
        --ulimit <nofile=512|nofile=256:1024|core=0|nproc=5000|stack=4194304|memlock=4096:8192|cpu=600|fsize=-1>
        --ulimit <rtprio=0|nice=0|msgqueue=1000|sigpending=100|locks=100|data=-1|rss=1000000|rttime=1000000>
        --cgroupns <private|host>
        --cgroup-parent <$CGROUP/parent|$CGROUP/two/levels|$CGROUP/parent/>
    """,
    "security": """
        --privileged
        --privileged
        --cap-add <NET_ADMIN|SYS_ADMIN|sys_ptrace|CAP_SYS_TIME|ALL|all|CHOWN|BPF|IPC_LOCK|FLY>
        --cap-drop <ALL|all|NET_RAW|cap_chown|MKNOD|SETUID|SYS_ADMIN|NET_ADMIN|FLY>
        --user <7|7:8|app|app:staff|app:0|0:8|root|1000|:8|app:|65534:65534|absent|app:absent|-1|4294967296>
        --group-add <8|staff|extra|0|4000|absent>
        --security-opt <no-new-privileges|no-new-privileges=true|no-new-privileges:true|no-new-privileges=false>
        --security-opt <seccomp=unconfined|seccomp=builtin|seccomp=$FILES/seccomp.json|apparmor=unconfined>
        --security-opt <systempaths=unconfined|label=disable|label:disable|writable-cgroups=true|writable-cgroups=false>
        --security-opt <no-new-privileges=maybe|color=red|label=type:other_t|writable-cgroups=maybe>
        --device </dev/null|/dev/zero|/dev/full>:</dev/other|/dev/more/other|/dev/other|/other><||:r|:rw|:rwm|:m>
        --device </dev/null|/dev/zero:r|/dev/absent|$FILES/file|/dev/zero:/dev/null>
        --device-cgroup-rule '<c 1:7 r|c 42:* rmw|b 240:1 m|c *:* m>'
        --userns host
        --pid <host|container:donor|container:donor|container:absent>
        --ipc <host|private|shareable|none|container:donor|container:absent|other>
        --uts host
        --sysctl <kernel.shmmax=9000|kernel.msgmax=4096|fs.mqueue.msg_max=20|kernel.msgmax=x|kernel.shm_rmid_forced=1>
    """,
    "network": f"""
        --network <none|host|bridge|default|custom|custom|container:donor|absent|container:absent>
        --network <none|host|custom|container:donor>
        --network custom <--ip 10.77.0.50|--ip 10.78.0.50|--ip 10.77.0.2|--network-alias other|--link donor:other>
        --network custom <--privileged|--cap-add NET_ADMIN>
        --network name=custom,<alias=other|ip=10.77.0.60|mac-address=02:00:00:00:00:07|gw-priority=1>
        --network custom --network <bridge|bridge|host|none>
        <--ip 10.77.0.50|--network-alias other|--link-local-ip 169.254.1.1>
        --mac-address 02:00:00:00:00:<01|ab>
        --hostname <web|web.example.test|UPPER|under_score|{"long" * 17}>
        --domainname example.test
        --dns <192.0.2.53|127.0.0.53|2001:db8::53>
        --dns-search <example.test|.>
        --dns-option <ndots:3|use-vc|timeout:1>
        --add-host <db:192.0.2.7|db=192.0.2.7|db:2001:db8::7|db:[::1]|localhost:192.0.2.7|gateway:host-gateway>
        -p <80|8080:80|127.0.0.1:8080:80|127.0.0.1::80|8080:80/udp|8080-8081:80-81|8080-8090:80|0:80|192.0.2.1:8080:80>
        -p 8080:80 -p <8080:81|8081:80|8080:80/udp>
        -P
        --expose <80|53/udp|80-82>
        --link <neighbor|neighbor:other|absent>
        --sysctl net.<ipv4.ip_forward=0|ipv4.ip_unprivileged_port_start=500|core.somaxconn=77|ipv4.absent=1>
    """,
    "process": """
        -e <A=b|A=|A=b=c|PATH=/bin|HOME=/srv|HOSTNAME=other|TERM=vt100|FROM_IMAGE=other|FROM_IMAGE|'A B=c d'|1=2>
        --label <a=b|a|a=|from.image=other>
        --annotation <a=b|a=>
        --name <web|a.b_c-d|/web|a|-a|'a b'|donor>
        --init<||=false>
        <-t|-i|--rm>
        --entrypoint </bin/env|env|''|/absent|absent|/etc/passwd|/srv>
        --restart <no|always|unless-stopped|on-failure|on-failure:3|always:3|sometimes|on-failure:-1>
        --stop-signal <SIGINT|usr1|9|SIGRTMIN+3|0|FLY|99>
        --stop-timeout <0|5|-1>
        --health-cmd true<| --health-interval 1h| --health-retries 2| --health-start-period 1m| --health-timeout 1us>
        <--no-healthcheck|--health-interval 1h>
        --log-driver <none|local|json-file|absent>
        --log-opt <max-size=1m|max-size=1m --log-opt max-file=3|max-file=3|max-size=big|tag=web|mode=non-blocking|a=b>
        --log-opt <mode=other|max-buffer-size=1m|compress=true|compress=maybe|labels=a|max-file=0>
        --runtime <runc|absent>
        --platform <linux|windows|linux/s390x>
        --isolation <default|hyperv>
    """,
}
TEMPLATES = {name: [line.strip() for line in text.strip().splitlines()] for name, text in GROUPS.items()}
ALL_TEMPLATES = [template for templates in TEMPLATES.values() for template in templates]
SINGLE_SHARE, RELATED_SHARE = 0.3, 0.4
"""The share of cases with one option, and with two of the same group, which are the most likely to interact."""


def generate(seed: int, count: int) -> list[list[str]]:
    """The options of ``count`` containers."""
    rng = random.Random(seed)
    return [_generate_case(rng) for _ in range(count)]


def _generate_case(rng: random.Random) -> list[str]:
    first = rng.choice(ALL_TEMPLATES)
    kind = rng.random()
    if kind < SINGLE_SHARE:
        return expand(first, rng)
    related = next(templates for templates in TEMPLATES.values() if first in templates)
    second = rng.choice(related if kind < SINGLE_SHARE + RELATED_SHARE else ALL_TEMPLATES)
    return expand(first, rng) + expand(second, rng)


def expand(template: str, rng: random.Random) -> list[str]:
    """The words of a template, with random alternatives."""
    text = re.sub(r"<(.*?)>", lambda match: rng.choice(match[1].split("|")), template)
    return shlex.split(text)
