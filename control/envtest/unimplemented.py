"""The kube-apiserver flags and admission plugins that knarr does not implement, grouped by their effect on tests.

``tests/contract/envtest/test_flags.py`` checks that these lists are complete.
"""

from knarr.installation.release import KUBERNETES_MINOR

_AUDIT_TUNING = (
    *("batch-buffer-size", "batch-max-size", "batch-max-wait", "batch-throttle-burst", "batch-throttle-enable"),
    *("batch-throttle-qps", "mode", "truncate-enabled", "truncate-max-batch-size", "truncate-max-event-size"),
)
IGNORED = (
    # Storage
    *("watch-cache", "watch-cache-sizes", "default-watch-cache-size", "delete-collection-workers"),
    *("etcd-count-metric-poll-period", "etcd-db-metric-poll-interval", "etcd-healthcheck-timeout"),
    *("etcd-readycheck-timeout", "lease-reuse-duration-seconds", "storage-backend", "storage-initialization-timeout"),
    # Serving
    *("advertise-address", "external-hostname", "apiserver-count", "endpoint-reconciler-type", "livez-grace-period"),
    *("max-mutating-requests-inflight", "enable-priority-and-fairness", "max-connection-bytes-per-sec"),
    *("goaway-chance", "http2-max-streams-per-connection", "disable-http2-serving", "enable-aggregator-routing"),
    *("permit-address-sharing", "permit-port-sharing", "send-retry-after-while-not-ready-once"),
    *("shutdown-delay-duration", "shutdown-send-retry-after", "shutdown-watch-termination-grace-period"),
    *("peer-advertise-ip", "peer-advertise-port", "peer-ca-file", "enable-bootstrap-token-auth"),
    *(f"coordinated-leadership-{name}" for name in ("lease-duration", "renew-deadline", "retry-period")),
    *(f"kubelet-{name}" for name in ("preferred-address-types", "timeout", "port", "read-only-port")),
    # Logs, metrics and profiles
    *("profiling", "contention-profiling", "debug-socket-path", "logging-format", "log-flush-frequency"),
    *(f"log-{form}-{name}" for form in ("json", "text") for name in ("info-buffer-size", "split-stream")),
    *("logtostderr", "vmodule", "allow-metric-labels", "allow-metric-labels-manifest", "disabled-metrics"),
    "show-hidden-metrics-for-version",
    *(f"audit-log-{name}" for name in (*_AUDIT_TUNING, "maxage", "compress")),
    # Details of features that only a flag in DEFAULT_ONLY turns on
    *(f"audit-webhook-{name}" for name in (*_AUDIT_TUNING, "initial-backoff", "batch-initial-backoff", "version")),
    *("authentication-token-webhook-cache-ttl", "authentication-token-webhook-version"),
    *(f"authorization-webhook-{name}" for name in ("cache-authorized-ttl", "cache-unauthorized-ttl", "version")),
    *(f"oidc-{name}" for name in ("ca-file", "client-id", "groups-claim", "groups-prefix", "required-claim")),
    *(f"oidc-{name}" for name in ("signing-algs", "username-claim", "username-prefix")),
    *(f"requestheader-{name}-headers" for name in ("group", "uid", "username")),
    *("requestheader-allowed-names", "requestheader-extra-headers-prefix"),
    *("emulation-forward-compatible", "runtime-config-emulation-forward-compatible"),
)
"""Flags that only tune kube-apiserver's internals. They are ignored with a log message."""

WARNED = {
    **dict.fromkeys(("runtime-config", "min-compatibility-version", "tracing-config-file"), ""),
    **dict.fromkeys(("kubelet-certificate-authority", "kubelet-client-certificate", "kubelet-client-key"), ""),
    **dict.fromkeys(("cors-allowed-origins", "strict-transport-security-directives", "etcd-servers-overrides"), ""),
    **dict.fromkeys(("tls-cipher-suites", "tls-curve-preferences", "proxy-client-cert-file"), ""),
    "proxy-client-key-file": "",
    "aggregator-reject-forwarding-redirect": "true",
    "enable-garbage-collector": "true",
    "enable-logs-handler": "false",
    "etcd-compaction-interval": "5m0s",
    "event-ttl": "1h0m0s",
    "min-request-timeout": "1800",
    "request-timeout": "1m0s",
    "storage-media-type": "application/vnd.kubernetes.protobuf",
    "tls-min-version": "VersionTLS12",
}
"""Unimplemented flags that few tests depend on, mapped to their defaults. Any other value causes a warning."""

DEFAULT_ONLY = {
    **dict.fromkeys(("admission-control-config-file", "audit-webhook-config-file", "egress-selector-config-file"), ""),
    **dict.fromkeys(("authentication-config", "authentication-token-webhook-config-file", "oidc-issuer-url"), ""),
    **dict.fromkeys(("authorization-config", "authorization-policy-file", "authorization-webhook-config-file"), ""),
    **dict.fromkeys(("requestheader-client-ca-file", "service-account-signing-endpoint", "tls-sni-cert-key"), ""),
    "allow-privileged": "true",  # envtest's default
    "anonymous-auth": "true",
    "audit-log-format": "json",
    "audit-log-version": "audit.k8s.io/v1",
    "default-not-ready-toleration-seconds": "300",
    "default-unreachable-toleration-seconds": "300",
    "emulated-version": KUBERNETES_MINOR,
    "encryption-provider-config-automatic-reload": "false",
    "kubernetes-service-node-port": "0",
    "service-account-extend-token-expiration": "true",
    "service-account-jwks-uri": "",
    "service-account-lookup": "true",
    "service-account-max-token-expiration": "0s",
    "token-auth-file": "",
}
"""Unimplemented flags that affect permissions or responses, mapped to their defaults. Other values are rejected."""

INERT_PLUGINS = frozenset({"AlwaysAdmit", "PodGroupProtection"})
"""Plugins that do nothing with the default feature gates."""
REFUSED_PLUGINS = frozenset(
    {"AlwaysDeny", "EventRateLimit", "ImagePolicyWebhook", "NamespaceAutoProvision", "PodTolerationRestriction"}
)
"""Admission plugins that knarr does not implement and refuses to enable. They are off by default."""
