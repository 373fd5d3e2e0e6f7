// Lists the objects around an object, from which the server learns what a deletion takes with it (../plans.py).

import { discoverKinds, discovered, pathOf } from "./kinds.js";
import { atVersion } from "./live.js";
import { NetworkError, getJson } from "./session.js";

const METADATA = { Accept: "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json" };
const ACCOUNT_UID = "kubernetes.io/service-account.uid";
const SLICE_MANAGER = "endpointslice.kubernetes.io/managed-by";
const ATTEMPTS = 3; // Chromium aborts its requests whenever the network interface of a pod appears
const MAX_OBJECTS = 3000; // two surveys must fit into one request

/** The objects that may own an object or depend on it, now or at a `version` of the store: {objects, isComplete}. */
export function takeSurvey(object, version, attempt = 1) {
  return listAll(object.metadata, version).catch((err) => (err instanceof NetworkError && attempt < ATTEMPTS ? takeSurvey(object, version, attempt + 1) : Promise.reject(err)));
}

async function listAll({ namespace, ownerReferences = [] }, version) {
  await discoverKinds(); // a CRD may be only seconds old
  const isRelated = ({ namespaced, kind }) => namespaced || !namespace || ownerReferences.some((owner) => owner.kind === kind);
  const kinds = [...discovered].filter(([, entry]) => entry.isDeletable && entry.kind !== "Event" && isRelated(entry));
  const list = async ([name, { apiVersion, kind, namespaced }]) => {
    const { items } = await getJson(`${pathOf(name, namespaced && namespace)}?${version ? atVersion(version) : ""}`, { headers: METADATA });
    return items.map(({ metadata }) => ({ apiVersion, kind, metadata: essentialsOf(metadata) }));
  };
  const lists = await Promise.all(kinds.map((kind) => list(kind).catch((err) => (err instanceof NetworkError ? Promise.reject(err) : null))));
  const objects = lists.flatMap((items) => items ?? []);
  return { objects: objects.slice(0, MAX_OBJECTS), isComplete: objects.length <= MAX_OBJECTS && !lists.includes(null) };
}

function essentialsOf({ namespace, name, uid = "", deletionTimestamp, ownerReferences, annotations = {}, labels = {} }) {
  const owners = ownerReferences?.map((owner) => ({ uid: owner.uid }));
  return { namespace, name, uid, deletionTimestamp, ownerReferences: owners, annotations: { [ACCOUNT_UID]: annotations[ACCOUNT_UID] }, labels: { [SLICE_MANAGER]: labels[SLICE_MANAGER] } };
}
