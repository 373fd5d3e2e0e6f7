// The kinds of the cluster, and their API paths.
//
// In the UI's URLs a kind is named by its plural, followed by its API group ("crontabs.stable.example.com") unless it
// is in the core group or in `VERSIONS`.

import { getJson } from "./session.js";

const DISCOVERY = { Accept: "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList" };

export const GATEWAY_API = "gateway.networking.k8s.io";

/** The API version of the kinds that the UI knows without discovery. */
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

/** The kinds that select pods and report their replicas. */
export const WORKLOADS = ["replicationcontrollers", "deployments", "replicasets", "statefulsets", "daemonsets", "jobs"];

/** The kinds that can be listed, by their names in URLs: {group, apiVersion, plural, kind, namespaced, isDeletable}. */
export const discovered = new Map();

const groupOf = (apiVersion) => apiVersion.replace(/\/?[^/]*$/, "");
const isBuiltIn = (plural, group) => Object.hasOwn(VERSIONS, plural) && groupOf(VERSIONS[plural]) === group;

/** Replace the discovered kinds by those that the cluster has now. It lists the preferred version of a group first. */
export async function discoverKinds() {
  const documents = await Promise.all(["/api", "/apis"].map((path) => getJson(path, { headers: DISCOVERY })));
  const groups = documents.flatMap(({ items }) => items);
  discovered.clear();
  for (const { metadata, versions = [] } of groups) {
    const group = metadata?.name ?? "";
    for (const { version, resources = [] } of versions) {
      for (const { resource: plural, responseKind, scope, verbs } of resources) {
        const name = !group || isBuiltIn(plural, group) ? plural : `${plural}.${group}`;
        if (discovered.has(name) || !verbs?.includes("list")) continue;
        const apiVersion = group ? `${group}/${version}` : version;
        discovered.set(name, { group, apiVersion, plural, kind: responseKind?.kind ?? plural, namespaced: scope === "Namespaced", isDeletable: verbs.includes("delete") });
      }
    }
  }
}

export const isKnown = (name) => Object.hasOwn(VERSIONS, name) || discovered.has(name);

/** "ReplicaSet" is "replicasets" in URLs, and "Ingress" "ingresses". Only for the kinds of `VERSIONS`. */
export const pluralOf = (kind) => `${kind.toLowerCase()}${kind.endsWith("s") ? "es" : "s"}`;

export const singularOf = (name) => discovered.get(name)?.kind.toLowerCase() ?? name.slice(0, name.endsWith("sses") ? -2 : -1);

/** The name of a kind in commands. It includes the API group if another group has a kind with the same name. */
export function commandNameOf(name) {
  const { kind, group } = discovered.get(name) ?? {};
  const isAmbiguous = group && [...discovered.values()].some((other) => other.kind === kind && other.group !== group);
  return isAmbiguous ? `${singularOf(name)}.${group}` : singularOf(name);
}

/** The name in URLs of a reference's kind; null if the cluster has no such kind. */
export function pluralWithDetails({ apiVersion, kind }) {
  const group = groupOf(apiVersion);
  if (isBuiltIn(pluralOf(kind), group)) return pluralOf(kind);
  return [...discovered].find(([, entry]) => entry.group === group && entry.kind === kind)?.[0] ?? null;
}

/** Return an unambiguous resource name, by adding the API group to Gateway API kinds. */
export const resourceOf = (name) => (isBuiltIn(name, GATEWAY_API) ? `${name}.${GATEWAY_API}` : name);

/** The path of a kind in the API. */
export function pathOf(name, namespace) {
  const { apiVersion = VERSIONS[name], plural = name } = discovered.get(name) ?? {};
  return `/api${apiVersion === "v1" ? "" : "s"}/${apiVersion}/${namespace ? `namespaces/${encodeURIComponent(namespace)}/` : ""}${plural}`;
}
