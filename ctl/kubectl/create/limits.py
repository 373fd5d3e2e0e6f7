"""``ctl create quota``, ``priorityclass`` and ``poddisruptionbudget``."""

from knarr.ctl.client.objects.generators import parse_pairs, parse_selector
from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats.units import is_number
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s import scheduling_v1_pb2 as scheduling
from knarr.protos.k8s.intstr_pb2 import IntOrString
from knarr.protos.k8s.resource_pb2 import Quantity


@generator("quota")
def quota(
    name: str = cli.argument(),
    hard: str = cli.option(
        "--hard",
        default="",
        metavar="RESOURCE=AMOUNT,...",
        help="Limits of the namespace, as RESOURCE=AMOUNT, comma-separated.",
    ),
    scopes: str = cli.option(
        "--scopes", default="", metavar="SCOPE,...", help="Scopes of the quota, such as BestEffort."
    ),
) -> core.ResourceQuota:
    """Create a resource quota: 'ctl create quota team --hard=pods=10,requests.cpu=4'."""
    obj = core.ResourceQuota(metadata={"name": name})
    for resource, amount in parse_pairs([hard], "--hard").items():
        obj.spec.hard[resource].CopyFrom(Quantity(string=amount))
    obj.spec.scopes.extend(filter(None, scopes.split(",")))
    return obj


@generator("priorityclass")
def priority_class(
    name: str = cli.argument(),
    value: int = cli.option("--value", default=0, metavar="N", help="Priority of the pods; higher values go first."),
    global_default: bool = cli.option("--global-default", help="Make it the default for pods without a class."),
    description: str = cli.option(
        "--description", default="", metavar="TEXT", help="Description of when to use the class."
    ),
    preemption_policy: str = cli.option(
        "--preemption-policy", type=cli.choice("PreemptLowerPriority", "Never"), default="PreemptLowerPriority"
    ),
) -> scheduling.PriorityClass:
    """Create a priority class: 'ctl create priorityclass high --value=1000'."""
    obj = scheduling.PriorityClass(metadata={"name": name}, value=value, description=description)
    obj.globalDefault = global_default
    obj.preemptionPolicy = preemption_policy
    return obj


@generator("poddisruptionbudget")
def disruption_budget(
    name: str = cli.argument(),
    selector: str = cli.option(
        "--selector", required=True, metavar="KEY=VALUE,...", help="Label selector of the pods."
    ),
    min_available: str = cli.option(
        "--min-available",
        default="",
        metavar="N|N%",
        help="Minimum number or percentage of pods that must be available.",
    ),
    max_unavailable: str = cli.option(
        "--max-unavailable",
        default="",
        metavar="N|N%",
        help="Maximum number or percentage of pods that may be unavailable.",
    ),
) -> policy.PodDisruptionBudget:
    """Create a disruption budget: 'ctl create pdb web --selector=app=web --min-available=1'."""
    if bool(min_available) == bool(max_unavailable):
        raise CtlError("one of --min-available and --max-unavailable must be specified")
    budget = policy.PodDisruptionBudget(metadata={"name": name})
    budget.spec.selector.CopyFrom(parse_selector(selector))
    if min_available:
        budget.spec.minAvailable.CopyFrom(_amount(min_available, "--min-available"))
    else:
        budget.spec.maxUnavailable.CopyFrom(_amount(max_unavailable, "--max-unavailable"))
    return budget


def _amount(text: str, flag: str) -> IntOrString:
    if is_number(text, 2**31 - 1):
        return IntOrString(type=0, intVal=int(text))
    if text.endswith("%") and text[:-1].isdigit():
        return IntOrString(type=1, strVal=text)
    raise CtlError(f'{flag} "{text}" is neither a number nor a percentage')
