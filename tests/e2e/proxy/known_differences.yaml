# Where knarr differs from CoreDNS and kube-proxy in test_references.py, and why. A difference that no entry covers fails
# the test. "match" is a regular expression for the line in which the test reports a difference.

# The lines read "TYPE NAME (seed N SERVICE_TYPE): knarr ...; CoreDNS ...".
dns:
- match: '^\w+ \S+\.s\d+\.default\.svc\.cluster\.local .*ExternalName\): knarr NXDOMAIN'
  reason: CoreDNS 1.8 resolves names below an ExternalName Service. Its current source rejects them, as knarr does.
- match: '^TXT .*knarr NXDOMAIN \[\]; CoreDNS NOERROR \[\]'
  reason: CoreDNS 1.8 never returns NXDOMAIN for a TXT query. Its current source does.
- match: 'ExternalName\): knarr NOERROR \[(''\S+ cname \S+''(, )?)+\]; CoreDNS \w+ \[\]'
  reason: If an alias leads to no record, CoreDNS can omit the CNAME record too. The lookup fails with both.
- match: '^(SRV|TXT) .*ExternalName\): knarr NOERROR \[''\S+ cname .*; CoreDNS NOERROR \[\]'
  reason: CoreDNS follows an alias only for addresses, and knarr for every type of record.
- match: '^\w+ (kube-public\.svc\S+ .*knarr NXDOMAIN \[\]; CoreDNS NOERROR|\S+\.missing\.pod\S+ .*CoreDNS NXDOMAIN) \[\]'
  reason: A node may not list namespaces, so knarr does not know whether a namespace without Services exists.

# The lines read "CLIENT to ADDRESS_TYPE PROTOCOL (seed N SERVICE TRAITS): knarr ...; kube-proxy ...".
services:
- match: '^(?!outside.*external-local)(?=.* UDP )(?=.*(closed|starting-pod))(host|outside|pod to NodePort|.*(own|host)-backend).*: knarr timeout(, refused)?; kube-proxy refused$'
  reason: The userspace proxy does not pass on UDP refusals.
- match: 'UDP .*own-backend.*: knarr refused, timeout; kube-proxy refused$'
  reason: The userspace proxy connects a pod to itself, and does not pass on UDP refusals.
- match: 'starting-pod.*: knarr (10\..*); kube-proxy \1, refused$'
  reason: If a pod refuses, knarr tries another.
- match: 'affinity.*starting-pod.*: knarr (one backend|refused); kube-proxy (one backend|refused)$'
  reason: A client stays with a pod that is chosen at random, and that pod may or may not listen.
- match: '^(?!outside.*external-local)(host|outside|pod to NodePort).*affinity.*starting-pod.*: knarr timeout; kube-proxy one backend$'
  reason: The same, if the client stays with a pod that does not listen, and the userspace proxy hides that UDP refusal.
- match: '^pod to ClusterIP .*host-backend.*: knarr .*masqueraded; kube-proxy 1'
  reason: The userspace proxy serves Services with backends outside the pod network, and so hides the client's address.
- match: 'to ClusterIP .*internal-local.*: knarr refused; kube-proxy timeout$'
  reason: Without a local pod, knarr refuses the connection, and kube-proxy drops its packets.
