// The kinds of objects that have a story, and where the API has them.

/** The API version of the kinds that have a story. */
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
};

/** "ReplicaSet" is "replicasets" in addresses, and "Ingress" "ingresses". */
export const pluralOf = (kind) => `${kind.toLowerCase()}${kind.endsWith("s") ? "es" : "s"}`;

export const singularOf = (plural) => (plural === "ingresses" ? "ingress" : plural.slice(0, -1));

/** The path of a kind in the API. */
export function pathOf(plural, namespace) {
  const version = VERSIONS[plural];
  return `/api${version === "v1" ? "" : "s"}/${version}/${namespace ? `namespaces/${encodeURIComponent(namespace)}/` : ""}${plural}`;
}
