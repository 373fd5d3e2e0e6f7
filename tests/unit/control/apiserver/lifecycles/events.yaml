object:
  apiVersion: events.k8s.io/v1
  kind: Event
  metadata: {name: web.1}
  eventTime: '2026-01-01T00:00:00.000000Z'
  reportingController: example.com/ours
  reportingInstance: ours-1
  action: Start
  reason: Started
  regarding: {kind: Pod, name: web, namespace: default}
  note: It runs.
  type: Normal
change:
  series: {count: 2, lastObservedTime: '2026-01-01T00:01:00.000000Z'}
refused:
  eventTime: {eventTime: null}
  action: {action: ''}
  type: {type: Good}
  count: {deprecatedCount: 1}
fixed:
  message: {note: It stopped.}
