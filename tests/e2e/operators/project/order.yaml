apiVersion: example.test/v1
kind: Order
metadata: {name: tea}
