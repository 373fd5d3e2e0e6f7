# Where knarr differs from Kubernetes in the comparisons of this directory, and why. A difference that no entry covers
# fails the test, and so does an entry that covers none in a complete run. The first entry that matches applies.
#
#   match:    a regular expression for the line in which the test reports a difference
#   reason:   why the difference exists
#   versions: the versions of Kubernetes that differ, if not all do
#   at_most:  the maximum number of differences, for a broad expression

# test_controller_scenarios.py reports "SCENARIO, STEP: OBJECT FIELD: knarr ..., Kubernetes ...".
controllers:
- match: 'metadata labels(: knarr \{"| )topology.kubernetes.io/zone[^,]*, Kubernetes null'
  reason: Before 1.35, pods do not get the topology labels of their node.
  versions: ['1.34']
- match: 'status terminatingReplicas: knarr \d+, Kubernetes null'
  reason: Before 1.35, terminatingReplicas needs a feature gate.
  versions: ['1.34']
- match: '^pod_preempts_another, bound: .* nominatedNodeName: knarr null'
  reason: Before 1.35, binding a pod does not clear its nomination.
  versions: ['1.34']
- match: '^statefulset_is_fixed_after_a_bad_template, fixed: (statefulsets/db status|pods/db-0) '
  reason: knarr replaces a stuck pod of a StatefulSet, for which Kubernetes waits.
- match: '^statefulset_is_fixed_after_a_bad_template, fixed: events/StatefulSet/NotPortable'
  reason: knarr reports that it has replaced a stuck pod.
- match: '^job_replaces_a_deleted_pod, replaced: events/Job/NotPortable'
  reason: knarr reports that it has replaced a deleted pod without a back-off.
- match: 'PodScheduled message: knarr "(.*)", Kubernetes "\1 .*preemption: '
  reason: knarr's scheduler does not add why preemption does not help.
- match: 'PodScheduled message: knarr .*untolerated taint \{.*untolerated taint\(s\)'
  reason: knarr's scheduler names the taint.
- match: 'PodScheduled message: knarr .*3 pod has unbound immediate.*: pod has unbound immediate'
  reason: knarr's scheduler checks claims for each node, and so counts the nodes.
- match: 'nodes/\S+: knarr \[\], Kubernetes \["node.kubernetes.io/unschedulable"\]'
  reason: A cordoned node gets no taint. knarr's scheduler applies tolerations of that taint to spec.unschedulable.
- match: 'annotations: knarr null, Kubernetes \{"endpoints.kubernetes.io/last-change-trigger-time": "TIME"\}'
  reason: The annotation is the input of a latency metric of kube-proxy, which knarr's proxy lacks.

# test_generated_requests.py reports "ASPECT OPERATION KIND NAME FIELD CHANGE: knarr [...], Kubernetes [...]".
api: []
