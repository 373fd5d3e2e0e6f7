object:
  apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  metadata: {name: robots}
  spec:
    priorityLevelConfiguration: {name: slow}
    rules:
    - subjects:
      - kind: User
        user: {name: robot}
      nonResourceRules:
      - verbs: ['*']
        nonResourceURLs: [/metrics]
change:
  spec: {matchingPrecedence: 9999}
status:
  conditions:
  - type: Dangling
    status: 'True'
    reason: NotFound
    message: This FlowSchema references the PriorityLevelConfiguration object named "slow" but there is no such object
refused:
  spec.matchingPrecedence:
    spec: {matchingPrecedence: 10001}
  spec.priorityLevelConfiguration.name:
    spec: {priorityLevelConfiguration: null}
  spec.rules[0]:
    spec:
      rules:
      - subjects:
        - kind: User
          user: {name: robot}
  spec.rules[0].subjects[0].group:
    spec:
      rules:
      - subjects:
        - kind: Group
---
object:
  apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  metadata: {name: slow}
  spec:
    type: Limited
    limited:
      limitResponse:
        type: Queue
        queuing: {queues: 8, handSize: 2}
change:
  spec:
    limited: {nominalConcurrencyShares: 4}
status:
  conditions:
  - {type: Ready, status: 'True'}
refused:
  spec.type:
    spec: {type: Exempt}
  spec.limited:
    spec: {limited: null}
  spec.limited.limitResponse.queuing.handSize:
    spec:
      limited:
        limitResponse:
          queuing: {handSize: 9}
