# The labels are the opposite of those of the live objects.
{apiVersion: v1, kind: ConfigMap, metadata: {name: a, labels: {tier: back}}, data: {key: new, 80: port}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: b, labels: {tier: front}}}
