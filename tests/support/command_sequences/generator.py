"""Generates sequences of everyday docker commands, as lines for the shell. Pure.

``support/grammar.py`` explains the notation of the patterns.
The commands use a few fixed names, so that they often meet the objects that earlier commands have left.
"""

import random
import re

from support.grammar import expand

COMMANDS_PER_SEQUENCE = 8
WORDS = {
    "container": ["web"] * 8 + ["job"] * 5 + ["extra"],
    "image": ["app:1"] * 5 + ["app", "app:2", "app:2", "team/app:1"],
    "id": ["$(docker image inspect -f {{.Id}} app:1)", "$(docker images -q app:1)"],
    "network": ["front"] * 6 + ["back", "back", "bridge", "none", "host"],
    "volume": ["data"] * 3 + ["cache"],
    "inside": [
        *("/srv", "/srv/", "/srv/.", "/srv/inner/seed", "/srv/inner/seed/", "/etc/passwd", "/tmp", "/tmp/new"),
        *("/tmp/new/", "/no/such", "tmp", "/data", "/data/new", "/link", "/link/", "/dangling", "/srv/../tmp"),
    ],
    "local": ["file", "file", "tree", "tree/", "tree/.", "link"],
    "change": [
        *("echo 1 >/tmp/new", "rm /etc/group", "rm -r /srv/inner", "mkdir -p /a/b", "chmod 700 /srv", "touch /data/x"),
        *("mv /srv/inner /srv/moved", "ln -s /etc /tmp/l", "echo >>/etc/passwd", "rm -r /srv/inner; mkdir /srv/inner"),
        *("chown 7 /srv/inner/seed", "ln /etc/passwd /tmp/hard", "mkfifo /tmp/fifo"),
    ],
    "options": [
        "«--label tier=⟨db¦web⟩» «-e A=1» «-v ⟨data:/data¦data:/srv¦data:/data:ro¦/data⟩» "
        "⟨¦¦--network front¦--network front --network-alias db¦--network none¦--network none⟩ "
        "⟨¦¦¦-t¦-u app¦-w /srv¦--read-only¦--expose 70-71¦--stop-signal KILL¦--tmpfs /tmp⟩"
    ],
    "health": ["--health-cmd true --health-interval 1h --health-start-period 1h --health-start-interval 300ms"],
    "label": ["label=⟨tier¦tier=db¦tier=web¦other⟩"],
    "psfilter": [
        *("status=⟨running¦exited¦paused¦created¦up⟩", "name=⟨we¦^job$¦^/web¦.b⟩", "@label", "exited=⟨0¦3¦137⟩"),
        *("ancestor=⟨base¦@image⟩", "⟨before¦since⟩=@container", "volume=⟨@volume¦/data⟩", "network=@network"),
        *("health=⟨healthy¦none¦unhealthy⟩", "⟨expose¦publish⟩=⟨90¦80¦8080¦60-75/tcp⟩"),
    ],
    "column": ["Image", "State", "Status", "Ports", "Mounts", "Command", "LocalVolumes", "ID", 'Label "tier"'],
    "instruction": [
        *("ENV B=2", "ENV A 3", "LABEL tier=db", "EXPOSE 53/udp", "USER app", "WORKDIR inner", "VOLUME /data"),
        *('CMD ["true"]', "CMD echo hi", 'ENTRYPOINT ["env"]', "STOPSIGNAL SIGKILL", "ONBUILD RUN true", "RUN true"),
    ],
}
START = (
    "docker ⟨import -c 'LABEL tier=db' base.tar¦import base.tar¦tag base⟩ app:1",
    "docker network create --subnet 10.77.0.0/24 «--label tier=web» «--internal» front",
    "docker run -d --name web @options «@health» «-p 127.0.0.1:8080:80» ⟨¦¦¦--rm¦--restart always⟩ ⟨base¦app:1⟩ "
    "sh /serve.sh ⟨1¦1¦2⟩",
    "docker ⟨run¦run¦create⟩ --name job @options ⟨base¦app:1⟩ sh -c '(@change) 2>&-; printf \"a\\nb\"; exit ⟨0¦3⟩'",
)
LIFECYCLE = (
    "docker ⟨pause¦pause¦unpause⟩ @container",
    "docker pause web && docker unpause web",
    "docker ⟨stop¦restart⟩ «-s KILL» @container",
    "docker start @container",
    "docker kill «-s ⟨USR2¦9¦NOPE⟩» @container",
    "docker rm «-f» «-v» @container",
    "docker rename @container ⟨extra¦extra¦web¦a/b⟩",
    "docker update ⟨--restart no¦--pids-limit 50¦--cpus 0.5¦-m 64m --memory-swap 64m⟩ @container",
    "docker container prune -f «--filter @label» | sort",
    "docker ⟨run -d¦create⟩ --name ⟨extra¦extra¦web⟩ @options «--volumes-from web» @image sh /serve.sh 1",
    "docker stop web && docker start web",
)
LISTS = (
    "docker ps ⟨-a¦-a¦¦-l¦-n 2⟩ «--no-trunc» «-f '@psfilter'» --format '{{.Names}} {{.@column}} {{.@column}}'",
    "docker ps «-a» «-q» -f '@psfilter' «-f '@psfilter'»",
    "docker port @container «⟨80¦80/tcp¦90⟩»",
    "docker events --since $START --until $(date +%s.%N) --format '{{.Type}} {{.Action}}' "
    "-f ⟨type=⟨container¦image¦volume¦network⟩¦container=@container¦image=@image¦volume=data¦network=front¦@label⟩ "
    "«-f event=⟨create¦start¦die¦exec_start¦health_status¦mount¦tag⟩» | sort",
)
FILES = (
    "docker cp «-a» «-L» @local @container:@inside",
    "docker cp «-a» @local web:⟨/tmp¦/srv¦/data¦/link⟩ && docker exec web sh /list.sh /tmp /srv /data",
    "rm -rf out; mkdir out; docker cp «-L» @container:@inside out⟨¦/¦/new¦/new/⟩ && sh list.sh out",
    "docker cp «-L» @container:@inside - | tar tv --numeric-owner | sort",
    "tar c --owner 7 --group 9 «-z» tree | docker cp «-a» - @container:@inside",
    "docker exec web sh -c '@change'",
    "docker diff @container | sort",
    "docker export @container | tar tv --numeric-owner srv tmp etc/passwd link | sort",
)
PROCESSES = (
    "docker exec «-u ⟨app¦7¦7:9¦55¦app:extra¦ghost⟩» «-w ⟨/tmp¦/srv¦/no¦tmp⟩» «-e ⟨A=2¦B¦HOME=/x⟩» «-t» web "
    "⟨id¦pwd¦sh -c 'env | sort'¦sh -c 'exit 5'¦sh -c 'kill -9 $$'¦ls /no¦nosuch¦/etc/passwd¦/srv¦sh -c umask⟩",
    "docker exec «--privileged» @container grep CapEff /proc/self/status",
    "echo input | docker exec -i @container ⟨cat¦wc -c⟩",
    "docker logs «--tail ⟨0¦1¦2¦all¦-1¦99⟩» «-t» «--details» «⟨--since¦--until⟩ ⟨1h¦0s¦$START⟩» @container",
    "docker logs ⟨-f¦-n 1¦-f -n 1⟩ job",
    "docker ⟨wait¦start -a⟩ job",
    "docker top @container -o pid,args | sed 's/^[0-9]* *//'",
)
IMAGES = (
    "docker commit «-c '@instruction'» «-c '@instruction'» «-m note» «-a me» «--pause=false» "
    "@container ⟨@image¦@image¦⟩",
    "docker commit @container app:2 && docker run --rm --name once --network none app:2 sh /list.sh /srv /tmp /a",
    "docker tag ⟨@image¦base¦@id⟩ @image",
    "docker rmi «-f» ⟨@image¦@image¦@id¦@image @image⟩",
    "docker save -o saved.tar ⟨@image¦app:1 base¦@id⟩ && ⟨docker rmi -f app:1 &&¦⟩ docker load -q -i saved.tar | sort",
    "docker save @image | ⟨gzip -1¦cat⟩ | docker load -q | sort",
    "docker export @container | docker import «-c '@instruction'» «-m note» - ⟨@image¦@image¦⟩",
    "docker images ⟨¦app¦app:1¦'*/app'¦-f dangling=⟨true¦false⟩¦-f @label¦-f 'reference=a*:1'¦-f ⟨since¦before⟩=app:1⟩ "
    "--format '{{.Repository}} {{.Tag}} {{.ID}} {{.Digest}}' | sort",
    "docker history --no-trunc --format '{{.CreatedBy}}/{{.Comment}}' @image",
    "docker image prune -f ⟨¦-a --filter label=tier¦--filter until=1h⟩ | sort",
)
NETWORKS = (
    "docker network create «--subnet 10.⟨77¦78¦78⟩.0.0/24» «--internal» «--attachable» «--label tier=db» "
    "⟨back¦@network⟩",
    "docker network connect «--alias other» ⟨¦¦¦--ip 10.77.0.⟨2¦50⟩⟩ @network @container",
    "docker network connect front @container",
    "docker network disconnect «-f» ⟨@network¦bridge⟩ @container",
    "docker network rm «-f» @network",
    "docker network ls «-f ⟨@label¦name=ron¦driver=bridge¦type=⟨custom¦builtin⟩¦dangling=⟨true¦false⟩¦scope=local⟩»",
    "docker network inspect -f '{{range .Containers}}{{println .Name .IPv4Address}}{{end}}' @network | sort",
    "docker network prune -f «--filter ⟨@label¦until=1h¦label!=tier⟩» | sort",
    "docker exec web ls /sys/class/net",
)
VOLUMES = (
    "docker volume create «--label tier=db» «-o type=tmpfs -o device=tmpfs» ⟨@volume¦@volume¦¦a/b⟩",
    "docker volume rm «-f» @volume",
    "docker volume ls «-q» «-f ⟨@label¦name=at¦dangling=⟨true¦false⟩¦driver=local⟩» | sort",
    "docker volume inspect -f '{{.Name}} {{.Labels}} {{json .Options}} {{.Scope}}' @volume",
    "docker volume prune -f «-a» «--filter ⟨@label¦label!=tier⟩» | sort",
    "docker run --rm --name once --network none -v @volume:/srv⟨¦:ro¦:nocopy⟩ base sh /list.sh /srv",
)
TOPICS = (FILES, PROCESSES, IMAGES, NETWORKS, VOLUMES)


def generate(seed: int, count: int) -> list[list[str]]:
    """Return ``count`` sequences. Each one creates two containers, and then stays mostly with two topics."""
    rng = random.Random(seed)
    sequences = []
    for _ in range(count):
        groups = [LIFECYCLE, LISTS, *rng.choices(TOPICS, k=2) * 2]
        patterns = [*START, *(rng.choice(rng.choice(groups)) for _ in range(COMMANDS_PER_SEQUENCE))]
        lines = [" ".join(expand(pattern, WORDS, rng).split()) for pattern in patterns]
        sequences.append([re.sub(r"docker (run|create)", r"\g<0> --pull never", line) for line in lines])
    return sequences
