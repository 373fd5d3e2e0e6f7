// The kinds that have a details panel, and their API paths.

export const GATEWAY_API = "gateway.networking.k8s.io";

/** The API version of each of these kinds. */
export const VERSIONS = {
  pods: "v1",
  nodes: "v1",
  services: "v1",
  replicationcontrollers: "v1",
  ingresses: "networking.k8s.io/v1",
  deployments: "apps/v1",
  replicasets: "apps/v1",
  statefulsets: "apps/v1",
  daemonsets: "apps/v1",
  jobs: "batch/v1",
  cronjobs: "batch/v1",
  gatewayclasses: `${GATEWAY_API}/v1`,
  gateways: `${GATEWAY_API}/v1`,
  httproutes: `${GATEWAY_API}/v1`,
  grpcroutes: `${GATEWAY_API}/v1`,
};

/** "ReplicaSet" is "replicasets" in URLs, and "Ingress" "ingresses". */
export const pluralOf = (kind) => `${kind.toLowerCase()}${kind.endsWith("s") ? "es" : "s"}`;

export const singularOf = (plural) => plural.slice(0, plural.endsWith("sses") ? -2 : -1);

const groupOf = (apiVersion) => apiVersion.replace(/\/?[^/]*$/, "");

/** The plural of a reference's kind if it has a details panel, else null. Other API groups have a Gateway, too. */
export function storyOf({ apiVersion, kind }) {
  const plural = pluralOf(kind);
  return plural in VERSIONS && groupOf(VERSIONS[plural]) === groupOf(apiVersion) ? plural : null;
}

/** The name of a kind that no other API group can claim. */
export const resourceOf = (plural) => (groupOf(VERSIONS[plural]) === GATEWAY_API ? `${plural}.${GATEWAY_API}` : plural);

/** The path of a kind in the API. */
export function pathOf(plural, namespace) {
  const version = VERSIONS[plural];
  return `/api${version === "v1" ? "" : "s"}/${version}/${namespace ? `namespaces/${encodeURIComponent(namespace)}/` : ""}${plural}`;
}
