---
{apiVersion: v1, kind: ConfigMap, metadata: {name: a, resourceVersion: "1"}, data: {key: stale}}
