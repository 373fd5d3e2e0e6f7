apiVersion: v1
kind: Pod
metadata:
  name: writer
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: python:host
      command: [python3, -c, "open('/data/notes', 'a').write('timber\\n'); print(open('/data/notes').read(), end='')"]
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: notes}
