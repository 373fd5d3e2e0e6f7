---
{apiVersion: v1, kind: ConfigMap, metadata: {name: a, colour: red}, data: {key: typo}, dta: {}}
