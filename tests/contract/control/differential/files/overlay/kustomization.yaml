resources: [a.yaml]
commonAnnotations: {from: overlay}
