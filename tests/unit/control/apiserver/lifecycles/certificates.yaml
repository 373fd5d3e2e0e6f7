object:
  apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  metadata: {name: alice}
  spec:
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIS01ISUNBUUF3RURFT01Bd0dBMVVFQXd3RllXeHBZMlV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQgpCd05DQUFUbTBOTWt0UnkrMncxbWNnZjdJOTZzdUQvZUpHOFNYYm9ZRkRzRUltbmVsYkhIV3c4M3JXcUxXM0t5CjBnRnY2dXJNaHAvWk5ONjBYN0YvS1d1SUNiNWFvQUF3Q2dZSUtvWkl6ajBFQXdJRFNBQXdSUUloQU5LNVBJVEcKcFpHOVBxUFFjdzVNNVVUMUowUXhBRGF2dGd6cFNzY094QjRCQWlBcmE3OVNCc3hHYUdpZzFxcmFYTE83UVUxYwp6Ry9VZC9FMWdScFZSL1IrOVE9PQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
    signerName: example.com/ours
    usages: [client auth]
status:
  conditions:
  - {type: Failed, status: 'True', reason: NoKey}
refused:
  spec.request:
    spec: {request: aGVsbG8=}
  spec.usages[0]:
    spec:
      usages: [everything]
  spec.signerName:
    spec: {signerName: ours}
  spec.expirationSeconds:
    spec: {expirationSeconds: 5}
