"""Examples for the help pages of commands whose own text has none. This module is pure (it does no I/O)."""

from collections.abc import Sequence

GROUP_EXAMPLES_MAX = 5
"""The maximum number of examples on a group's help page."""

EXAMPLES = """
up
up --nodes 3                        # three nodes on this host
up --port-offset 100                # alongside another cluster
run web --image=kubia:v1 --port=8080 --replicas=3
run once --image=python:host --restart=Never -i -- python3 -V
apply -f app.yaml
apply -k overlays/test
status
down
down --purge                        # also removes all objects and images
ui
ui --text                           # in the terminal
clusters
kind create cluster --name e2e --config kind.yaml
kind load docker-image app:v1 --name e2e
kind load image-archive app.tar --name e2e
kind get clusters
kind get nodes --name e2e
kind get kubeconfig --name e2e > kubeconfig
kind export kubeconfig --name e2e
kind export logs logs --name e2e
kind delete cluster --name e2e
kind delete clusters --all
kind version
kind help create cluster
doctor
doctor -o json
demo
upgrade
token create --ttl 1h               # prints the join command for the other host
token list
token delete abcdef
join 192.0.2.1:6443 --token TOKEN --ca-hash HASH
leave
recover
backup create monday.tar
backup create --full knarr-backup
backup restore monday.tar
metrics apiserver
metrics --prometheus > prometheus.yml
lab up --machines 3
lab list
lab cut a b                         # drops all packets between a and b
lab heal
lab kill b
lab start b
lab pause c
lab resume c
lab events
lab ui
lab down

create namespace team
create serviceaccount robot
create rolebinding ann --clusterrole=view --user=ann
create clusterrole readers --verb=get,list --resource=nodes
create clusterrolebinding staff --clusterrole=view --group=staff
create poddisruptionbudget web --selector=app=web --min-available=2
create secret tls web --cert=web.crt --key=web.key
create secret docker-registry pull --docker-server=registry.example --docker-username=ann --docker-password=secret
create service clusterip web --tcp=80:8080
create service nodeport web --tcp=80:8080 --node-port=30080
create service loadbalancer web --tcp=80:8080
create service externalname db --external-name=db.example
apply view-last-applied deployment/web
apply edit-last-applied deployment/web
apply set-last-applied -f app.yaml
kustomize overlays/test
replace -f app.yaml
edit deployment/web
annotate deployment/web owner=ann
annotate deployment/web owner-      # removes it
events --for deployment/web
events -A --types=Warning --watch
undo
config get-contexts
config current-context
config use-context ann
config view --minify
config rename-context ann tester
config get-clusters
config get-users
config delete-context tester
config delete-user ann
config delete-cluster old
auth whoami
auth reconcile -f roles.yaml
proxy --port 8001
certificate approve ann
certificate deny ann
certificate revoke ann
api-resources --api-group=apps
api-versions
cluster-info
rollout status deployment/web --timeout=2m
rollout history deployment/web
rollout restart deployment/web
rollout undo deployment/web --to-revision=1
rollout pause deployment/web
rollout resume deployment/web
attach -it shell
top pods -A --sort-by=memory
top nodes
cordon node-2
uncordon node-2
drain node-2 --ignore-daemonsets

compose up --build --wait
compose ps
compose logs -f web
compose down
compose config --services
compose build --no-cache web
compose pull
compose create
compose start db
compose stop db
compose restart web
compose kill -s HUP web
compose rm -f
compose port web 80
compose ls
compose images
compose volumes db
compose top
compose stats --no-stream
compose events --json
compose attach web
container create --name web -p 8080:8080 kubia:v1
container start web
container ps -a
container logs -f --tail 10 web
container exec -it web python3
container attach web
container inspect -f '{{.State.Status}}' web
container port web 8080
container top web
container stats --no-stream
container diff web
container commit web kubia:changed
container context
container export -o web.tar web
container update --memory 256m web
container pause web
container unpause web
container restart web
container kill -s HUP web
container stop -t 2 web
container wait web                  # prints its exit code
container rename web old
container rm -f old
container prune -f                  # removes all stopped containers
container system df
container system prune -f
container system info
container system version
container socket
container network create front
container network connect front web
container network disconnect front web
container network ls
container network inspect front
container network rm front
container network prune -f
container volume create data
container volume ls
container volume inspect data
container volume rm data
container volume prune -f
image ls
image pull localhost:5000/kubia:v1
image tag kubia:v1 localhost:5000/kubia:v1
image push localhost:5000/kubia:v1
image history kubia:v1
image inspect -f '{{.Config.Cmd}}' kubia:v1
image save -o kubia.tar kubia:v1
image load -i kubia.tar
image referrers kubia:v1
image rm kubia:v1
image prune -f
image logout registry.example

cri pods --namespace default
cri ps -a
cri images
cri logs --tail 10 CONTAINER
cri exec CONTAINER python3 -V
cri tree
cri top --once
cri stats
cri statsp
cri inspect CONTAINER
cri inspectp POD
cri inspecti kubia:v1
cri diff CONTAINER
cri attach CONTAINER
cri port-forward POD 8080:8080
cri runp pod.json
cri create POD container.json pod.json
cri start CONTAINER
cri run container.json pod.json
cri update --memory 268435456 CONTAINER
cri checkpoint --export web.tar CONTAINER
cri stop CONTAINER
cri rm CONTAINER
cri stopp POD
cri rmp -f POD
cri pull localhost:5000/kubia:v1
cri rmi kubia:v1
cri imagefsinfo
cri events
cri info
cri version
cri metricdescs
cri metricsp
cri runtime-config
cri update-runtime-config --pod-cidr 10.244.0.0/24
cri config --set timeout=10
cri completion bash
store get --prefix --keys-only /registry/pods/
store put cargo timber
store watch --prefix cargo
store del cargo
store status
store snapshot save store.db
store snapshot status store.db
store snapshot restore store.db --data-dir restored
version --client
plugin list
options
help create secret tls
"""
"""Example command lines for help pages, without the leading ``ctl``.

Common commands come first, because a group's help page shows only its first few examples.
"""


def examples_of(path: Sequence[str], subcommands: Sequence[str] = (), is_command: bool = True) -> list[str]:
    """Return the examples for the help page at ``path``.

    ``is_command`` is false for a group that needs a subcommand.
    """
    below = [(line, line.split()[len(path) :]) for line in EXAMPLES.split("\n") if line and _is_below(line, path)]
    if is_command:
        return [f"ctl {line}" for line, rest in below if not rest or rest[0] not in subcommands]
    first = {rest[0]: line for line, rest in reversed(below)}
    return [f"ctl {line}" for line, _ in below if line in first.values()][:GROUP_EXAMPLES_MAX]


def _is_below(line: str, path: Sequence[str]) -> bool:
    return line.split()[: len(path)] == [*path]
