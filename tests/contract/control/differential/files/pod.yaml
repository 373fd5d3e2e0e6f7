apiVersion: v1
kind: Pod
metadata: {name: twice}
spec:
  containers: [{name: c, image: i, volumeMounts: [{name: e, mountPath: /e}]}]
  volumes: [{name: e, emptyDir: {}}]
